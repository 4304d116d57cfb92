//! The isolation settings of a start request.

/// The resource limits, namespaces and privileges of an attempt.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Isolation {
    #[prost(uint64, optional, tag = "1")]
    pub memory_bytes: Option<u64>,
    /// The CPU limit in thousandths of a core.
    #[prost(uint64, optional, tag = "2")]
    pub cpu_millis: Option<u64>,
    /// The maximum number of processes and threads.
    #[prost(uint32, optional, tag = "3")]
    pub pids: Option<u32>,
    #[prost(message, repeated, tag = "4")]
    pub rlimits: Vec<Rlimit>,
    #[prost(sint32, optional, tag = "5")]
    pub nice: Option<i32>,
    #[prost(sint32, optional, tag = "6")]
    pub oom_score_adj: Option<i32>,
    /// The exact capability set, as a bit mask indexed by capability number.
    #[prost(uint64, optional, tag = "7")]
    pub capabilities: Option<u64>,
    /// Whether `exec` may grant new privileges, for example through setuid programs.
    #[prost(bool, tag = "8")]
    pub new_privileges: bool,
    #[prost(bool, tag = "9")]
    pub pid: bool,
    #[prost(bool, tag = "10")]
    pub ipc: bool,
    /// Whether to create a mount namespace with a private `/tmp`.
    #[prost(bool, tag = "11")]
    pub mount: bool,
    /// Whether to create a network namespace with only a loopback interface.
    #[prost(bool, tag = "12")]
    pub network: bool,
    /// Bind mounts. Any entry implies `mount`.
    #[prost(message, repeated, tag = "13")]
    pub binds: Vec<Bind>,
    /// The absolute paths of the task's own directories.
    #[prost(string, repeated, tag = "14")]
    pub task_dirs: Vec<String>,
    /// Directories to cover with empty ones that cannot be listed. The paths are absolute, not nested, and free of
    /// symbolic links. `task_dirs` and `binds` below them stay visible.
    #[prost(string, repeated, tag = "30")]
    pub hidden: Vec<String>,
    /// Files and directories to cover with empty ones. A path that cannot be covered is skipped.
    #[prost(string, repeated, tag = "32")]
    pub masked: Vec<String>,
    /// Whether creating a Unix socket fails, except for a connected pair.
    #[prost(bool, tag = "31")]
    pub deny_unix_sockets: bool,
    /// The CPU weight, with 1024 shares per core. It has no effect on a node without the CPU controller.
    #[prost(uint64, optional, tag = "20")]
    pub cpu_shares: Option<u64>,
}

/// One limit for `setrlimit`. A missing value means unlimited.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Rlimit {
    /// The `RLIMIT_*` number.
    #[prost(uint32, tag = "1")]
    pub resource: u32,
    #[prost(uint64, optional, tag = "2")]
    pub soft: Option<u64>,
    #[prost(uint64, optional, tag = "3")]
    pub hard: Option<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Bind {
    /// The absolute path on the host.
    #[prost(string, tag = "1")]
    pub source: String,
    /// The absolute path in the task's mount namespace.
    #[prost(string, tag = "2")]
    pub target: String,
    #[prost(bool, tag = "3")]
    pub read_only: bool,
}

impl Isolation {
    /// Returns only the settings that cgroups enforce.
    pub(crate) fn cgroup_settings(&self) -> Isolation {
        let Isolation { memory_bytes, cpu_millis, pids, pid, cpu_shares, .. } = *self;
        Isolation { memory_bytes, cpu_millis, pids, pid, cpu_shares, ..Isolation::default() }
    }

    /// Returns whether the task gets a mount namespace with a private `/tmp`.
    pub fn has_own_mounts(&self) -> bool {
        self.mount || !self.binds.is_empty() || self.hidden.iter().any(|dir| dir == "/tmp")
    }
}
