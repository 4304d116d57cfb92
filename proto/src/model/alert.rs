//! What people are told when something goes wrong.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Severity;
use super::encoding::is_default;
use crate::time::Timestamp;

/// Maximum number of alerts listed in one notification. Further alerts are only counted.
pub const ALERTS_PER_MESSAGE: usize = 20;
/// Maximum size of the task output in an alert. The failure's event has more.
pub const ALERT_TAIL_BYTES: usize = 1 << 10;

macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $word:literal, $severity:ident;)*) => {
        /// What people can be told of: a closed list, in the order in which one is worse than the one before it for the same job.
        #[derive(
            Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
        )]
        pub enum AlertKind {
            $($(#[$doc])* #[serde(rename = $word)] $name,)*
        }

        impl AlertKind {
            /// All of them.
            pub const ALL: &[Self] = &[$(Self::$name,)*];
            /// Their words.
            pub const NAMES: &[&str] = &[$($word,)*];
            /// With their words, as in rules.
            pub const WORDS: &[(&str, Self)] = &[$(($word, Self::$name),)*];

            /// The word for it, as in rules, JSON and tables.
            #[must_use]
            pub const fn word(self) -> &'static str {
                match self { $(Self::$name => $word,)* }
            }

            /// How much it matters unless a rule says otherwise.
            #[must_use]
            pub const fn severity(self) -> Severity {
                match self { $(Self::$name => Severity::$severity,)* }
            }
        }
    };
}

kinds! {
    /// A task began. Told only where a rule names it.
    Started = "started", Info;
    /// A task ended, whatever the cause. Told only where a rule names it.
    Stopped = "stopped", Info;
    /// Somebody tries a channel out.
    Test = "test", Info;
    /// The checks of a task fail.
    CheckFailing = "check_failing", Warning;
    /// A task has failed and is tried again.
    TaskFailed = "task_failed", Warning;
    /// The kernel killed a task for memory.
    OutOfMemory = "oom", Warning;
    /// A task fails again and again.
    CrashLoop = "crash_loop", Critical;
    /// Work has no place.
    Unplaceable = "unplaceable", Critical;
    /// Work has failed and is not tried again.
    GaveUp = "tries_used_up", Critical;
    /// Something is down that a node runs beside minijob's work.
    NeighbourDown = "neighbour_down", Warning;
    /// A node does not answer.
    NodeLost = "node_lost", Critical;
    /// Many nodes do not answer: their work is not replaced at once.
    MassLoss = "mass_loss", Critical;
    /// One more server that is lost, and nothing can be changed any more.
    QuorumInDanger = "quorum_in_danger", Critical;
    /// No server leads.
    NoLeader = "no_leader", Critical;
    /// A server has little room on its disk.
    DiskPressure = "disk_pressure", Critical;
    /// Snapshots that the servers were told to take fail.
    SnapshotOverdue = "snapshot_overdue", Warning;
    /// A server's certificate ends soon and was not renewed.
    CertificateOverdue = "certificate_overdue", Critical;
    /// A channel takes no messages.
    ChannelDown = "channel_down", Critical;
}

impl AlertKind {
    /// Returns whether it tells of a moment, not of something that lasts.
    #[must_use]
    pub const fn is_moment(self) -> bool {
        matches!(self, Self::Started | Self::Stopped | Self::Test)
    }
}

/// What a job says of who is told of it; what it leaves open is as the cluster's rules have it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobAlerts {
    /// By these channels, in the place of those of the rules; none: by those.
    #[serde(default, skip_serializing_if = "is_default")]
    pub channels: BTreeSet<String>,
    /// Only of these; none: of all.
    #[serde(default, skip_serializing_if = "is_default")]
    pub on: BTreeSet<AlertKind>,
    /// Nobody is told.
    #[serde(default, skip_serializing_if = "is_default")]
    pub mute: bool,
}

/// Something that went wrong, from when it began until it was well again; and how far people know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Alert {
    /// Its number in this cluster: what `alert ack` takes.
    pub id: u64,
    /// What it is about: `job default/web`, `node n2`. There is one at a time about each.
    pub subject: String,
    /// What went wrong; the worst of it so far.
    pub kind: AlertKind,
    /// How much it matters.
    pub severity: Severity,
    /// The job's namespace; none: it is about no job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<String>,
    /// The allocation that failed last, as `job.group.index`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alloc: Option<String>,
    /// The task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// The node's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Since when.
    pub since: Timestamp,
    /// What went wrong, in one line.
    pub summary: String,
    /// More lines, each on its own: what became of the work of a node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub details: Vec<String>,
    /// The cause in a word (`exit`, `oom`), or empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// The last lines of output of what failed, or empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tail: String,
    /// The command that shows more.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub next: String,
    /// How often people were told of it; 0: something has held that back so far.
    #[serde(default)]
    pub told: u32,
    /// When they were first told.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_told: Option<Timestamp>,
    /// When they were told last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_told: Option<Timestamp>,
    /// The channels that were told, each with what it calls that message, or an empty text.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub channels: BTreeMap<String, String>,
    /// Others were told because nobody had said that they know.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub escalated: bool,
    /// Who said that they know.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acknowledged: Option<Acknowledged>,
    /// When it was over; none: it lasts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<Timestamp>,
}

/// Somebody knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Acknowledged {
    /// Who said so.
    pub by: String,
    /// When.
    pub at: Timestamp,
}

/// Something of which nobody is told for a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Mute {
    /// What: `job default/web`, `node n2`, or `*` for everything.
    pub subject: String,
    /// Until when.
    pub until: Timestamp,
    /// Who said so.
    pub by: String,
}

/// What a message says of its alerts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// They have begun.
    Began,
    /// They are worse than they were.
    Worse,
    /// They last.
    Lasts,
    /// They last, and nobody has said that they know.
    Escalated,
    /// They are over.
    Over,
    /// Nothing is wrong: somebody wants to see whether messages arrive.
    Test,
}

impl Action {
    /// The word for it, as in JSON.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Began => "began",
            Self::Worse => "worse",
            Self::Lasts => "lasts",
            Self::Escalated => "escalated",
            Self::Over => "over",
            Self::Test => "test",
        }
    }
}

/// What a channel is to deliver: the body of a webhook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Message {
    /// The same whenever the same message is sent again: who sees one twice can drop it by this.
    pub id: String,
    /// What it says of its alerts.
    pub action: Action,
    /// When it was made.
    pub at: Timestamp,
    /// Nobody is to be woken by it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub quiet: bool,
    /// The alerts, the worst first; at most [`ALERTS_PER_MESSAGE`].
    pub alerts: Vec<Alert>,
    /// How many more there are.
    #[serde(default)]
    pub more: usize,
    /// Messages before it that were dropped because the channel took none for too long.
    #[serde(default)]
    pub dropped: u64,
}

impl Message {
    /// Returns the most that any of its alerts matters.
    #[must_use]
    pub fn severity(&self) -> Severity {
        self.alerts.iter().map(|alert| alert.severity).max().unwrap_or(Severity::Info)
    }

    /// Returns what it is about.
    #[must_use]
    pub fn subjects(&self) -> BTreeSet<&str> {
        self.alerts.iter().map(|alert| alert.subject.as_str()).collect()
    }
}
