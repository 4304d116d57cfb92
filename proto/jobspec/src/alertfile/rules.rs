//! Routing rules: which alerts go to which channels.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::model::{Alert, AlertKind, JobAlerts, Severity};

use super::{Alerting, DEFAULT_REMINDERS, channel_names};
use crate::yaml::{Entries, Node, Reader, Value};

/// Maximum number of rules. Every alert is matched against every rule.
const MAX_RULES: usize = 200;

/// Default delay before notifying about unplaceable allocations. A restarting node is back within this time.
const UNPLACEABLE_DELAY: Duration = Duration::from_secs(60);
const MIN_REMINDER_INTERVAL: Duration = Duration::from_secs(60);

/// A routing rule. All rules that match an alert apply to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    /// The alert kinds to match. If empty, matches all kinds except start and stop notifications.
    pub on: BTreeSet<AlertKind>,
    /// Matches only alerts of jobs in this namespace.
    pub namespace: Option<String>,
    /// Matches only alerts of this job.
    pub job: Option<String>,
    /// Matches only alerts about a task with this name.
    pub task: Option<String>,
    /// Matches only alerts of this node and of jobs that fail on it.
    pub node: Option<String>,
    /// The channels to notify. If empty, all channels.
    pub channels: BTreeSet<String>,
    /// Overrides the default severity of the alert kind.
    pub severity: Option<Severity>,
    /// How long the alert must be firing before the first notification. Overrides the default of the alert
    /// kind.
    pub wait: Option<Duration>,
    /// Reminder intervals. The last interval repeats indefinitely. If empty, the defaults apply.
    pub remind: Vec<Duration>,
}

/// The combined effect of the rules that match an alert.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Routing {
    pub channels: BTreeSet<String>,
    pub severity: Severity,
    /// Delay before the first notification.
    pub wait: Duration,
    /// Reminder intervals. The last interval repeats indefinitely.
    pub remind: Vec<Duration>,
}

impl Rule {
    fn matches(&self, alert: &Alert) -> bool {
        let field_matches =
            |filter: &Option<String>, actual: &Option<String>| filter.is_none() || filter == actual;
        let kind = if self.on.is_empty() { !alert.kind.is_one_shot() } else { self.on.contains(&alert.kind) };
        kind && field_matches(&self.namespace, &alert.namespace)
            && field_matches(&self.job, &alert.job)
            && field_matches(&self.task, &alert.task)
            && field_matches(&self.node, &alert.node)
    }
}

impl Alerting {
    /// Returns the routing of an alert, or `None` if it goes to no channel. If several rules match, the
    /// result has all their channels, the highest severity and the shortest delays.
    #[must_use]
    pub fn select(&self, alert: &Alert) -> Option<Routing> {
        let catch_all = [Rule::default()];
        let rules = if self.rules.is_empty() { &catch_all[..] } else { &self.rules };
        let matching: Vec<&Rule> = rules.iter().filter(|rule| rule.matches(alert)).collect();
        let all = || self.channels.keys().cloned().collect::<BTreeSet<_>>();
        let channels_of = |rule: &&Rule| if rule.channels.is_empty() { all() } else { rule.channels.clone() };
        let default_wait =
            if alert.kind == AlertKind::Unplaceable { UNPLACEABLE_DELAY } else { Duration::ZERO };
        let remind = matching.iter().map(|rule| &rule.remind).filter(|remind| !remind.is_empty()).min();
        let severity = matching.iter().filter_map(|rule| rule.severity).max();
        let channels: BTreeSet<String> = matching.iter().flat_map(channels_of).collect();
        (!channels.is_empty()).then(|| Routing {
            channels,
            severity: severity.unwrap_or(alert.kind.severity()),
            wait: matching.iter().map(|rule| rule.wait.unwrap_or(default_wait)).min().unwrap_or(default_wait),
            remind: remind.cloned().unwrap_or_else(|| DEFAULT_REMINDERS.to_vec()),
        })
    }

    /// Returns the routing of an alert whose job has its own `alerts` settings. Undefined channel names are
    /// ignored. If the job names no defined channel, the rules choose the channels.
    #[must_use]
    pub fn select_for(&self, alert: &Alert, job_alerts: &JobAlerts) -> Option<Routing> {
        if job_alerts.mute || (!job_alerts.on.is_empty() && !job_alerts.on.contains(&alert.kind)) {
            return None;
        }
        let defined: BTreeSet<String> =
            job_alerts.channels.iter().filter(|name| self.channels.contains_key(*name)).cloned().collect();
        if defined.is_empty() {
            return self.select(alert);
        }
        let default_routing =
            || Self { rules: Vec::new(), channels: self.channels.clone(), ..Self::default() }.select(alert);
        self.select(alert).or_else(default_routing).map(|selected| Routing { channels: defined, ..selected })
    }

    /// Returns whether any rule subscribes to one-off notifications, such as task starts and stops.
    #[must_use]
    pub fn wants_one_off_alerts(&self) -> bool {
        self.rules.iter().any(|rule| rule.on.iter().any(|kind| kind.is_one_shot()))
    }
}

pub(super) fn rules(reader: &mut Reader<'_>, node: &Node, names: &BTreeSet<&str>) -> Vec<Rule> {
    let Value::List(items) = &node.value else {
        reader.expected::<()>(node, "rules", "a list of rules", "write `- {on: [node_lost]}`");
        return Vec::new();
    };
    if !reader.check_count(node.at, "rules", items.len(), MAX_RULES, "") {
        return Vec::new();
    }
    items.iter().map(|item| rule(reader, item, names)).collect()
}

fn rule(reader: &mut Reader<'_>, node: &Node, names: &BTreeSet<&str>) -> Rule {
    const KEYS: &[&str] =
        &["on", "namespace", "job", "task", "node", "channels", "severity", "for", "remind"];
    let table = Entries::read(reader, node, "a rule", KEYS);
    let on = table.items(reader, "on");
    let mut text = |key: &str| table.get(key).and_then(|node| reader.text(node, key)).map(str::to_owned);
    let (namespace, job, task, node_name) = (text("namespace"), text("job"), text("task"), text("node"));
    let remind = table.items(reader, "remind").into_iter();
    let channels = table.get("channels");
    Rule {
        on: on.into_iter().filter_map(|kind| reader.keyword(kind, "on", AlertKind::WORDS)).collect(),
        namespace,
        job,
        task,
        node: node_name,
        channels: channels.map(|node| channel_names(reader, node, "channels", names)).unwrap_or_default(),
        severity: table.get("severity").and_then(|node| reader.keyword(node, "severity", &Severity::WORDS)),
        wait: table.duration(reader, "for", Duration::ZERO),
        remind: remind.filter_map(|time| reader.duration(time, "remind", MIN_REMINDER_INTERVAL)).collect(),
    }
}
