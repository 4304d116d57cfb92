//! Limits and rules that every job must satisfy.

pub mod docker;
pub mod rules;

/// Maximum size of an encoded job. Keeps a Raft entry below 256 KiB, which a slow link delivers in time.
pub const JOB_STORED_BYTES: usize = 192 << 10;
/// Maximum `count`, so that a typo cannot fill the cluster.
pub const ALLOCATIONS_PER_GROUP: u32 = 10_000;
/// Bounds the size of one scheduling decision.
pub const GROUPS_PER_JOB: usize = 100;
/// All tasks of a group are processes on one node.
pub const TASKS_PER_GROUP: usize = 100;
/// Each port takes an entry in the node's port table for every allocation.
pub const PORTS_PER_GROUP: usize = 100;
/// The kernel's argument space is finite, and every start copies the environment.
pub const ENV_PER_TASK: usize = 1000;
/// Maximum number of words in a command.
pub const ARGS_PER_TASK: usize = 1000;
/// Maximum number of entries in `meta`.
pub const META_ENTRIES: usize = 100;
/// Maximum size of a file that is embedded in a job. Larger data belongs in a volume.
pub const TRAVELLING_FILE_BYTES: usize = 256 << 10;
/// Each file is written before every start.
pub const FILES_PER_TASK: usize = 100;
/// Each template is rendered before every start.
pub const TEMPLATES_PER_TASK: usize = 20;
/// Each environment file is read before every start, or together with the job file.
pub const ENV_FILES_PER_TASK: usize = 100;
/// Maximum number of volumes in a group.
pub const VOLUMES_PER_GROUP: usize = 100;
/// Maximum number of entries in one Docker setting, such as `docker.labels`.
pub const CONTAINER_ENTRIES: usize = 100;
/// Each mount is a system call before every start.
pub const MOUNTS_PER_TASK: usize = 100;
/// The longest path that the kernel accepts.
pub const PATH_CHARS: usize = 4095;
/// Maximum number of constraints, affinities or spreads. Each is evaluated for every node class.
pub const PLACEMENT_ENTRIES: usize = 32;
/// Each dependency is evaluated whenever the group lacks an allocation.
pub const DEPENDENCIES_PER_GROUP: usize = 100;
/// Allows one service for each port.
pub const SERVICES_PER_GROUP: usize = 100;
/// The node runs each check every few seconds.
pub const CHECKS_PER_SERVICE: usize = 10;
/// Maximum number of request headers in an HTTP check.
pub const HEADERS_PER_CHECK: usize = 100;
/// The maximum length of a host name.
pub const NODE_NAME_CHARS: usize = 255;
