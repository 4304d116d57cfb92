//! The states, phases and kinds that only views have.
//!
//! Each enum reads a value of a newer server as `Unknown`, so that an older CLI can show the rest of the document.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::TaskPhase;
use crate::model::named::named_enum;

named_enum! {
    /// Whether the servers want an allocation to run.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
    pub enum DesiredState {
        Run = "run",
        Stop = "stop",
        #[serde(other)]
        Unknown = "unknown",
    }
}

named_enum! {
    /// The lifecycle phase of a task.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
    pub enum TaskPhaseView {
        /// The task waits for other tasks of its group.
        Waiting = "waiting",
        Starting = "starting",
        Running = "running",
        /// The task has exited, and will restart.
        Backoff = "backoff",
        Stopping = "stopping",
        /// The task has exited, and will not restart.
        Ended = "ended",
        #[serde(other)]
        Unknown = "unknown",
    }
}

impl From<&TaskPhase> for TaskPhaseView {
    fn from(phase: &TaskPhase) -> Self {
        match phase {
            TaskPhase::Waiting => Self::Waiting,
            TaskPhase::Starting => Self::Starting,
            TaskPhase::Running => Self::Running,
            TaskPhase::Backoff(_) => Self::Backoff,
            TaskPhase::Stopping => Self::Stopping,
            TaskPhase::Ended => Self::Ended,
        }
    }
}

named_enum! {
    /// The state of a slot's local data.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
    pub enum VolumeState {
        Used = "used",
        /// The slot is waiting for the node.
        Pending = "pending",
        /// The job is between two runs.
        Idle = "idle",
        Moving = "moving",
        Exporting = "exporting",
        Restoring = "restoring",
        /// A volume has lost its data.
        Missing = "missing",
        /// Nothing currently uses the data.
        Released = "released",
        /// The data was moved or replaced, and no slot is bound to this copy.
        OldCopy = "old copy",
        /// A transfer did not finish this copy, and no slot is bound to it.
        IncompleteCopy = "incomplete copy",
        /// The job was purged, so no slot is bound to the data.
        Purged = "purged",
        #[serde(other)]
        Unknown = "unknown",
    }
}

named_enum! {
    /// The phase of a move, an export or a restore.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
    pub enum TransferPhase {
        /// The result of a dry run.
        Planned = "planned",
        Checking = "checking",
        Copying = "copying",
        Waiting = "waiting",
        Switching = "switching",
        Exporting = "exporting",
        Emptying = "emptying",
        Restoring = "restoring",
        Importing = "importing",
        Reverting = "reverting",
        Done = "done",
        Failed = "failed",
        #[serde(other)]
        Unknown = "unknown",
    }
}

named_enum! {
    /// The progress of a node drain.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
    pub enum DrainState {
        Draining = "draining",
        /// No allocations remain.
        Drained = "drained",
        #[serde(other)]
        Unknown = "unknown",
    }
}

named_enum! {
    /// The role of a cluster member.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
    pub enum MemberRole {
        Server = "server",
        Agent = "agent",
        /// The role of a revoked ID that matches no member.
        #[serde(other)]
        Unknown = "unknown",
    }
}

named_enum! {
    /// The type of a notification channel.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
    pub enum ChannelKind {
        Telegram = "telegram",
        Email = "email",
        Webhook = "webhook",
        Alertmanager = "alertmanager",
        Slack = "slack",
        Command = "command",
        /// The server cannot read the channel's configuration.
        #[serde(other)]
        Unknown = "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_of_a_newer_server_is_unknown() {
        let read = |json: &str| serde_json::from_str::<VolumeState>(json).expect("a state");

        assert_eq!(read("\"old copy\""), VolumeState::OldCopy);
        assert_eq!(read("\"archived\""), VolumeState::Unknown);
    }
}
