//! The machine-readable reason of an event, an alert or the result of a run.

use serde::{Deserialize, Serialize};

use super::named::named_enum;
use super::{ExitReason, RunStatus, StopReason};

named_enum! {
    /// Why something happened. The names are part of the API, whose schema declares them as any string.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
    pub enum Reason {
        #[default]
        None = "",
        // The exit of a task. See `ExitReason`.
        Exit = "exit",
        Signal = "signal",
        Oom = "oom",
        Stopped = "stopped",
        Timeout = "timeout",
        StartFailed = "start_failed",
        CheckFailed = "check_failed",
        Lease = "lease",
        Removed = "removed",
        NodeRebooted = "node_rebooted",
        DockerRestarted = "docker_restarted",
        // The stop of an allocation. See `StopReason`.
        JobStopped = "job_stopped",
        ScaledDown = "scaled_down",
        Replaced = "replaced",
        NodeLost = "node_lost",
        OriginalReturned = "original_returned",
        Restarted = "restarted",
        NodeUnsuitable = "node_unsuitable",
        Preempted = "preempted",
        Drained = "drained",
        Abandoned = "abandoned",
        TemplateChanged = "refreshed",
        Rebalanced = "rebalanced",
        /// The allocation has stopped answering.
        Unresponsive = "unresponsive",
        VolumeTransfer = "volume_transfer",
        // The end of a run. See `RunStatus`.
        Succeeded = "succeeded",
        Failed = "failed",
        Lost = "lost",
        Canceled = "canceled",
        Skipped = "skipped",
        Missed = "missed",
        /// An earlier run had not ended.
        Overlap = "overlap",
        /// The run was waiting when the restored backup was taken.
        Restored = "restored",
        /// A batch allocation was stopped or lost before it had a result.
        Interrupted = "interrupted",
        /// A submit, scale or revert created a version.
        SpecChanged = "spec_changed",
        /// A stopped job was started without a change.
        Started = "started",
        /// An unchanged job was submitted, which starts its ended groups again.
        Submitted = "submitted",
        ImagesUpdated = "images_updated",
        RolledBack = "rolled_back",
        Paused = "paused",
        Resumed = "resumed",
        Promoted = "promoted",
        /// A colocated job moves to another node.
        Moved = "moved",
        /// A node registered without the allocation.
        Missing = "missing",
        /// A monitored resource is down.
        Down = "down",
        Complete = "complete",
        Purged = "purged",
        /// The exit status is unknown, or a newer version has sent the reason.
        #[serde(other)]
        Unknown = "unknown",
    }
}

impl Reason {
    /// Returns whether a resolved alert with this reason is about a subject that no longer runs.
    #[must_use]
    pub const fn is_final(self) -> bool {
        matches!(self, Self::Stopped | Self::Complete | Self::Purged)
    }
}

impl From<&ExitReason> for Reason {
    fn from(reason: &ExitReason) -> Self {
        match reason {
            ExitReason::Exit(_) => Self::Exit,
            ExitReason::Signal(_) => Self::Signal,
            ExitReason::Oom(_) => Self::Oom,
            ExitReason::Stopped => Self::Stopped,
            ExitReason::Timeout => Self::Timeout,
            ExitReason::StartFailed { .. } => Self::StartFailed,
            ExitReason::CheckFailed { .. } => Self::CheckFailed,
            ExitReason::Lease => Self::Lease,
            ExitReason::Unknown => Self::Unknown,
            ExitReason::Removed => Self::Removed,
            ExitReason::NodeRebooted => Self::NodeRebooted,
            ExitReason::DockerRestarted => Self::DockerRestarted,
        }
    }
}

impl From<StopReason> for Reason {
    fn from(reason: StopReason) -> Self {
        match reason {
            StopReason::JobStopped => Self::JobStopped,
            StopReason::ScaledDown => Self::ScaledDown,
            StopReason::Replaced => Self::Replaced,
            StopReason::NodeLost => Self::NodeLost,
            StopReason::OriginalReturned => Self::OriginalReturned,
            StopReason::Restarted => Self::Restarted,
            StopReason::NodeUnsuitable => Self::NodeUnsuitable,
            StopReason::Preempted => Self::Preempted,
            StopReason::Drained => Self::Drained,
            StopReason::Abandoned => Self::Abandoned,
            StopReason::TemplateChanged => Self::TemplateChanged,
            StopReason::Restored => Self::Restored,
            StopReason::Rebalanced => Self::Rebalanced,
            StopReason::Unresponsive => Self::Unresponsive,
            StopReason::VolumeTransfer => Self::VolumeTransfer,
        }
    }
}

impl From<RunStatus> for Reason {
    fn from(status: RunStatus) -> Self {
        match status {
            RunStatus::Queued | RunStatus::Pending | RunStatus::Running => Self::None,
            RunStatus::Succeeded => Self::Succeeded,
            RunStatus::Failed => Self::Failed,
            RunStatus::Lost => Self::Lost,
            RunStatus::Canceled => Self::Canceled,
            RunStatus::Skipped => Self::Skipped,
            RunStatus::Missed => Self::Missed,
        }
    }
}
