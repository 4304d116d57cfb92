//! Alert conditions: evaluates jobs, nodes, external services and channels against the state.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::ids::{AllocId, JobKey};
use proto::model::{
    ALERT_TAIL_BYTES, Alert, AlertKind, DEFAULT_NAMESPACE, Event, EventKind, Health, JobAlerts, Liveness,
    MonitoredKind, MonitoredState, Severity,
};
use proto::names::alloc_name;
use proto::time::Timestamp;

use crate::format::{approx_duration, node_name, one_line};
use crate::health::{RescheduleInfo, exit_series, group_counts, job_health};
use crate::state::{Alloc, JobRecord, NodeRecord, State};

/// Number of consecutive exits that counts as a crash loop.
const CRASH_LOOP_EXITS: usize = 3;
/// How long a node-lost alert waits for the node's allocations to be replaced and become healthy.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(10);
/// A job failure this close in time to the loss of one of its nodes is attributed to that loss.
const NODE_LOSS_WINDOW: Duration = Duration::from_secs(30);
/// The alert subject used when many nodes are lost at once.
const MASS_LOSS_SUBJECT: &str = "cluster nodes";
/// Maximum number of groups or nodes listed in the details of an alert.
const MAX_LISTED: usize = 10;

/// A problem that may cause a notification.
#[derive(Clone, Debug, PartialEq)]
pub struct Condition {
    /// The alert to send, without its id and delivery state.
    pub alert: Alert,
    /// The job's own alert settings.
    pub job_alerts: JobAlerts,
    /// The subject that caused this problem, such as a lost node. Receivers of that alert do not receive this one.
    pub caused_by: Option<String>,
    /// The failure is final, so reminders stop after a day.
    pub is_final: bool,
    /// Delays the first notification until this time, when more will be known.
    pub not_before: Option<Timestamp>,
}

impl From<Alert> for Condition {
    fn from(alert: Alert) -> Self {
        Self { alert, job_alerts: JobAlerts::default(), caused_by: None, is_final: false, not_before: None }
    }
}

/// The status of an alert subject, such as a job or a node.
#[derive(Clone, Debug, PartialEq)]
pub enum SubjectStatus {
    /// The subject has a problem.
    Firing(Box<Condition>),
    /// The subject is starting, or is on a lost node.
    Unknown,
    /// The subject has no problem. Holds `stopped`, `complete` or `purged` if that is final, and an empty
    /// string if the subject is healthy.
    Resolved(&'static str),
}

/// Creates an alert with no id and no notifications sent.
#[must_use]
pub fn new_alert(kind: AlertKind, subject: String, since: Timestamp, summary: String) -> Alert {
    Alert {
        id: 0,
        subject,
        kind,
        severity: Severity::Info,
        namespace: None,
        job: None,
        alloc: None,
        task: None,
        node: None,
        since,
        summary,
        details: Vec::new(),
        reason: String::new(),
        tail: String::new(),
        next: String::new(),
        notification_count: 0,
        first_notified_at: None,
        last_notified_at: None,
        channels: Default::default(),
        escalated: false,
        acknowledged: None,
        ended: None,
    }
}

/// Returns the subject of a job's alerts.
#[must_use]
pub fn subject_of_job(key: &JobKey) -> String {
    format!("job {}/{}", key.namespace, key.name)
}

/// Returns the alert status of a job, based on its health and its latest failure.
#[must_use]
pub fn evaluate_job(state: &State, record: &JobRecord, now: Timestamp) -> SubjectStatus {
    let health = job_health(state, record, &group_counts(state, record), now);
    match health.health {
        Health::Failing | Health::Waiting => {}
        Health::Pending => return SubjectStatus::Unknown,
        Health::Healthy => return SubjectStatus::Resolved(""),
        Health::Complete => return SubjectStatus::Resolved("complete"),
        Health::Stopped => return SubjectStatus::Resolved("stopped"),
    }
    let since = health.down_since.unwrap_or(now).min(now);
    let last = last_failure(record).filter(|_| health.health == Health::Failing);
    let kind = match health.health {
        Health::Waiting => AlertKind::Unplaceable,
        _ => failure_kind(state, record, last),
    };
    let caused_by = causing_node_loss(state, record, kind, since, now);
    let key = &record.key;
    // The summary of a failing job starts with the name of an allocation, which includes the job's name.
    let summary = match health.health {
        Health::Waiting => format!("{key}: {}", health.summary),
        _ if key.namespace == DEFAULT_NAMESPACE => health.summary,
        _ => format!("{}/{}", key.namespace, health.summary),
    };
    let mut alert = new_alert(kind, subject_of_job(key), since, summary);
    (alert.namespace, alert.job) = (Some(key.namespace.clone()), Some(key.name.clone()));
    alert.next = format!("minijob why {key}");
    if let Some(event) = last {
        let subject = &event.subject;
        alert.alloc = match (&subject.group, subject.index) {
            (Some(group), Some(index)) => Some(alloc_name(&key.name, group, index)),
            _ => None,
        };
        alert.task.clone_from(&subject.task);
        alert.node = subject.node.map(|node| node_name(state, node).into_owned());
        alert.reason.clone_from(&event.reason);
        alert.tail = truncate_tail(&event.tail).to_owned();
    }
    let job_alerts = record.current().job.alerts.clone();
    let is_final = kind == AlertKind::RetriesExhausted && record.current().job.is_batch();
    SubjectStatus::Firing(Box::new(Condition { job_alerts, caused_by, is_final, ..alert.into() }))
}

/// Returns the event that best explains why a job is failing: the latest unrequested task exit or failed
/// health check.
fn last_failure(record: &JobRecord) -> Option<&Event> {
    let is_failure = |event: &&Event| match event.kind {
        EventKind::TaskExited => event.reason != "stopped",
        EventKind::TaskUnhealthy => true,
        _ => false,
    };
    record.events.iter().rev().map(|event| &**event).find(is_failure)
}

fn failure_kind(state: &State, record: &JobRecord, last: Option<&Event>) -> AlertKind {
    let retries_exhausted = |name: &String, group: &crate::state::GroupState| {
        let is_empty = |index: u32| record.occupant_of(name, index).is_none();
        let reschedule = RescheduleInfo::new(state, record, name);
        let is_last = |index, slot| reschedule.as_ref().is_some_and(|info| info.next(index, slot).is_final());
        group.failed.iter().any(|(index, slot)| is_empty(*index) && is_last(*index, slot))
    };
    if record.groups.iter().any(|(name, group)| retries_exhausted(name, group)) {
        return AlertKind::RetriesExhausted;
    }
    let Some(last) = last else { return AlertKind::CheckFailing };
    if last.kind == EventKind::TaskUnhealthy {
        return AlertKind::CheckFailing;
    }
    let (group, index) = (last.subject.group.as_deref().unwrap_or_default(), last.subject.index.unwrap_or(0));
    let series = exit_series(record, group, index, last.subject.task.as_deref());
    match series {
        Some(series) if series.exits.len() >= CRASH_LOOP_EXITS => AlertKind::CrashLoop,
        _ if last.reason == "oom" => AlertKind::OutOfMemory,
        _ => AlertKind::TaskFailed,
    }
}

/// Returns the subject of the node loss that caused a job's problem, if any. A loss counts as the cause if it
/// is recent, or if a lost allocation cannot be placed.
fn causing_node_loss(
    state: &State,
    record: &JobRecord,
    kind: AlertKind,
    since: Timestamp,
    now: Timestamp,
) -> Option<String> {
    let is_cause = |node: &NodeRecord, is_empty: bool| {
        let is_recent =
            now.since(node.since) < NODE_LOSS_WINDOW && since.plus(NODE_LOSS_WINDOW) >= node.since;
        node.liveness == Liveness::Down && (is_recent || (kind == AlertKind::Unplaceable && is_empty))
    };
    record.lost.iter().find_map(|(group, index, id)| {
        let node = state.nodes.get(&state.allocs.get(*id)?.node)?;
        let is_empty = record.occupant_of(group, *index).is_none();
        is_cause(node, is_empty).then(|| match is_in_mass_loss(state, node) {
            true => MASS_LOSS_SUBJECT.to_owned(),
            false => format!("node {}", node.identity.name),
        })
    })
}

/// Returns whether a node is part of a mass loss, which is reported in a single alert.
fn is_in_mass_loss(state: &State, node: &NodeRecord) -> bool {
    state.reschedule_pause.as_ref().is_some_and(|pause| pause.nodes.contains(&node.identity.id))
}

/// Returns the condition for a lost node, including the progress of replacing its allocations. Returns `None`
/// if the node is up, is part of a mass loss, or has been replaced.
#[must_use]
pub fn node_lost(state: &State, node: &NodeRecord, now: Timestamp) -> Option<Condition> {
    let name = &node.identity.name;
    // A reinstalled host registers as a new node with the same name.
    let is_replaced = || state.nodes.named(name).any(|other| other.registered_at > node.registered_at);
    if node.liveness == Liveness::Up || is_in_mass_loss(state, node) || is_replaced() {
        return None;
    }
    let lost: Vec<&Alloc> =
        node.allocs.iter().filter_map(|id| state.allocs.get(*id)).filter(|alloc| alloc.lost).collect();
    let is_desired = |alloc: &&&Alloc| state.jobs.get(&alloc.job).is_some_and(|record| !record.stopped);
    let lost: Vec<&&Alloc> = lost.iter().filter(is_desired).collect();
    let (mut down, mut waiting) = (Vec::new(), BTreeSet::new());
    let mut moved = 0;
    for alloc in &lost {
        match replacement_status(state, alloc) {
            Replacement::Healthy => moved += 1,
            Replacement::Pending(message) if waiting.insert((&alloc.job, alloc.group.clone())) => {
                down.push(format!("still down: {}: {message}", alloc.name()));
            }
            Replacement::Pending(_) => {}
        }
    }
    let not_before = (moved < lost.len()).then(|| node.since.plus(REPLACEMENT_TIMEOUT));
    let after = approx_duration(now.since(node.since).min(REPLACEMENT_TIMEOUT));
    let outcome = match (moved, lost.len()) {
        (_, 0) => "it had no allocations".to_owned(),
        (moved, all) if moved == all => {
            format!("its allocations ({all}) were rescheduled and are healthy after {after}")
        }
        (moved, all) => {
            format!("{moved} of {all} allocations were rescheduled and are healthy after {after}")
        }
    };
    let summary = format!("node {name} is lost: {outcome}");
    let mut alert = new_alert(AlertKind::NodeLost, format!("node {name}"), node.since, summary);
    alert.node = Some(name.clone());
    alert.next = format!("minijob node status {name}");
    let more = down.len().saturating_sub(MAX_LISTED);
    down.truncate(MAX_LISTED);
    down.extend((more > 0).then(|| format!("and {more} more groups")));
    alert.details = down;
    Some(Condition { not_before, ..alert.into() })
}

enum Replacement {
    Healthy,
    Pending(String),
}

fn replacement_status(state: &State, lost: &Alloc) -> Replacement {
    let Some(record) = state.jobs.get(&lost.job) else { return Replacement::Healthy };
    let replacement =
        record.occupant_of(&lost.group, lost.index).and_then(|id: AllocId| state.allocs.get(id));
    match replacement {
        Some(alloc) if alloc.healthy => Replacement::Healthy,
        Some(alloc) => Replacement::Pending(format!("starting on {}", node_name(state, alloc.node))),
        None => {
            let group = record.group(&lost.group);
            // A batch job may have completed in the meantime.
            if group.is_some_and(|group| group.done.contains(&lost.index)) {
                return Replacement::Healthy;
            }
            let wait = group.and_then(|group| group.wait.as_ref());
            Replacement::Pending(
                wait.map_or_else(|| "not placed yet".to_owned(), |wait| one_line(&wait.message)),
            )
        }
    }
}

/// Returns the mass-loss condition while rescheduling is paused.
fn mass_loss(state: &State, now: Timestamp) -> Option<Condition> {
    let pause = state.reschedule_pause.as_ref()?;
    let mut names: Vec<String> =
        pause.nodes.iter().map(|node| node_name(state, *node).into_owned()).collect();
    names.sort_unstable();
    let summary = crate::controllers::mass_loss::pause_warning(pause, state.settings.reschedule_pause, now);
    let mut alert = new_alert(AlertKind::MassLoss, MASS_LOSS_SUBJECT.to_owned(), pause.since, summary);
    let more = names.len().saturating_sub(MAX_LISTED);
    names.truncate(MAX_LISTED);
    let more = if more == 0 { String::new() } else { format!(" and {more} more") };
    alert.details = vec![format!("lost: {}{more}", names.join(", "))];
    alert.next = "minijob node list".to_owned();
    Some(alert.into())
}

/// An alert subject and its status.
pub type Finding = (String, SubjectStatus);

impl From<Condition> for Finding {
    fn from(condition: Condition) -> Self {
        (condition.alert.subject.clone(), SubjectStatus::Firing(Box::new(condition)))
    }
}

/// Returns a finding for each monitored resource of a node that is down. The status is unknown while the node
/// is lost.
fn external_services_down(node: &NodeRecord) -> impl Iterator<Item = Finding> + '_ {
    let name = &node.identity.name;
    let down = node.monitored.iter().filter(|resource| resource.state == MonitoredState::Down);
    down.map(move |resource| {
        let subject = format!("{} {}@{name}", resource.kind.as_str(), resource.name);
        if node.liveness != Liveness::Up {
            return (subject, SubjectStatus::Unknown);
        }
        let kind = match resource.kind {
            MonitoredKind::Container | MonitoredKind::Unit => AlertKind::ExternalServiceDown,
            MonitoredKind::Disk => AlertKind::DiskPressure,
            MonitoredKind::Certificate => AlertKind::CertificateExpiring,
        };
        let mut alert = new_alert(kind, subject, resource.since, resource.down_message(name));
        alert.node = Some(name.clone());
        alert.next = format!("minijob status {}", resource.name);
        Condition::from(alert).into()
    })
}

/// Returns the problems of nodes, external services, alert channels and deployments.
#[must_use]
pub fn evaluate_cluster(state: &State, now: Timestamp) -> Vec<Finding> {
    let nodes = || state.nodes.iter().map(|(_, node)| node);
    let lost = nodes().filter_map(|node| node_lost(state, node, now));
    let channels = state.alerts.channels.iter().filter_map(|(name, outbox)| {
        let (since, message) = outbox.failing.as_ref()?;
        let summary = format!("cannot deliver to channel {name}: {message}");
        let mut alert = new_alert(AlertKind::ChannelDown, format!("channel {name}"), *since, summary);
        alert.next = format!("minijob alert test {name}");
        Some(alert.into())
    });
    let rollouts = state.jobs.iter().flat_map(|(_, record)| super::rollouts::conditions(state, record, now));
    let troubles = lost.chain(mass_loss(state, now)).chain(channels).chain(rollouts);
    troubles.map(Finding::from).chain(nodes().flat_map(|node| external_services_down(node))).collect()
}

/// Returns at most the last `ALERT_TAIL_BYTES` of task output, starting at a line boundary if possible.
pub(super) fn truncate_tail(tail: &str) -> &str {
    let tail = tail.trim_end();
    let mut from = tail.len().saturating_sub(ALERT_TAIL_BYTES);
    while !tail.is_char_boundary(from) {
        from += 1;
    }
    let cut = &tail[from..];
    if from == 0 { cut } else { cut.split_once('\n').map_or(cut, |(_, rest)| rest) }
}

#[cfg(test)]
mod tests {
    use proto::model::MonitoredResource;

    use super::*;
    use crate::state::Kind;
    use crate::testing::World;

    #[test]
    fn truncated_tail_starts_at_a_line_boundary() {
        let long = format!("{}\nlast é\n", "x".repeat(ALERT_TAIL_BYTES));
        assert_eq!(truncate_tail(&long), "last é");
        assert_eq!(truncate_tail("one\ntwo\n"), "one\ntwo");
        assert!(truncate_tail(&"é".repeat(ALERT_TAIL_BYTES)).len() <= ALERT_TAIL_BYTES);
    }

    #[test]
    fn condition_on_a_lost_node_is_unknown() {
        let mut world = World::new(1);
        let node = world.node(0);
        let generation = world.state.nodes.get(&node).expect("the node exists").generation;
        let disk = MonitoredResource {
            kind: MonitoredKind::Disk,
            name: "/".to_owned(),
            state: MonitoredState::Down,
            message: "it is full".to_owned(),
            since: world.state.now,
        };
        world.apply(Kind::PutMonitored { node, generation, resources: vec![disk] });
        let of_disk = |world: &World| {
            let found = evaluate_cluster(&world.state, world.state.now);
            found
                .into_iter()
                .find(|(subject, _)| subject.starts_with("disk /@"))
                .expect("a finding for the disk")
                .1
        };
        assert!(matches!(of_disk(&world), SubjectStatus::Firing(_)));
        world.lose(node);
        assert_eq!(of_disk(&world), SubjectStatus::Unknown);
    }
}
