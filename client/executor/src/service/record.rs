//! The persistent record of an attempt, kept by the reaper and in the journal.

use super::oom::OomTally;
use crate::isolation::pid_namespace::Init;
use crate::protocol::{ExitKind, Exited, ExtraOutput, Id, Isolation, Usage, User};

/// The state of an attempt that a new executor needs to resume supervising it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Record {
    #[prost(message, required, tag = "1")]
    pub id: Id,
    /// The executor's number for the attempt. It names the cgroup and is never reused.
    #[prost(uint64, tag = "2")]
    pub slot: u64,
    /// The PID of the main process, or 0 until it is known.
    #[prost(uint32, tag = "3")]
    pub pid: u32,
    /// Whether `exec` succeeded.
    #[prost(bool, tag = "4")]
    pub confirmed: bool,
    #[prost(uint64, tag = "5")]
    pub started_wall_ms: u64,
    #[prost(uint64, tag = "6")]
    pub started_boot_ms: u64,
    #[prost(string, tag = "7")]
    pub log_dir: String,
    /// The number of log files to keep per stream.
    #[prost(uint32, tag = "8")]
    pub log_files: u32,
    #[prost(uint64, tag = "9")]
    pub log_file_bytes: u64,
    /// The default stop signal, also sent to processes that outlive the main process.
    #[prost(int32, tag = "10")]
    pub stop_signal: i32,
    /// Milliseconds between the stop signal and SIGKILL.
    #[prost(uint64, tag = "11")]
    pub stop_timeout_ms: u64,
    /// The fence deadline in boot time. 0 means no fence.
    #[prost(uint64, tag = "12")]
    pub deadline_boot_ms: u64,
    #[prost(bool, tag = "13")]
    pub stopping: bool,
    /// When SIGKILL is due, in boot time. 0 means never.
    #[prost(uint64, tag = "14")]
    pub kill_at_boot_ms: u64,
    /// Why the executor sent SIGKILL, if it did.
    #[prost(enumeration = "ExitKind", optional, tag = "15")]
    pub killed: Option<i32>,
    /// The wait status of the main process, once it has been reaped.
    #[prost(int32, optional, tag = "16")]
    pub wait_status: Option<i32>,
    /// The exit report, once all processes are gone.
    #[prost(message, optional, tag = "17")]
    pub exit: Option<Exited>,
    /// Whether the main process is not a child of the current reaper, because it is external or its reaper
    /// died.
    #[prost(bool, tag = "18")]
    pub foreign: bool,
    /// The PID of the pid namespace's init, or 0 without a namespace.
    #[prost(uint32, tag = "19")]
    pub init_pid: u32,
    /// The inode number of the pid namespace.
    #[prost(uint64, tag = "20")]
    pub init_namespace: u64,
    /// The resource usage at the last measurement or at exit.
    #[prost(message, optional, boxed, tag = "21")]
    pub usage: Option<Box<Usage>>,
    /// How many milliseconds before the fence deadline the stop signal is sent.
    #[prost(uint64, tag = "22")]
    pub fence_grace_ms: u64,
    /// Whether the fence has sent the stop signal. The deadline cannot be extended after that.
    #[prost(bool, tag = "23")]
    pub fenced: bool,
    /// Whether another program started the process.
    #[prost(bool, tag = "24")]
    pub external: bool,
    /// The directory of the cgroup that counts the attempt's OOM kills.
    #[prost(string, optional, tag = "25")]
    pub memory_cgroup: Option<String>,
    #[prost(message, required, tag = "26")]
    pub oom: OomTally,
    /// Output destinations in addition to the log files.
    #[prost(message, optional, tag = "30")]
    pub extra_output: Option<ExtraOutput>,
    /// The user as whom the extra output file is opened. Defaults to the executor's user.
    #[prost(message, optional, tag = "31")]
    pub user: Option<User>,
    #[prost(string, optional, tag = "40")]
    pub secrets_file: Option<String>,
    /// The settings of the attempt's cgroup, if the executor may have to write them again.
    #[prost(message, optional, boxed, tag = "50")]
    pub cgroup_settings: Option<Box<Isolation>>,
}

impl Record {
    /// Returns the init of the attempt's pid namespace if it is still running.
    pub(super) fn init(&self) -> Option<Init> {
        let init = Init { pid: self.init_pid, namespace: self.init_namespace };
        init.is_alive().then_some(init)
    }
}
