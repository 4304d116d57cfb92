//! Messages between the agent and the executor.
//!
//! The agent sends [`Request`] frames and receives [`Response`] frames. A response with `seq` 0 is an
//! unsolicited exit notification.

mod exit;
pub mod frame;
pub mod isolation;

use std::fmt;

pub use exit::{ExitKind, Exited, OomKills};
pub use isolation::{Bind, Isolation, Rlimit};
use proto::ids::AllocId;

/// Bytes of final output reported with an exit. They are replicated through Raft, so the limit is small.
pub const TAIL_BYTES_MAX: usize = 4 << 10;

/// The protocol version. Raise it for every addition that an older peer would ignore or refuse.
///
/// An executor outlives upgrades and rollbacks of the agent, so neither side rejects another version. The newer
/// side must use only the features of the version that it has received in [`Hello`] or [`Welcome`].
pub const VERSION: u32 = 1;

/// Identifies one attempt of one task of an allocation.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Message)]
pub struct Id {
    #[prost(uint64, tag = "1")]
    pub alloc: u64,
    #[prost(string, tag = "2")]
    pub task: String,
    /// The attempt number, which makes start requests idempotent.
    #[prost(uint32, tag = "3")]
    pub attempt: u32,
}

impl fmt::Display for Id {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}#{}", AllocId(self.alloc), self.task, self.attempt)
    }
}

/// A frame from the agent to the executor.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Request {
    /// A nonzero number chosen by the agent and echoed in the response.
    #[prost(uint64, tag = "1")]
    pub seq: u64,
    #[prost(oneof = "RequestBody", tags = "2, 3, 4, 5, 6, 7, 8, 9, 10")]
    pub body: Option<RequestBody>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum RequestBody {
    /// The first request on every connection.
    #[prost(message, tag = "2")]
    Hello(Hello),
    /// Starts an attempt. Repeating the request starts nothing.
    #[prost(message, boxed, tag = "3")]
    Start(Box<Start>),
    #[prost(message, tag = "4")]
    Signal(Signal),
    /// Stops an attempt, and kills it after a timeout.
    #[prost(message, tag = "5")]
    Stop(Stop),
    #[prost(message, tag = "6")]
    List(List),
    /// Discards an attempt that has exited.
    #[prost(message, tag = "7")]
    Collect(Collect),
    /// Arms, renews or removes the fence of an attempt.
    #[prost(message, tag = "8")]
    SetDeadline(SetDeadline),
    /// Asks an idle executor to exit.
    #[prost(message, tag = "9")]
    Shutdown(Shutdown),
    /// Returns the resource usage of an attempt.
    #[prost(message, tag = "10")]
    Stats(Stats),
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Hello {
    /// The agent's [`VERSION`].
    #[prost(uint32, tag = "1")]
    pub version: u32,
    /// Subscribes to exit notifications: first all uncollected exits, then each new one.
    #[prost(bool, tag = "2")]
    pub watch: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Variable {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub value: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct User {
    #[prost(uint32, tag = "1")]
    pub uid: u32,
    #[prost(uint32, tag = "2")]
    pub gid: u32,
    /// The complete list of supplementary groups.
    #[prost(uint32, repeated, tag = "3")]
    pub groups: Vec<u32>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Start {
    /// The attempt ID. A second request with the same ID starts nothing.
    #[prost(message, required, tag = "1")]
    pub id: Id,
    /// A path, or a name to look up in the `PATH` from `env`.
    #[prost(string, tag = "2")]
    pub command: String,
    /// The arguments, excluding the program name.
    #[prost(string, repeated, tag = "3")]
    pub args: Vec<String>,
    /// The complete environment. Nothing is inherited, and only the process mark is added (see `spawn`).
    #[prost(message, repeated, tag = "4")]
    pub env: Vec<Variable>,
    /// The working directory. Empty means `/`.
    #[prost(string, tag = "5")]
    pub workdir: String,
    /// The user to run as. Defaults to the executor's user.
    #[prost(message, optional, tag = "6")]
    pub user: Option<User>,
    /// The log directory, created if missing.
    #[prost(string, tag = "7")]
    pub log_dir: String,
    /// The number of log files to keep per stream. At least 1.
    #[prost(uint32, tag = "8")]
    pub log_files: u32,
    /// The maximum size of one log file in bytes. At least 4 KiB.
    #[prost(uint64, tag = "9")]
    pub log_file_bytes: u64,
    /// The default stop signal. Also sent to processes that outlive the main process, and when `minijob dev`
    /// exits.
    #[prost(int32, tag = "10")]
    pub stop_signal: i32,
    /// Milliseconds between the stop signal and SIGKILL.
    #[prost(uint64, tag = "11")]
    pub stop_timeout_ms: u64,
    /// The fence deadline in milliseconds of boot time, in effect from the start. 0 means no fence.
    #[prost(uint64, tag = "12")]
    pub deadline_boot_ms: u64,
    /// How many milliseconds before the fence deadline the stop signal is sent. An executor without this
    /// field only sends SIGKILL.
    #[prost(uint64, tag = "31")]
    pub fence_grace_ms: u64,
    /// Limits, namespaces and privileges.
    #[prost(message, required, tag = "13")]
    pub isolation: Isolation,
    /// Output destinations in addition to the log files.
    #[prost(message, optional, tag = "30")]
    pub extra_output: Option<ExtraOutput>,
    /// An already running process to supervise. If set, nothing is spawned, and the command, environment and
    /// isolation are ignored.
    #[prost(message, optional, tag = "32")]
    pub external: Option<ExternalProcess>,
    #[prost(string, optional, tag = "40")]
    pub secrets_file: Option<String>,
}

/// A process that another program started, such as the init of a container.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct ExternalProcess {
    /// The PID in the host's namespace.
    #[prost(uint32, tag = "1")]
    pub pid: u32,
    /// The start time in clock ticks since boot, which guards against PID reuse.
    #[prost(uint64, tag = "2")]
    pub start_ticks: u64,
    #[prost(uint64, tag = "3")]
    pub started_wall_ms: u64,
}

/// Output destinations in addition to the log files.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ExtraOutput {
    /// A file to append to with the permissions of the task's user. Empty means none.
    #[prost(string, tag = "1")]
    pub file: String,
    /// The syslog identifier for journald. Empty disables journald output.
    #[prost(string, tag = "2")]
    pub journal: String,
}

/// Sends one signal to the main process.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Signal {
    #[prost(message, required, tag = "1")]
    pub id: Id,
    #[prost(int32, tag = "2")]
    pub signal: i32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Stop {
    #[prost(message, required, tag = "1")]
    pub id: Id,
    /// The signal to send first. 0 selects the `stop_signal` of the start request.
    #[prost(int32, tag = "2")]
    pub signal: i32,
    /// Milliseconds until all processes receive SIGKILL. A second stop can only shorten this time.
    #[prost(uint64, tag = "3")]
    pub timeout_ms: u64,
}

/// Requests one page of attempts, ordered by slot.
#[derive(Clone, PartialEq, prost::Message)]
pub struct List {
    /// Only slots greater than this one are returned.
    #[prost(uint64, tag = "1")]
    pub after: u64,
    /// Returns only the attempts that have dropped output or OOM kills.
    #[prost(bool, tag = "2")]
    pub only_affected: bool,
}

/// Discards an attempt that has exited.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Collect {
    #[prost(message, required, tag = "1")]
    pub id: Id,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct SetDeadline {
    #[prost(message, required, tag = "1")]
    pub id: Id,
    /// The boot time in milliseconds at which all processes are killed. 0 removes the fence.
    #[prost(uint64, tag = "2")]
    pub boot_ms: u64,
}

/// Asks the executor to exit. Rejected while it has running or uncollected attempts.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Shutdown {}

/// Requests the resource usage of an attempt.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Stats {
    #[prost(message, required, tag = "1")]
    pub id: Id,
}

/// A frame from the executor to the agent.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Response {
    /// The `seq` of the request, or 0 for an exit notification.
    #[prost(uint64, tag = "1")]
    pub seq: u64,
    #[prost(oneof = "ResponseBody", tags = "2, 3, 4, 5, 6, 7, 8, 9")]
    pub body: Option<ResponseBody>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum ResponseBody {
    #[prost(message, tag = "2")]
    Welcome(Welcome),
    /// The attempt is running or has already run.
    #[prost(message, tag = "3")]
    Started(Started),
    /// The attempt could not be started, and the executor keeps no record of it.
    #[prost(message, tag = "4")]
    StartFailed(StartFailed),
    /// The request succeeded or had nothing to do.
    #[prost(message, tag = "5")]
    Done(Done),
    #[prost(message, tag = "6")]
    Listing(Listing),
    /// An attempt has exited and has not been collected.
    #[prost(message, tag = "7")]
    Exited(Exited),
    #[prost(message, tag = "8")]
    Refused(Refused),
    #[prost(message, tag = "9")]
    Usage(Usage),
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Welcome {
    /// The executor's [`VERSION`].
    #[prost(uint32, tag = "1")]
    pub version: u32,
    #[prost(uint32, tag = "3")]
    pub executor_pid: u32,
    #[prost(uint32, tag = "4")]
    pub reaper_pid: u32,
    /// The number of running and uncollected attempts.
    #[prost(uint32, tag = "5")]
    pub attempts: u32,
    /// How many executors have crashed under this reaper.
    #[prost(uint32, tag = "6")]
    pub crashes: u32,
    /// Identifies the binary from which the executor was forked. See `process::binary_id`.
    #[prost(string, tag = "7")]
    pub binary_id: String,
    /// The name that appears in the cgroups and marks of this executor's tasks.
    #[prost(string, tag = "8")]
    pub name: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Started {
    /// The PID of the main process.
    #[prost(uint32, tag = "1")]
    pub pid: u32,
    #[prost(uint64, tag = "2")]
    pub at_wall_ms: u64,
}

/// The reason why an attempt did not start.
#[derive(Clone, PartialEq, prost::Message)]
pub struct StartFailed {
    /// The step that failed, such as `exec`, `workdir` or `user`.
    #[prost(string, tag = "1")]
    pub step: String,
    /// The OS error number, or 0 if there is none.
    #[prost(int32, tag = "2")]
    pub errno: i32,
    /// A human-readable one-line message.
    #[prost(string, tag = "3")]
    pub message: String,
    /// Whether the job is at fault, and not the node.
    #[prost(bool, tag = "4")]
    pub job_fault: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Done {}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Listing {
    #[prost(message, repeated, tag = "1")]
    pub items: Vec<Item>,
    /// The `after` value for the next page, or 0 on the last page.
    #[prost(uint64, tag = "2")]
    pub next: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Item {
    #[prost(message, required, tag = "1")]
    pub id: Id,
    /// The PID of the main process.
    #[prost(uint32, tag = "2")]
    pub pid: u32,
    #[prost(uint64, tag = "3")]
    pub started_wall_ms: u64,
    /// The exit without its output tail, if the attempt has exited.
    #[prost(message, optional, tag = "4")]
    pub exit: Option<Exited>,
    #[prost(bool, tag = "5")]
    pub stopping: bool,
    /// Whether another program started the process.
    #[prost(bool, tag = "6")]
    pub external: bool,
    /// The number of output bytes that could not be written so far.
    #[prost(uint64, tag = "7")]
    pub dropped_bytes: u64,
    /// Present if there are any and the main process is running. The exit has the final count.
    #[prost(message, optional, tag = "8")]
    pub oom_kills: Option<OomKills>,
}

/// Why a request was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum RefusalKind {
    /// The executor is busy, full or shutting down, or this version does not know the kind.
    Unavailable = 0,
    /// The attempt does not exist.
    Unknown = 1,
    Running = 2,
    Invalid = 3,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Refused {
    #[prost(enumeration = "RefusalKind", tag = "1")]
    pub kind: i32,
    /// A human-readable one-line message.
    #[prost(string, tag = "2")]
    pub message: String,
}

/// The resource usage of all processes of an attempt. A field is `None` if it could not be measured.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Usage {
    /// Excludes reclaimable page cache. Without a cgroup, this is the sum of the resident set sizes, which counts
    /// shared pages once per process.
    #[prost(uint64, optional, tag = "1")]
    pub memory_bytes: Option<u64>,
    /// With a cgroup, this includes the page cache. Without one, it covers only live processes.
    #[prost(uint64, optional, tag = "2")]
    pub memory_peak_bytes: Option<u64>,
    /// The CPU time in microseconds since the start.
    #[prost(uint64, optional, tag = "3")]
    pub cpu_us: Option<u64>,
    /// The number of live processes. 0 after the exit.
    #[prost(uint32, tag = "4")]
    pub processes: u32,
}

/// Builds a start failure. The step and `errno` determine whether the job is at fault.
pub(crate) fn failed(step: &str, errno: i32, message: &str) -> StartFailed {
    // Resource exhaustion, busy files, disk errors and missing privileges or kernel features point to the
    // node. Other errors point to the job or its program.
    let of_node = [
        libc::EPERM,
        libc::ENOSYS,
        libc::EAGAIN,
        libc::ENOMEM,
        libc::EMFILE,
        libc::ENFILE,
        libc::ETXTBSY,
        libc::EIO,
        libc::ENOSPC,
        libc::EDQUOT,
        libc::ESTALE,
        libc::EBUSY,
        libc::EINTR,
    ];
    let job_fault = !of_node.contains(&errno)
        && !matches!(step, "reaper" | "stdio" | "cgroup" | "fork" | "lease" | "attach");
    StartFailed { step: step.into(), errno, message: message.into(), job_fault }
}
