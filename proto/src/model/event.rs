//! Cluster events, which are derived from committed state changes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Reason;
use super::named::named_enum;
use crate::ids::{AllocId, JobKey, NodeId, Revision};
use crate::time::Timestamp;

named_enum! {
    /// The kind of an event.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
    pub enum EventKind {
        /// A job was submitted for the first time, or again after it had been stopped.
        JobSubmitted = "job_submitted",
        /// A new version of a job was submitted.
        JobUpdated = "job_updated",
        /// An operator stopped a job.
        JobStopped = "job_stopped",
        /// A job and its history were removed.
        JobPurged = "job_purged",
        /// Every allocation of a batch job is complete.
        JobCompleted = "job_completed",
        /// A deployment succeeded, and its version is stable.
        DeploymentSucceeded = "deployment_succeeded",
        /// A deployment failed. The message says whether it is rolled back.
        DeploymentFailed = "deployment_failed",
        /// A deployment was paused, resumed or promoted.
        DeploymentChanged = "deployment_changed",
        /// A replacement failed, and the group's other allocations are not replaced until it is retried.
        RolloutHalted = "rollout_halted",
        /// An allocation was placed on a node.
        AllocPlaced = "alloc_placed",
        /// The servers requested that an allocation stop.
        AllocStopRequested = "alloc_stop_requested",
        /// An allocation completed successfully.
        AllocComplete = "alloc_complete",
        /// An allocation failed.
        AllocFailed = "alloc_failed",
        /// An allocation stopped at the servers' request.
        AllocStopped = "alloc_stopped",
        /// An allocation's node was lost, or no longer reports the allocation.
        AllocLost = "alloc_lost",
        /// A lost allocation was found running before it was replaced.
        AllocFound = "alloc_found",
        /// An agent is running an allocation that these servers never placed. It keeps running until an operator
        /// intervenes.
        AllocUnknown = "alloc_unknown",
        /// An operator restarted a slot whose allocation was terminal.
        AllocRestarted = "alloc_restarted",
        /// A lost allocation kept running, or completed, after it had been replaced.
        AllocDuplicate = "alloc_duplicate",
        /// A task attempt started.
        TaskStarted = "task_started",
        /// A task exited or was killed.
        TaskExited = "task_exited",
        /// The kernel killed processes of a task for lack of memory. A kill that ends the task is a `task_exited` event.
        TaskOomKilled = "task_oom_killed",
        /// A task's health checks started failing.
        TaskUnhealthy = "task_unhealthy",
        /// A task's health checks are passing again.
        TaskHealthy = "task_healthy",
        /// A monitored external service is down, or a node has a disk or certificate problem.
        MonitoredDown = "monitored_down",
        /// A monitored external service or node condition recovered.
        MonitoredUp = "monitored_up",
        /// A job cannot be placed.
        Unplaceable = "unplaceable",
        /// An operator moved or released the volume binding of a slot.
        DataMoved = "data_moved",
        /// A group has another primary, or none, or several.
        PrimaryChanged = "primary_changed",
        /// A run of a periodic or parameterized job has a result, or was skipped or missed. The reason is its status.
        RunEnded = "run_ended",
        /// Many nodes were lost at once, so rescheduling is paused.
        MassLoss = "mass_loss",
        /// Rescheduling resumed after a mass loss of nodes.
        RescheduleResumed = "reschedule_resumed",
        /// A node registered for the first time.
        NodeRegistered = "node_registered",
        /// A node registered again.
        NodeReturned = "node_returned",
        /// A node's lease expired.
        NodeLost = "node_lost",
        /// An operator cordoned a node. It keeps its allocations but receives no new ones.
        NodeCordoned = "node_cordoned",
        /// An operator uncordoned a node.
        NodeUncordoned = "node_uncordoned",
        /// A down node was removed from the cluster state.
        NodePurged = "node_purged",
        /// An operator started draining a node.
        NodeDrainStarted = "node_drain_started",
        /// A node finished draining.
        NodeDrained = "node_drained",
        /// An operator canceled the drain of a node.
        NodeDrainCanceled = "node_drain_canceled",
        /// A drain reached its deadline, and the remaining allocations are being stopped.
        NodeDrainDeadline = "node_drain_deadline",
        /// A server became the leader.
        LeaderElected = "leader_elected",
        /// An operator changed a cluster setting.
        SettingChanged = "setting_changed",
        /// All servers have been upgraded, and the features of the new cluster version are enabled.
        ClusterVersionRaised = "cluster_version_raised",
        /// An operator changed the alert configuration.
        AlertsChanged = "alerts_changed",
        /// Notifications cannot be delivered to a channel.
        ChannelDown = "channel_down",
        /// A notification channel recovered.
        ChannelUp = "channel_up",
        /// The cluster's time was moved to follow the wall clock of the leader.
        ClockStepped = "clock_stepped",
        /// An operator restored the cluster state from a snapshot.
        StateRestored = "state_restored",
    }
}

named_enum! {
    /// The severity of an event or alert.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
    pub enum Severity {
        /// For reference only.
        Info = "info",
        /// Needs attention.
        Warning = "warning",
        /// Needs immediate action.
        Critical = "critical",
    }
}

/// The objects that an event refers to. Fields that do not apply are absent.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Subject {
    #[serde(flatten)]
    pub job: Option<SubjectJob>,
    pub group: Option<String>,
    /// The slot index within the group.
    pub index: Option<u32>,
    pub alloc: Option<AllocId>,
    pub task: Option<String>,
    pub node: Option<NodeId>,
    /// The node's current name. It is filled in when the event is read, because a node can register again
    /// under a different name.
    pub node_name: Option<String>,
}

/// The job that an event refers to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SubjectJob {
    pub namespace: String,
    pub job: String,
}

impl Subject {
    #[must_use]
    pub fn job(key: &JobKey) -> Self {
        let job = SubjectJob { namespace: key.namespace.clone(), job: key.name.clone() };
        Self { job: Some(job), ..Self::default() }
    }

    #[must_use]
    pub fn node(node: NodeId) -> Self {
        Self { node: Some(node), ..Self::default() }
    }

    #[must_use]
    pub fn job_key(&self) -> Option<JobKey> {
        self.job.as_ref().map(|job| JobKey::new(&job.namespace, &job.job))
    }
}

/// A cluster event. Events are totally ordered by `(revision, ordinal)`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Event {
    /// The revision of the state change that caused the event.
    pub revision: Revision,
    /// The zero-based position among the events of that revision.
    pub ordinal: u32,
    /// The timestamp of the state change.
    pub time: Timestamp,
    pub kind: EventKind,
    pub severity: Severity,
    pub subject: Subject,
    /// Machine-readable cause, such as `exit`, `oom` or `node_lost`. May be empty.
    #[schemars(with = "String")]
    pub reason: Reason,
    /// Human-readable description.
    pub message: String,
    /// The last lines of output of the failed task. May be empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tail: String,
}

impl Event {
    /// Returns whether the event is a problem, the end of one, or a change by a user. Such events are kept longer.
    #[must_use]
    pub fn is_important(&self) -> bool {
        use EventKind::{
            AllocComplete, AllocPlaced, AllocStopRequested, AllocStopped, RunEnded, TaskExited, TaskStarted,
        };
        let routine =
            [AllocComplete, AllocPlaced, AllocStopRequested, AllocStopped, RunEnded, TaskExited, TaskStarted];
        self.severity > Severity::Info || self.reason == Reason::Restarted || !routine.contains(&self.kind)
    }
}
