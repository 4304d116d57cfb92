//! The cluster settings, with their ranges and the constraints between them.

mod values;

pub use values::{SettingRange, SettingValue};

use std::time::Duration;

use ipnet::Ipv4Net;
use proto::catalog::DEFAULT_RANGE;
use proto::encoding::millis;
use proto::units::show_duration;
use serde::{Deserialize, Serialize};

use crate::state::Rejection;

/// Default time after which an unreachable server is removed. It is longer than a weekend, so that a repaired
/// server can rejoin.
const DEAD_SERVER_TIMEOUT: Duration = Duration::from_hours(72);
/// With a shorter lease, a busy machine would be declared lost.
const NODE_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Minimum number of heartbeats per lease, so that two may be lost or late.
const HEARTBEATS_PER_TIMEOUT: u32 = 3;

/// The cluster-wide settings. They are changed by replicated commands, so all servers agree on them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    #[serde(with = "millis")]
    pub heartbeat: Duration,
    /// The duration of a node's lease.
    #[serde(with = "millis")]
    pub node_timeout: Duration,
    /// The number of events retained per job and per node.
    pub events_per_subject: usize,
    /// The number of terminal allocations retained per job.
    pub alloc_history_limit: usize,
    /// How long terminal allocations are retained.
    #[serde(with = "millis")]
    pub alloc_gc_threshold: Duration,
    /// The number of versions retained per job. Older versions stay as long as allocations run them.
    pub job_history_limit: usize,
    /// How the scheduler chooses among the nodes that suit a group equally well.
    pub placement: Strategy,
    /// Whether a job may preempt allocations whose priority is at least 10 lower.
    pub preemption: bool,
    /// The percentage of nodes whose simultaneous loss, across several failure domains, pauses rescheduling.
    pub mass_loss_threshold: usize,
    /// How long rescheduling stays paused before it resumes node by node.
    #[serde(with = "millis")]
    pub reschedule_pause: Duration,
    /// How long a run without a fence counts as in progress after its node was lost.
    #[serde(with = "millis")]
    pub lost_run_timeout: Duration,
    /// How long a drained node and the jobs that wait for it raise no alerts, unless the drain sets its own time.
    #[serde(with = "millis")]
    pub maintenance_timeout: Duration,
    /// How long a server may be unreachable before it is removed from the cluster, provided that enough other
    /// servers remain.
    #[serde(with = "millis")]
    pub dead_server_timeout: Duration,
    /// The address at which browsers reach the web UI, or an empty string. It has the form of an `Origin`
    /// header: `https://host[:port]` in lowercase, without the scheme's default port or a trailing slash.
    pub public_url: String,
    /// The network from which groups and slots get their virtual addresses.
    pub service_range: Ipv4Net,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_secs(1),
            node_timeout: Duration::from_secs(4),
            events_per_subject: 200,
            alloc_history_limit: 100,
            alloc_gc_threshold: Duration::from_hours(24),
            job_history_limit: 10,
            placement: Strategy::Spread,
            preemption: false,
            mass_loss_threshold: 34,
            reschedule_pause: Duration::from_secs(60),
            lost_run_timeout: Duration::from_secs(600),
            maintenance_timeout: Duration::from_mins(30),
            dead_server_timeout: DEAD_SERVER_TIMEOUT,
            public_url: String::new(),
            service_range: DEFAULT_RANGE,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Strategy {
    /// Prefer the least loaded node.
    Spread,
    /// Prefer the fullest node, to keep others free for large jobs.
    Pack,
}

impl Strategy {
    pub const ALL: [Self; 2] = [Self::Spread, Self::Pack];

    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Spread => "spread",
            Self::Pack => "pack",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Setting {
    Heartbeat,
    NodeTimeout,
    EventsPerSubject,
    AllocHistoryLimit,
    AllocGcThreshold,
    JobHistoryLimit,
    Placement,
    Preemption,
    MassLossThreshold,
    ReschedulePause,
    LostRunTimeout,
    MaintenanceTimeout,
    DeadServerTimeout,
    PublicUrl,
    ServiceRange,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingChange {
    pub setting: Setting,
    pub value: SettingValue,
}

impl Setting {
    /// All settings, in documentation order.
    pub const ALL: [Self; 15] = [
        Self::Heartbeat,
        Self::NodeTimeout,
        Self::EventsPerSubject,
        Self::AllocHistoryLimit,
        Self::AllocGcThreshold,
        Self::JobHistoryLimit,
        Self::Placement,
        Self::Preemption,
        Self::MassLossThreshold,
        Self::ReschedulePause,
        Self::LostRunTimeout,
        Self::MaintenanceTimeout,
        Self::DeadServerTimeout,
        Self::PublicUrl,
        Self::ServiceRange,
    ];

    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|setting| setting.name() == name)
    }

    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Heartbeat => "heartbeat",
            Self::NodeTimeout => "node_timeout",
            Self::EventsPerSubject => "events_per_subject",
            Self::AllocHistoryLimit => "alloc_history_limit",
            Self::AllocGcThreshold => "alloc_gc_threshold",
            Self::JobHistoryLimit => "job_history_limit",
            Self::Placement => "placement",
            Self::Preemption => "preemption",
            Self::MassLossThreshold => "mass_loss_threshold",
            Self::ReschedulePause => "reschedule_pause",
            Self::LostRunTimeout => "lost_run_timeout",
            Self::MaintenanceTimeout => "maintenance_timeout",
            Self::DeadServerTimeout => "dead_server_timeout",
            Self::PublicUrl => "public_url",
            Self::ServiceRange => "service_range",
        }
    }

    #[must_use]
    pub const fn description(self) -> &'static str {
        match self {
            Self::Heartbeat => "interval between agent heartbeats",
            Self::NodeTimeout => {
                "time without a heartbeat after which a node is lost and its allocations are rescheduled"
            }
            Self::EventsPerSubject => "number of events kept per job and per node",
            Self::AllocHistoryLimit => "number of terminal allocations kept per job",
            Self::AllocGcThreshold => "how long terminal allocations are kept",
            Self::JobHistoryLimit => {
                "number of versions kept per job; older versions stay while they are running"
            }
            Self::Placement => "place allocations on the least loaded node (spread) or on the fullest (pack)",
            Self::Preemption => "allow jobs to preempt allocations whose priority is at least 10 lower",
            Self::MassLossThreshold => {
                "percentage of nodes lost at once that pauses rescheduling (at least 3 nodes, in several failure domains)"
            }
            Self::ReschedulePause => {
                "how long rescheduling pauses after a mass loss before it resumes node by node"
            }
            Self::LostRunTimeout => {
                "how long a run on a lost node counts as in progress and blocks later runs"
            }
            Self::MaintenanceTimeout => {
                "how long a drained node and the jobs that wait for it raise no alerts"
            }
            Self::DeadServerTimeout => {
                "time after which an unreachable server is removed, if all other servers are up and at least three are voters"
            }
            Self::PublicUrl => "address at which browsers reach the web UI; notifications link to it",
            Self::ServiceRange => "network from which service names get their virtual addresses",
        }
    }

    /// Returns the valid range. [`Settings::with_changes`] also checks the constraints between settings.
    #[must_use]
    pub fn allowed(self) -> SettingRange {
        let [second, minute, day] = [1, 60, 24 * 3600].map(Duration::from_secs);
        match self {
            // At the minimum, 1,000 nodes send 10,000 heartbeats a second.
            Self::Heartbeat => SettingRange::Time(Duration::from_millis(100), minute),
            Self::NodeTimeout => SettingRange::Time(NODE_TIMEOUT_MIN, 10 * minute),
            // The API returns this many events in one list.
            Self::EventsPerSubject => SettingRange::Count(1, 1_000),
            // The API shows this many allocations in a job's status.
            Self::AllocHistoryLimit => SettingRange::Count(1, 5_000),
            Self::AllocGcThreshold => SettingRange::Time(minute, 30 * day),
            Self::JobHistoryLimit => SettingRange::Count(1, 100),
            Self::Placement => SettingRange::Strategy,
            Self::Preemption => SettingRange::Switch,
            Self::MassLossThreshold => SettingRange::Count(1, 100),
            Self::ReschedulePause => SettingRange::Time(second, day),
            Self::LostRunTimeout => SettingRange::Time(second, 30 * day),
            Self::MaintenanceTimeout => SettingRange::Time(second, 365 * day),
            // The minimum outlasts a reboot.
            Self::DeadServerTimeout => SettingRange::Time(minute, 365 * day),
            Self::PublicUrl => SettingRange::Url,
            Self::ServiceRange => SettingRange::Network,
        }
    }

    /// Describes the valid values for users.
    #[must_use]
    pub fn rule(self) -> String {
        match self {
            Self::NodeTimeout => {
                format!("{}, and at least {HEARTBEATS_PER_TIMEOUT} heartbeats", self.allowed())
            }
            _ => self.allowed().to_string(),
        }
    }

    #[must_use]
    pub fn get(self, settings: &Settings) -> SettingValue {
        match self {
            Self::Heartbeat => SettingValue::Time(settings.heartbeat),
            Self::NodeTimeout => SettingValue::Time(settings.node_timeout),
            Self::EventsPerSubject => SettingValue::Count(settings.events_per_subject as u64),
            Self::AllocHistoryLimit => SettingValue::Count(settings.alloc_history_limit as u64),
            Self::AllocGcThreshold => SettingValue::Time(settings.alloc_gc_threshold),
            Self::JobHistoryLimit => SettingValue::Count(settings.job_history_limit as u64),
            Self::Placement => SettingValue::Strategy(settings.placement),
            Self::Preemption => SettingValue::Switch(settings.preemption),
            Self::MassLossThreshold => SettingValue::Count(settings.mass_loss_threshold as u64),
            Self::ReschedulePause => SettingValue::Time(settings.reschedule_pause),
            Self::LostRunTimeout => SettingValue::Time(settings.lost_run_timeout),
            Self::MaintenanceTimeout => SettingValue::Time(settings.maintenance_timeout),
            Self::DeadServerTimeout => SettingValue::Time(settings.dead_server_timeout),
            Self::PublicUrl => SettingValue::Url(settings.public_url.clone()),
            Self::ServiceRange => SettingValue::Network(settings.service_range),
        }
    }

    /// Returns `settings` with this setting changed, or a rejection if the value is out of range.
    fn put(self, mut settings: Settings, value: &SettingValue) -> Result<Settings, Rejection> {
        use SettingValue::{Count, Time};
        let reject =
            || Rejection::invalid(format!("{} cannot be {value}: expected {}", self.name(), self.rule()));
        if !self.allowed().contains(value) {
            return Err(reject());
        }
        match (self, value.clone()) {
            (Self::Heartbeat, Time(time)) => settings.heartbeat = time,
            (Self::NodeTimeout, Time(time)) => settings.node_timeout = time,
            (Self::EventsPerSubject, Count(count)) => settings.events_per_subject = count as usize,
            (Self::AllocHistoryLimit, Count(count)) => settings.alloc_history_limit = count as usize,
            (Self::AllocGcThreshold, Time(time)) => settings.alloc_gc_threshold = time,
            (Self::JobHistoryLimit, Count(count)) => settings.job_history_limit = count as usize,
            (Self::Placement, SettingValue::Strategy(strategy)) => settings.placement = strategy,
            (Self::Preemption, SettingValue::Switch(is_on)) => settings.preemption = is_on,
            (Self::MassLossThreshold, Count(count)) => settings.mass_loss_threshold = count as usize,
            (Self::ReschedulePause, Time(time)) => settings.reschedule_pause = time,
            (Self::LostRunTimeout, Time(time)) => settings.lost_run_timeout = time,
            (Self::MaintenanceTimeout, Time(time)) => settings.maintenance_timeout = time,
            (Self::DeadServerTimeout, Time(time)) => settings.dead_server_timeout = time,
            (Self::PublicUrl, SettingValue::Url(url)) => settings.public_url = url,
            (Self::ServiceRange, SettingValue::Network(range)) => settings.service_range = range,
            _ => return Err(reject()),
        }
        Ok(settings)
    }
}

impl Settings {
    /// Returns the host of `public_url`, without a port or the brackets of an IPv6 address.
    #[must_use]
    pub fn public_host(&self) -> Option<&str> {
        let (_, authority) = self.public_url.split_once("://")?;
        match authority.strip_prefix('[') {
            Some(ipv6) => ipv6.split(']').next(),
            None => authority.split(':').next(),
        }
    }

    /// Returns a copy with `changes` applied. If a setting is listed twice, the last value wins.
    ///
    /// # Errors
    /// Returns an `Invalid` rejection if a value is out of range, or if the change leaves fewer than three
    /// heartbeats per `node_timeout`. An existing violation does not block changes to other settings.
    pub fn with_changes(&self, changes: &[SettingChange]) -> Result<Self, Rejection> {
        let put = |settings, change: &SettingChange| change.setting.put(settings, &change.value);
        let after = changes.iter().try_fold(self.clone(), put)?;
        let touched = (after.heartbeat, after.node_timeout) != (self.heartbeat, self.node_timeout);
        if touched && after.heartbeat * HEARTBEATS_PER_TIMEOUT > after.node_timeout {
            return Err(after.heartbeat_conflict(after.heartbeat != self.heartbeat));
        }
        Ok(after)
    }

    /// Builds the rejection for a lease that is too short for the heartbeat. The hint keeps the requested
    /// value and adjusts the other one.
    fn heartbeat_conflict(&self, heartbeat_changed: bool) -> Rejection {
        let (beat, timeout) = (self.heartbeat, self.node_timeout);
        let fits = Duration::from_millis(timeout.as_millis() as u64 / u64::from(HEARTBEATS_PER_TIMEOUT));
        let (suggested_beat, suggested_timeout) = if heartbeat_changed {
            (beat, (beat * HEARTBEATS_PER_TIMEOUT).max(NODE_TIMEOUT_MIN))
        } else {
            (fits, timeout)
        };
        let message = format!(
            "node_timeout ({}) is too short for heartbeat ({}): it must cover at least {HEARTBEATS_PER_TIMEOUT} heartbeats",
            show_duration(timeout),
            show_duration(beat)
        );
        let (beat, timeout) = (show_duration(suggested_beat), show_duration(suggested_timeout));
        Rejection::invalid(message)
            .hint(format!("set both, for example: heartbeat={beat} node_timeout={timeout}"))
    }
}

#[cfg(test)]
mod tests;
