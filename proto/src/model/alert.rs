//! Alerts and the notifications that are sent for them.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::named::named_enum;
use super::{AlertSubject, Reason, Severity};
use crate::encoding::is_default;
use crate::time::Timestamp;

/// Maximum number of alerts listed in one notification. Further alerts are only counted.
pub const ALERTS_PER_MESSAGE: usize = 20;
/// Maximum size of the task output in an alert. The failure's event has more.
pub const ALERT_TAIL_BYTES: usize = 1 << 10;

macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $as_str:literal, $severity:ident;)*) => {
        /// The kind of an alert. For the same job, a later kind is more serious than an earlier one.
        #[derive(
            Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
        )]
        pub enum AlertKind {
            $($(#[$doc])* #[serde(rename = $as_str)] $name,)*
        }

        impl AlertKind {
            pub const ALL: &[Self] = &[$(Self::$name,)*];
            pub const NAMES: &[&str] = &[$($as_str,)*];
            /// All kinds with their names, as written in alert rules.
            pub const WORDS: &[(&str, Self)] = &[$(($as_str, Self::$name),)*];

            /// Returns the name used in alert rules, JSON and tables.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$name => $as_str,)* }
            }

            /// Returns the default severity, which a rule can override.
            #[must_use]
            pub const fn severity(self) -> Severity {
                match self { $(Self::$name => Severity::$severity,)* }
            }
        }
    };
}

kinds! {
    /// A task started. Sent only if a rule lists this kind.
    Started = "started", Info;
    /// A task exited for any reason. Sent only if a rule lists this kind.
    Stopped = "stopped", Info;
    /// A test notification for a channel.
    Test = "test", Info;
    /// An allocation has not become healthy within its `healthy_deadline`, although nothing fails.
    StartOverdue = "start_overdue", Warning;
    /// A scheduled run did not start, because an earlier run had not ended.
    RunSkipped = "run_skipped", Warning;
    /// A scheduled run did not start, because the cluster had no leader at its time.
    RunMissed = "run_missed", Warning;
    /// A schedule starts no runs for more than a minute, because the clock went back.
    ScheduleHeld = "schedule_held", Warning;
    /// A task has used more than 90% of its memory limit for five minutes.
    MemoryPressure = "memory_pressure", Warning;
    /// A task's health checks are failing.
    CheckFailing = "check_failing", Warning;
    /// A task failed and will be restarted.
    TaskFailed = "task_failed", Warning;
    /// The kernel killed a process of a task, because the task or its node ran out of memory.
    OutOfMemory = "oom", Warning;
    /// Another copy has become the primary, although the servers had not stopped the previous one.
    Failover = "failover", Warning;
    /// A group of a service has no healthy allocation.
    JobDown = "job_down", Critical;
    /// A task is failing repeatedly.
    CrashLoop = "crash_loop", Critical;
    /// An allocation cannot be placed on any node.
    Unplaceable = "unplaceable", Critical;
    /// No copy passes the `primary` check of its group.
    NoPrimary = "no_primary", Critical;
    /// Several copies pass the `primary` check of their group.
    MultiplePrimaries = "multiple_primaries", Critical;
    /// An allocation failed and will not be retried.
    RetriesExhausted = "retries_exhausted", Critical;
    /// A run failed, was lost, or was replaced before it finished.
    RunFailed = "run_failed", Critical;
    /// A deployment failed and was rolled back to the last stable version.
    RolledBack = "rolled_back", Warning;
    /// A deployment failed or was paused by a failure, and needs an operator.
    DeploymentFailed = "deployment_failed", Critical;
    /// A drain or a template change cannot proceed, because the replacements fail.
    RolloutHalted = "rollout_halted", Warning;
    /// A service uses an older version of a secret, and no deployment is replacing it.
    SecretOutdated = "secret_outdated", Warning;
    /// A monitored container or systemd unit that minijob does not manage is down.
    ExternalServiceDown = "external_service_down", Warning;
    /// An agent reports a problem, such as an unreachable registry or a template that no longer renders.
    NodeCondition = "node_condition", Warning;
    /// A node is still drained after its maintenance timeout.
    MaintenanceOverdue = "maintenance_overdue", Warning;
    /// A node rebooted, or a restart of Docker ended its containers.
    NodeRestarted = "node_restarted", Warning;
    /// A node stopped sending heartbeats.
    NodeLost = "node_lost", Critical;
    /// Many nodes were lost at once, so rescheduling is paused.
    MassLoss = "mass_loss", Critical;
    /// The cluster will lose its quorum if one more server fails.
    QuorumAtRisk = "quorum_at_risk", Critical;
    /// The cluster has no leader.
    NoLeader = "no_leader", Critical;
    /// A server is low on disk space.
    DiskPressure = "disk_pressure", Critical;
    /// Scheduled snapshots are failing.
    SnapshotOverdue = "snapshot_overdue", Warning;
    /// The requests of a route fail or hang, although the checks of its copies pass.
    RouteFailing = "route_failing", Critical;
    /// The orders for the certificate of a route keep failing.
    CertificateFailing = "certificate_failing", Warning;
    /// The certificate of a member or a route expires soon and has not been renewed.
    CertificateExpiring = "certificate_expiring", Critical;
    /// An API token expires within a week, or has expired.
    TokenExpiring = "token_expiring", Warning;
    /// The clock of a server or a node differs from the clocks of the other members.
    ClockSkew = "clock_skew", Warning;
    /// Notifications cannot be delivered to a channel.
    ChannelDown = "channel_down", Critical;
    /// A container that minijob did not start can write to a job's volume.
    ForeignWriter = "foreign_writer", Critical;
    /// A task cannot start, because one of its volumes is missing or holds other data than before.
    DataMissing = "data_missing", Critical;
    /// The replicated state of a server differs from that of the others.
    StateMismatch = "state_mismatch", Critical;
}

impl AlertKind {
    /// Returns whether this kind reports a one-time event rather than an ongoing condition.
    #[must_use]
    pub const fn is_one_shot(self) -> bool {
        matches!(self, Self::Started | Self::Stopped | Self::Test)
    }

    /// Returns whether the next successful run resolves this kind.
    #[must_use]
    pub const fn is_run_result(self) -> bool {
        matches!(self, Self::RunFailed | Self::RunMissed | Self::RunSkipped)
    }
}

/// A job's alert settings. Unset fields fall back to the cluster's alert rules.
#[serde_with::apply(_ => #[serde(default, skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobAlerts {
    /// Channels to notify instead of those in the rules. If empty, the rules apply.
    pub channels: BTreeSet<String>,
    /// Alert kinds to notify about. Empty means all kinds.
    pub on: BTreeSet<AlertKind>,
    /// Suppresses all notifications for the job.
    pub mute: bool,
}

/// A problem, tracked from its start until it is resolved, together with its notification state.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Alert {
    /// Unique within the cluster. Pass it to `alert ack`.
    pub id: u64,
    /// The affected object, such as `job default/web` or `node n2`. A subject has at most one active alert.
    #[schemars(with = "String")]
    pub subject: AlertSubject,
    /// The kind of the cause that `summary` describes: the most serious one, or the one that a notification
    /// reports.
    pub kind: AlertKind,
    /// The highest severity among the current causes.
    pub severity: Severity,
    /// The job's namespace. Absent if the alert is not about a job.
    pub namespace: Option<String>,
    pub job: Option<String>,
    /// The most recently failed allocation, such as `web.0`.
    pub alloc: Option<String>,
    pub task: Option<String>,
    /// The node's name.
    pub node: Option<String>,
    pub since: Timestamp,
    /// One-line description of the problem.
    pub summary: String,
    /// Additional lines, such as the state of each allocation of a lost node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub details: Vec<String>,
    /// Machine-readable cause, such as `exit` or `oom`. May be empty.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(with = "String")]
    pub reason: Reason,
    /// The last lines of output of the failed task. May be empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tail: String,
    /// A command that shows more details.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub next: String,
    /// The page of the web UI that shows the problem. Only in notifications, and only if the cluster setting
    /// `public_url` is set.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub url: String,
    /// The current and recent causes, by an ID that stays the same for as long as the cause does.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub causes: BTreeMap<String, AlertCause>,
    /// Number of notifications that reported a new cause, including the first one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub updates: u32,
    /// The severity at the last notification. In a notification, the severity at the one before it.
    pub notified_severity: Option<Severity>,
    /// Number of notifications sent. Zero if all have been delayed or suppressed so far.
    #[serde(default)]
    pub notification_count: u32,
    /// The start of the reminder and escalation schedules. They start over when an acknowledgment ends.
    pub first_notified_at: Option<Timestamp>,
    pub last_notified_at: Option<Timestamp>,
    /// The notified channels, each with the message ID that the channel assigned, or an empty string.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub channels: BTreeMap<String, String>,
    /// Whether the alert was escalated because nobody acknowledged it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub escalated: bool,
    /// Present while every cause is acknowledged.
    pub acknowledged: Option<Acknowledgment>,
    /// When the alert was resolved. Absent while it is active.
    pub ended: Option<Timestamp>,
}

/// One thing that is or was wrong during an alert, with its notification state.
#[serde_with::apply(_ => #[serde(default, skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AlertCause {
    #[serde_with(skip_apply)]
    pub kind: AlertKind,
    #[serde_with(skip_apply)]
    pub severity: Severity,
    /// One-line description.
    #[serde_with(skip_apply)]
    pub summary: String,
    /// When the cause last began.
    #[serde_with(skip_apply)]
    pub since: Timestamp,
    /// When the cause ended. Absent while it lasts.
    pub ended: Option<Timestamp>,
    /// Whether the subject has been free of all problems since the cause ended.
    pub recovered: bool,
    /// Whether the cause interrupts a service. Its return is then reported however briefly it lasts.
    pub outage: bool,
    /// Whether the cause returned after a recovery, and that has not been reported yet.
    pub returned: bool,
    /// Number of returns that were reported.
    pub repeats: u32,
    /// The channels that the rules select for the cause.
    pub channels: BTreeSet<String>,
    /// The channels that were notified of the cause.
    pub notified: BTreeSet<String>,
    pub acknowledged: bool,
}

/// The acknowledgment of an alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Acknowledgment {
    /// The user who acknowledged the alert.
    pub by: String,
    pub at: Timestamp,
}

/// Suppresses notifications about a subject for a limited time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Mute {
    /// The muted subject: `job default/web`, `node n2`, or `*` for all subjects.
    #[schemars(with = "String")]
    pub subject: AlertSubject,
    pub until: Timestamp,
    /// The user who created the mute.
    pub by: String,
}

impl Mute {
    /// Returns whether this mute applies to the alerts of a subject.
    #[must_use]
    pub fn covers(&self, subject: &AlertSubject) -> bool {
        self.subject == *subject || self.subject == AlertSubject::All || self.subject == subject.mute_target()
    }
}

named_enum! {
    /// The alert transition that a notification reports.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
    pub enum Action {
        /// The alerts started firing, or have a new cause.
        Firing = "firing",
        /// The alerts have a new cause that is more serious than the earlier ones.
        SeverityRaised = "severity_raised",
        /// A reminder that the alerts are still active.
        Repeat = "repeat",
        /// The alerts are still active and have not been acknowledged.
        Escalated = "escalated",
        /// The alerts are resolved.
        Resolved = "resolved",
        /// A test of the channel. There is no real problem.
        Test = "test",
    }
}

/// A notification to deliver to a channel. Webhooks receive it as the request body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Message {
    /// Stays the same across delivery retries, so receivers can use it to drop duplicates.
    pub id: String,
    pub action: Action,
    /// When the notification was created.
    pub at: Timestamp,
    /// Whether to deliver the notification silently, without paging anyone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub quiet: bool,
    /// The alerts, most serious first. At most [`ALERTS_PER_MESSAGE`].
    pub alerts: Vec<Alert>,
    /// Number of additional alerts that are not listed.
    #[serde(default)]
    pub more: usize,
    /// Number of earlier notifications that were dropped because the channel was down for too long.
    #[serde(default)]
    pub dropped: u64,
}

impl Message {
    #[must_use]
    pub fn severity(&self) -> Severity {
        self.alerts.iter().map(|alert| alert.severity).max().unwrap_or(Severity::Info)
    }
}
