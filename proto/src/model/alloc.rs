//! The desired and observed state of an allocation, which is one placed instance of a group.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::named::named_enum;
use super::{CheckResult, Oom, OomKills, Reason};
use crate::encoding::{millis, optional_millis};
use crate::ids::{AllocId, JobKey, JobVersion};
use crate::names::alloc_name;
use crate::signals;
use crate::time::Timestamp;

/// The desired state of an allocation. Only servers write it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Desired {
    Run,
    Stop(StopReason),
}

/// The reason why the servers are stopping an allocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StopReason {
    /// An operator stopped the job.
    JobStopped,
    /// The group's count was reduced.
    ScaledDown,
    /// A newer job version replaces the allocation.
    Replaced,
    /// The node was lost and reconnected after a replacement had been placed.
    NodeLost,
    /// The lost allocation that this one replaced is back, and keeps the slot.
    OriginalReturned,
    /// An operator requested a restart.
    Restarted,
    /// The node of a system allocation no longer qualifies for the job, or a node condition keeps the
    /// allocation from ever starting.
    NodeUnsuitable,
    /// A higher-priority job needs the allocation's resources.
    Preempted,
    /// The node is being drained.
    Drained,
    /// The allocation was meant to replace another one, but it failed, missed its deadline or is no longer
    /// needed.
    Abandoned,
    /// A template changed, and applying the change requires a restart.
    TemplateChanged,
    /// The allocation was about to start after a restore, but a newer one may run in its slot.
    Restored,
    /// `minijob rebalance` moves the slot to another node.
    Rebalanced,
    /// The allocation has stopped answering, and a replacement works.
    Unresponsive,
    /// A move or an export needs the volumes that the allocation mounts.
    VolumeTransfer,
}

impl StopReason {
    /// Returns the name used in JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        Reason::from(self).as_str()
    }
}

named_enum! {
    /// The state of an allocation as reported by its agent. States only advance in the order listed.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
    pub enum AllocState {
        /// Placed, but the agent has not started on it yet.
        Pending = "pending",
        /// The allocation is on hold and ready to start: its images are pulled and its templates render.
        Prepared = "prepared",
        /// At least one main task has not started yet.
        Starting = "starting",
        /// All main tasks have started. A task that is waiting to restart counts as running.
        Running = "running",
        /// The tasks are being stopped.
        Stopping = "stopping",
        /// Terminal: every main task exited with code 0.
        Complete = "complete",
        /// Terminal: a main task failed and will not be restarted.
        Failed = "failed",
        /// Terminal: the servers stopped the allocation.
        Stopped = "stopped",
    }
}

impl AllocState {
    /// Returns whether the allocation has stopped running and will never run again.
    #[must_use]
    pub const fn is_terminal(self) -> bool {
        matches!(self, Self::Complete | Self::Failed | Self::Stopped)
    }

    /// Returns whether `next` may follow this state. States never move backward, and terminal states are
    /// final.
    #[must_use]
    pub fn can_transition_to(self, next: Self) -> bool {
        !self.is_terminal() && next >= self
    }
}

/// The reason why a task attempt ended.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ExitReason {
    /// The task exited with this code.
    Exit(i32),
    /// The task was killed by a signal that minijob did not send.
    Signal(i32),
    /// The kernel killed the task, because the task or its node ran out of memory.
    Oom(Oom),
    /// minijob stopped the task, with or without SIGKILL.
    Stopped,
    /// The task exceeded `max_run`.
    Timeout,
    /// The task could not be started.
    StartFailed {
        /// The step that failed, such as `exec`, `chdir` or `user`.
        step: String,
        /// The OS error number, or 0 if there is none.
        errno: i32,
        /// Human-readable description, including the name of the program.
        message: String,
        /// Whether the job's specification is at fault, such as a missing program or an invalid template, and
        /// not the node, a registry or Consul.
        job_fault: bool,
    },
    /// The task was stopped for a restart because its health checks failed for too long.
    CheckFailed {
        /// The name and output of the failed check.
        message: String,
    },
    /// The task was fenced because its node could not reach the servers in time.
    Lease,
    /// The Docker daemon or executor that ran the task went away, so the exit status is unknown.
    Unknown,
    /// The task's container was removed outside of minijob.
    Removed,
    /// The task was running when its node shut down or lost power.
    NodeRebooted,
    /// The task's container ended together with the Docker daemon.
    DockerRestarted,
}

impl ExitReason {
    #[must_use]
    pub const fn is_success(&self) -> bool {
        matches!(self, Self::Exit(0))
    }

    /// Returns whether a restart of the node or of Docker ended the task, which is no fault of the task.
    #[must_use]
    pub const fn is_interruption(&self) -> bool {
        matches!(self, Self::NodeRebooted | Self::DockerRestarted)
    }

    /// Returns the name used in JSON and metrics.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        Reason::from(self).as_str()
    }
}

impl fmt::Display for ExitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exit(code) => write!(f, "exit code {code}"),
            Self::Signal(number) => match signals::show(*number) {
                name if name.starts_with("SIG") => write!(f, "killed by signal {number} ({name})"),
                _ => write!(f, "killed by signal {number}"),
            },
            Self::Oom(oom) => write!(f, "killed by the kernel: {oom}"),
            Self::Stopped => f.write_str("stopped"),
            Self::Timeout => f.write_str("ran longer than max_run"),
            Self::StartFailed { message, .. } => write!(f, "could not start: {message}"),
            Self::CheckFailed { message } => write!(f, "restarted, because a check failed: {message}"),
            Self::Lease => f.write_str("fenced: its node could not reach the servers in time"),
            Self::Unknown => f.write_str("exited with unknown status while unsupervised"),
            Self::Removed => f.write_str("its container was removed outside of minijob"),
            Self::NodeRebooted => f.write_str("interrupted, because the node rebooted"),
            Self::DockerRestarted => f.write_str("interrupted, because Docker restarted"),
        }
    }
}

/// The result of one task attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskExit {
    pub reason: ExitReason,
    /// When the attempt ended, by the node's clock.
    pub at: Timestamp,
    /// How long the attempt ran.
    #[serde(rename = "ran_ms", with = "millis")]
    #[schemars(with = "u64")]
    pub ran: Duration,
    /// The last lines of output if the attempt failed. At most 4 KiB.
    pub tail: String,
}

impl TaskExit {
    /// Returns the duration to show with the reason. A failed start has none, the time of an interruption is not
    /// known, and an attempt whose end was not observed reports zero.
    #[must_use]
    pub fn known_duration(&self) -> Option<Duration> {
        match self.reason {
            ExitReason::StartFailed { .. } | ExitReason::NodeRebooted | ExitReason::DockerRestarted => None,
            ExitReason::Unknown | ExitReason::Removed if self.ran.is_zero() => None,
            _ => Some(self.ran),
        }
    }
}

/// The lifecycle phase of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskPhase {
    /// Waiting for other tasks of the group before it starts.
    Waiting,
    Starting,
    Running,
    /// Exited, and will restart at the given time (by the node's clock).
    Backoff(Timestamp),
    Stopping,
    /// Exited, and will not restart. `last_exit` has the result.
    Ended,
}

impl TaskPhase {
    /// Returns the name used in JSON and tables.
    #[must_use]
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Backoff(_) => "backoff",
            Self::Stopping => "stopping",
            Self::Ended => "ended",
        }
    }
}

/// The status of a task as reported by its agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskStatus {
    pub name: String,
    pub phase: TaskPhase,
    /// Number of starts so far. The first attempt is 1.
    pub attempt: u32,
    /// The attempt number within the current restart interval: the 2 in "attempt 2 of 4".
    pub restart_attempt: u32,
    /// Number of attempts allowed per restart interval. `None` means unlimited.
    pub max_attempts: Option<u32>,
    /// The process ID while the task is running, otherwise 0.
    pub pid: u32,
    /// When the current or most recent attempt started.
    pub started_at: Option<Timestamp>,
    /// The result of the most recent finished attempt.
    pub last_exit: Option<TaskExit>,
    /// The health check result of the current attempt. `None` if the task has no checks or is not running.
    pub health: Option<CheckResult>,
    /// Whether a template with `on_change: restart` now renders differently than when the attempt started.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub templates_changed: bool,
    /// The Docker volumes that keep the container's anonymous volumes, such as its image's `VOLUME`. Only the
    /// agent knows them, because it has the image.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept_volumes: Vec<String>,
    /// The OOM kills in all attempts so far, including those of the main process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oom_kills: Option<OomKills>,
}

impl TaskStatus {
    /// Returns whether the task has run before, and waits for its turn after a restart of the node or of Docker.
    #[must_use]
    pub fn is_resuming(&self) -> bool {
        self.phase == TaskPhase::Waiting && self.attempt > 0
    }
}

/// The status of an allocation as reported by its agent. Each report replaces all earlier ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllocStatus {
    pub id: AllocId,
    /// Increases with every change that the agent observes during one registration of its node.
    pub seq: u64,
    pub state: AllocState,
    /// Sorted by task name.
    pub tasks: Vec<TaskStatus>,
    /// Host ports by name, including the dynamic ones that the agent chose. A port that is missing here keeps
    /// its last reported number.
    pub ports: BTreeMap<String, u16>,
    /// The data in the volumes on which the tasks run.
    pub data: super::DataIds,
    /// `None` in a group without `primary`.
    pub replication_role: Option<super::ReplicationRole>,
    /// Present only in a registration.
    pub origin: Option<Box<AllocOrigin>>,
}

/// The slot of an allocation according to its agent. Servers that were restored from a backup may not know it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllocOrigin {
    pub job: JobKey,
    pub group: String,
    pub index: u32,
    pub version: JobVersion,
    /// How long the allocation runs without contact with the servers, if it is fenced.
    #[serde(with = "optional_millis")]
    pub fence: Option<Duration>,
    /// The [exclusive volumes](super::Group::exclusive_volumes) of its group.
    pub volumes: Vec<super::VolumeSource>,
}

impl AllocOrigin {
    /// Returns the name of the allocation, with its namespace unless that is the default one.
    #[must_use]
    pub fn name(&self) -> String {
        let name = alloc_name(&self.job.name, &self.group, self.index);
        JobKey::new(&self.job.namespace, name).to_string()
    }
}

impl AllocStatus {
    #[must_use]
    pub const fn new(id: AllocId, seq: u64, state: AllocState, tasks: Vec<TaskStatus>) -> Self {
        Self {
            id,
            seq,
            state,
            tasks,
            ports: BTreeMap::new(),
            data: BTreeMap::new(),
            replication_role: None,
            origin: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_only_advances_and_terminal_is_final() {
        assert!(AllocState::Pending.can_transition_to(AllocState::Running));
        assert!(
            AllocState::Running.can_transition_to(AllocState::Running),
            "a restart changes its tasks, not its state"
        );
        assert!(!AllocState::Running.can_transition_to(AllocState::Starting));
        assert!(!AllocState::Complete.can_transition_to(AllocState::Failed));
        assert!(!AllocState::Failed.can_transition_to(AllocState::Failed));
    }

    #[test]
    fn exit_reasons_have_distinct_messages() {
        let shown: Vec<String> = [
            ExitReason::Signal(9),
            ExitReason::Oom(Oom::default()),
            ExitReason::Stopped,
            ExitReason::Timeout,
        ]
        .iter()
        .map(ToString::to_string)
        .collect();
        assert_eq!(shown[0], "killed by signal 9 (SIGKILL)");
        assert_eq!(ExitReason::Signal(10).to_string(), "killed by signal 10 (SIGUSR1)");
        assert_eq!(ExitReason::Signal(40).to_string(), "killed by signal 40", "signal 40 has no name");
        assert_eq!(shown.iter().collect::<std::collections::BTreeSet<_>>().len(), 4);
    }
}
