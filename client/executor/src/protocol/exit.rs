//! The exit report of an attempt.

use super::Id;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum ExitKind {
    /// The status is unknown, because the executor and the reaper both died or the host went down.
    Lost = 0,
    Exit = 1,
    /// The process died of a signal other than the executor's SIGKILL, and `code` is the signal number.
    Signal = 2,
    Oom = 3,
    /// The executor sent SIGKILL after the stop timeout.
    Killed = 4,
    /// The fence expired. The process received its stop signal shortly before the deadline, or SIGKILL at the
    /// deadline.
    Lease = 5,
}

/// The exit of an attempt, reported once all of its processes are gone.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Exited {
    #[prost(message, required, tag = "1")]
    pub id: Id,
    #[prost(enumeration = "ExitKind", tag = "2")]
    pub cause: i32,
    /// The exit code or signal number, depending on `cause`.
    #[prost(int32, tag = "3")]
    pub code: i32,
    /// Whether a stop was requested before the main process exited.
    #[prost(bool, tag = "4")]
    pub stopped: bool,
    #[prost(uint64, tag = "5")]
    pub at_wall_ms: u64,
    #[prost(uint64, tag = "6")]
    pub at_boot_ms: u64,
    /// The run time, measured on the boot clock.
    #[prost(uint64, tag = "7")]
    pub ran_ms: u64,
    /// The last output, at most 4 KiB.
    #[prost(string, tag = "8")]
    pub tail: String,
    /// The number of output bytes that could not be written.
    #[prost(uint64, tag = "9")]
    pub dropped_bytes: u64,
    /// The PID of the main process.
    #[prost(uint32, tag = "10")]
    pub pid: u32,
    /// Whether another program started the process. Only that program knows the exit status, so `cause`
    /// covers only the executor's own actions.
    #[prost(bool, tag = "11")]
    pub external: bool,
    #[prost(message, required, tag = "12")]
    pub oom_kills: OomKills,
}

/// The OOM kills among all processes of an attempt since its start.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct OomKills {
    #[prost(uint64, tag = "1")]
    pub count: u64,
    /// Whether the latest kill had another cause than the attempt's own limit.
    #[prost(bool, tag = "2")]
    pub node_exhausted: bool,
    /// Whether the main process exited shortly after a kill.
    #[prost(bool, tag = "3")]
    pub preceded_exit: bool,
}
