//! Who is told what.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::model::{Alert, AlertKind, JobAlerts, Severity};

use super::entries::{Entries, texts};
use super::{Alerting, Names, REMIND};
use crate::yaml::{Node, Reader, Value};

/// Every alert is matched against every rule.
const ALERT_RULES: usize = 200;

/// Work that has no place is told of after this time: a node that starts again is back by then.
const UNPLACEABLE_FOR: Duration = Duration::from_secs(60);
/// People are not reminded more often.
const REMIND_LEAST: Duration = Duration::from_secs(60);

/// One rule. Every rule that fits an alert holds for it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    /// Of what; none: of everything that lasts.
    pub on: BTreeSet<AlertKind>,
    /// Only of jobs of this namespace.
    pub namespace: Option<String>,
    /// Only of this job.
    pub job: Option<String>,
    /// Only of this node, and of jobs that fail on it.
    pub node: Option<String>,
    /// By which channels; none: by all.
    pub channels: BTreeSet<String>,
    /// How much it matters; none: as much as usual.
    pub severity: Option<Severity>,
    /// Only when it has lasted so long; none: as usual.
    pub wait: Option<Duration>,
    /// When to tell again; the last one goes on for ever. Empty: as usual.
    pub remind: Vec<Duration>,
}

/// What the rules say of an alert.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selected {
    /// By which channels it is told.
    pub channels: BTreeSet<String>,
    /// How much it matters.
    pub severity: Severity,
    /// After how long.
    pub wait: Duration,
    /// When again.
    pub remind: Vec<Duration>,
}

impl Rule {
    fn fits(&self, alert: &Alert) -> bool {
        let is = |wanted: &Option<String>, there: &Option<String>| wanted.is_none() || wanted == there;
        let kind = if self.on.is_empty() { !alert.kind.is_moment() } else { self.on.contains(&alert.kind) };
        kind && is(&self.namespace, &alert.namespace)
            && is(&self.job, &alert.job)
            && is(&self.node, &alert.node)
    }
}

impl Alerting {
    /// Returns who is told of an alert, and how; none: nobody. Of several rules that fit, all channels are told, by the highest severity and the shortest times.
    #[must_use]
    pub fn select(&self, alert: &Alert) -> Option<Selected> {
        let everything = [Rule::default()];
        let rules = if self.rules.is_empty() { &everything[..] } else { &self.rules };
        let fitting: Vec<&Rule> = rules.iter().filter(|rule| rule.fits(alert)).collect();
        let all = || self.channels.keys().cloned().collect::<BTreeSet<_>>();
        let of = |rule: &&Rule| if rule.channels.is_empty() { all() } else { rule.channels.clone() };
        let usual = if alert.kind == AlertKind::Unplaceable { UNPLACEABLE_FOR } else { Duration::ZERO };
        let remind = fitting.iter().map(|rule| &rule.remind).filter(|remind| !remind.is_empty()).min();
        let severity = fitting.iter().filter_map(|rule| rule.severity).max();
        let channels: BTreeSet<String> = fitting.iter().flat_map(of).collect();
        (!channels.is_empty()).then(|| Selected {
            channels,
            severity: severity.unwrap_or(alert.kind.severity()),
            wait: fitting.iter().map(|rule| rule.wait.unwrap_or(usual)).min().unwrap_or(usual),
            remind: remind.cloned().unwrap_or_else(|| REMIND.to_vec()),
        })
    }

    /// The same for what is wrong with a job that says itself who is told. Channels that are not there are no channels: where none of them is, the rules hold.
    #[must_use]
    pub fn select_for(&self, alert: &Alert, own: &JobAlerts) -> Option<Selected> {
        if own.mute || (!own.on.is_empty() && !own.on.contains(&alert.kind)) {
            return None;
        }
        let there: BTreeSet<String> =
            own.channels.iter().filter(|name| self.channels.contains_key(*name)).cloned().collect();
        if there.is_empty() {
            return self.select(alert);
        }
        let unruled =
            || Self { rules: Vec::new(), channels: self.channels.clone(), ..Self::default() }.select(alert);
        self.select(alert).or_else(unruled).map(|selected| Selected { channels: there, ..selected })
    }

    /// Returns whether some rule wants to know of moments.
    #[must_use]
    pub fn wants_moments(&self) -> bool {
        self.rules.iter().any(|rule| rule.on.iter().any(|kind| kind.is_moment()))
    }
}

pub(super) fn rules(reader: &mut Reader<'_>, node: &Node, names: &Names<'_>) -> Vec<Rule> {
    let Value::List(items) = &node.value else {
        return reader
            .expected(node, "rules", "a list of rules", "write `- {on: [node_lost]}`")
            .unwrap_or_default();
    };
    if items.len() > ALERT_RULES {
        reader.fault(node.at, format!("{} rules, at most {ALERT_RULES}", items.len()), "");
        return Vec::new();
    }
    items.iter().map(|item| rule(reader, item, names)).collect()
}

fn rule(reader: &mut Reader<'_>, node: &Node, names: &Names<'_>) -> Rule {
    const KEYS: &[&str] = &["on", "namespace", "job", "node", "channels", "severity", "for", "remind"];
    const SEVERITIES: [(&str, Severity); 3] =
        [("info", Severity::Info), ("warning", Severity::Warning), ("critical", Severity::Critical)];
    let table = Entries::read(reader, node, KEYS, "a rule");
    let on = table.get("on").map(|node| texts(reader, node, "on")).unwrap_or_default();
    let mut text = |key: &str| table.get(key).and_then(|node| reader.text(node, key)).map(str::to_owned);
    let (namespace, job, machine) = (text("namespace"), text("job"), text("node"));
    let remind = table.get("remind").map(|node| texts(reader, node, "remind")).unwrap_or_default();
    Rule {
        on: on.into_iter().filter_map(|kind| reader.word(kind, "on", AlertKind::WORDS)).collect(),
        namespace,
        job,
        node: machine,
        channels: table.get("channels").map(|node| names.read(reader, node, "channels")).unwrap_or_default(),
        severity: table.get("severity").and_then(|node| reader.word(node, "severity", &SEVERITIES)),
        wait: table.get("for").and_then(|node| reader.duration(node, "for", Duration::ZERO)),
        remind: remind.into_iter().filter_map(|time| reader.duration(time, "remind", REMIND_LEAST)).collect(),
    }
}
