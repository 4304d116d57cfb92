//! Alert conditions: evaluates jobs, nodes, external services and channels against the state.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::ids::{AllocId, JobKey};
use proto::model::{
    ALERT_TAIL_BYTES, Alert, AlertKind, Event, EventKind, Health, JobAlerts, Liveness, NeighbourKind,
    NeighbourState, Severity,
};
use proto::time::Timestamp;

use crate::format::{node_name, one_line, rough};
use crate::health::{RescheduleInfo, exit_series, group_counts, job_health};
use crate::state::{Alloc, JobRecord, NodeRecord, State};

/// So many ends in a row are a crash loop.
const LOOPS: usize = 3;
/// What a node ran is placed and healthy by then, or people are told that it is not.
const REPLACED_WITHIN: Duration = Duration::from_secs(10);
/// What begins to fail so soon after the loss of a node on which it ran is that node's: it has just moved.
const SHAKEN: Duration = Duration::from_secs(30);
/// The subject of many nodes that are lost together.
const LOST_TOGETHER: &str = "cluster nodes";
/// Jobs that the alert of a node names.
const JOBS_NAMED: usize = 10;

/// A problem that may cause a notification.
#[derive(Clone, Debug, PartialEq)]
pub struct Condition {
    /// The alert to send, without its id and delivery state.
    pub alert: Alert,
    /// The job's own alert settings.
    pub own: JobAlerts,
    /// The subject that caused this problem, such as a lost node. Receivers of that alert do not receive this one.
    pub follows: Option<String>,
    /// The failure is final, so reminders stop after a day.
    pub is_past: bool,
    /// Delays the first notification until this time, when more will be known.
    pub clear_at: Option<Timestamp>,
}

impl From<Alert> for Condition {
    fn from(alert: Alert) -> Self {
        Self { alert, own: JobAlerts::default(), follows: None, is_past: false, clear_at: None }
    }
}

/// How a job is, as far as people may have to be told.
#[derive(Clone, Debug, PartialEq)]
pub enum SubjectStatus {
    /// Something is wrong with it.
    Firing(Box<Condition>),
    /// It is on its way, or shares the trouble of a node that is lost.
    Unknown,
    /// It is well; or it is for sure that nothing of it fails any more, and why: `stopped`, `complete`. Else the text is empty.
    Resolved(&'static str),
}

/// Makes an alert of which nobody was told yet.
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
        told: 0,
        first_told: None,
        last_told: None,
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

/// Looks at a job.
#[must_use]
pub fn evaluate_job(state: &State, record: &JobRecord, now: Timestamp) -> SubjectStatus {
    let verdict = job_health(state, record, &group_counts(state, record), now);
    match verdict.health {
        Health::Failing | Health::Waiting => {}
        Health::Pending => return SubjectStatus::Unknown,
        Health::Healthy => return SubjectStatus::Resolved(""),
        Health::Complete => return SubjectStatus::Resolved("complete"),
        Health::Stopped => return SubjectStatus::Resolved("stopped"),
    }
    let since = verdict.down_since.unwrap_or(now).min(now);
    let last = last_failure(record).filter(|_| verdict.health == Health::Failing);
    let kind = match verdict.health {
        Health::Waiting => AlertKind::Unplaceable,
        _ => kind_of(state, record, last),
    };
    let follows = lost_with(state, record, kind, since, now);
    let key = &record.key;
    let summary = briefly(record, &without_times(&verdict.in_short));
    let mut alert = new_alert(kind, subject_of_job(key), since, summary);
    (alert.namespace, alert.job) = (Some(key.namespace.clone()), Some(key.name.clone()));
    alert.next = format!("minijob why {key}");
    if let Some(event) = last {
        let subject = &event.subject;
        alert.alloc = match (&subject.group, subject.index) {
            (Some(group), Some(index)) => Some(format!("{}.{group}.{index}", key.name)),
            _ => None,
        };
        alert.task.clone_from(&subject.task);
        alert.node = subject.node.map(|node| node_name(state, node).into_owned());
        alert.reason.clone_from(&event.reason);
        alert.tail = end_of(&event.tail).to_owned();
    }
    let own = record.current().job.alerts.clone();
    let is_past = kind == AlertKind::GaveUp && record.current().job.has_an_end();
    SubjectStatus::Firing(Box::new(Condition { own, follows, is_past, ..alert.into() }))
}

/// Returns the event that tells best why a job fails: its latest end that was nobody's wish, or what a check said.
fn last_failure(record: &JobRecord) -> Option<&Event> {
    let tells = |event: &&Event| match event.kind {
        EventKind::TaskEnded => event.reason != "stopped",
        EventKind::TaskUnhealthy => true,
        _ => false,
    };
    record.events.iter().rev().map(|event| &**event).find(tells)
}

fn kind_of(state: &State, record: &JobRecord, last: Option<&Event>) -> AlertKind {
    let gave_up = |name: &String, group: &crate::state::GroupState| {
        let is_empty = |index: u32| record.filler_of(name, index).is_none();
        let prospect = RescheduleInfo::of(state, record, name);
        let is_last = |index, slot| prospect.as_ref().is_some_and(|told| told.next(index, slot).is_last());
        group.failed.iter().any(|(index, slot)| is_empty(*index) && is_last(*index, slot))
    };
    if record.groups.iter().any(|(name, group)| gave_up(name, group)) {
        return AlertKind::GaveUp;
    }
    let Some(last) = last else { return AlertKind::CheckFailing };
    if last.kind == EventKind::TaskUnhealthy {
        return AlertKind::CheckFailing;
    }
    let (group, index) = (last.subject.group.as_deref().unwrap_or_default(), last.subject.index.unwrap_or(0));
    let series = exit_series(record, group, index, last.subject.task.as_deref());
    match series {
        Some(series) if series.ends.len() >= LOOPS => AlertKind::CrashLoop,
        _ if last.reason == "oom" => AlertKind::OutOfMemory,
        _ => AlertKind::TaskFailed,
    }
}

/// Returns the subject of the loss that a job's trouble follows from: nothing has taken the place of what was lost, or what has moved is still shaken.
fn lost_with(
    state: &State,
    record: &JobRecord,
    kind: AlertKind,
    since: Timestamp,
    now: Timestamp,
) -> Option<String> {
    let follows = |node: &NodeRecord, is_empty: bool| {
        let is_shaken = now.since(node.since) < SHAKEN && since.plus(SHAKEN) >= node.since;
        node.liveness == Liveness::Down && (is_shaken || (kind == AlertKind::Unplaceable && is_empty))
    };
    record.lost.iter().find_map(|(group, index, id)| {
        let node = state.nodes.get(&state.allocs.get(*id)?.node)?;
        let is_empty = record.filler_of(group, *index).is_none();
        follows(node, is_empty).then(|| match is_held(state, node) {
            true => LOST_TOGETHER.to_owned(),
            false => format!("node {}", node.identity.name),
        })
    })
}

/// Returns whether a node is one of many that are told together.
fn is_held(state: &State, node: &NodeRecord) -> bool {
    state.brake.as_ref().is_some_and(|brake| brake.nodes.contains(&node.identity.id))
}

/// Says what became of a node that does not answer, and of its work; none: it answers, or is one of many that are told together.
#[must_use]
pub fn node_lost(state: &State, node: &NodeRecord, now: Timestamp) -> Option<Condition> {
    let name = &node.identity.name;
    // A machine that was set up anew is another node of the same name.
    let is_replaced = || state.nodes.named(name).any(|other| other.registered_at > node.registered_at);
    if node.liveness == Liveness::Up || is_held(state, node) || is_replaced() {
        return None;
    }
    let lost: Vec<&Alloc> =
        node.allocs.iter().filter_map(|id| state.allocs.get(*id)).filter(|alloc| alloc.lost).collect();
    let wanted = |alloc: &&&Alloc| state.jobs.get(&alloc.job).is_some_and(|record| !record.stopped);
    let lost: Vec<&&Alloc> = lost.iter().filter(wanted).collect();
    let (mut down, mut waiting) = (Vec::new(), BTreeSet::new());
    let mut moved = 0;
    for alloc in &lost {
        match replaced(state, alloc) {
            Replaced::Healthy => moved += 1,
            Replaced::Not(why) if waiting.insert((&alloc.job, alloc.group.clone())) => {
                down.push(format!("still down: {}: {why}", alloc.name()));
            }
            Replaced::Not(_) => {}
        }
    }
    let clear_at = (moved < lost.len()).then(|| node.since.plus(REPLACED_WITHIN));
    let after = rough(now.since(node.since).min(REPLACED_WITHIN));
    let became = match (moved, lost.len()) {
        (_, 0) => "nothing ran there".to_owned(),
        (moved, all) if moved == all => format!("all it ran ({all}) moved and is healthy after {after}"),
        (moved, all) => format!("{moved} of {all} allocations moved and are healthy after {after}"),
    };
    let summary = format!("node {name} is lost: {became}");
    let mut alert = new_alert(AlertKind::NodeLost, format!("node {name}"), node.since, summary);
    alert.node = Some(name.clone());
    alert.next = format!("minijob node status {name}");
    let more = down.len().saturating_sub(JOBS_NAMED);
    down.truncate(JOBS_NAMED);
    down.extend((more > 0).then(|| format!("and {more} more groups")));
    alert.details = down;
    Some(Condition { clear_at, ..alert.into() })
}

enum Replaced {
    Healthy,
    Not(String),
}

fn replaced(state: &State, lost: &Alloc) -> Replaced {
    let Some(record) = state.jobs.get(&lost.job) else { return Replaced::Healthy };
    let filler = record.filler_of(&lost.group, lost.index).and_then(|id: AllocId| state.allocs.get(id));
    match filler {
        Some(alloc) if alloc.healthy => Replaced::Healthy,
        Some(alloc) => Replaced::Not(format!("it starts on {}", node_name(state, alloc.node))),
        None => {
            let group = record.group(&lost.group);
            // A batch job may have been done meanwhile.
            if group.is_some_and(|group| group.done.contains(&lost.index)) {
                return Replaced::Healthy;
            }
            let wait = group.and_then(|group| group.wait.as_ref());
            Replaced::Not(wait.map_or_else(|| "it has no place yet".to_owned(), |wait| one_line(&wait.why)))
        }
    }
}

/// Says that many nodes are lost together.
fn mass_loss(state: &State, now: Timestamp) -> Option<Condition> {
    let brake = state.brake.as_ref()?;
    let mut names: Vec<String> =
        brake.nodes.iter().map(|node| node_name(state, *node).into_owned()).collect();
    names.sort_unstable();
    let summary = crate::controllers::mass_loss::sentence(brake, state.settings.brake_pause, now);
    let mut alert = new_alert(AlertKind::MassLoss, LOST_TOGETHER.to_owned(), brake.since, summary);
    let more = names.len().saturating_sub(JOBS_NAMED);
    names.truncate(JOBS_NAMED);
    let more = if more == 0 { String::new() } else { format!(" and {more} more") };
    alert.details = vec![format!("lost: {}{more}", names.join(", "))];
    alert.next = "minijob node list".to_owned();
    Some(alert.into())
}

/// What is known of one subject.
pub type Finding = (String, SubjectStatus);

impl From<Condition> for Finding {
    fn from(trouble: Condition) -> Self {
        (trouble.alert.subject.clone(), SubjectStatus::Firing(Box::new(trouble)))
    }
}

/// Says what is down that a node has and runs beside minijob's work. Of one that is lost nobody knows.
fn external_services_down(node: &NodeRecord) -> impl Iterator<Item = Finding> + '_ {
    let name = &node.identity.name;
    let down = node.neighbours.iter().filter(|one| one.state == NeighbourState::Down);
    down.map(move |one| {
        let subject = format!("{} {}@{name}", one.kind.word(), one.name);
        if node.liveness != Liveness::Up {
            return (subject, SubjectStatus::Unknown);
        }
        let kind = match one.kind {
            NeighbourKind::Container | NeighbourKind::Unit => AlertKind::NeighbourDown,
            NeighbourKind::Disk => AlertKind::DiskPressure,
            NeighbourKind::Certificate => AlertKind::CertificateOverdue,
        };
        let mut alert = new_alert(kind, subject, one.since, one.trouble(name));
        alert.node = Some(name.clone());
        alert.next = format!("minijob status {}", one.name);
        Condition::from(alert).into()
    })
}

/// Returns the problems of nodes, external services and alert channels.
#[must_use]
pub fn evaluate_cluster(state: &State, now: Timestamp) -> Vec<Finding> {
    let nodes = || state.nodes.iter().map(|(_, node)| node);
    let lost = nodes().filter_map(|node| node_lost(state, node, now));
    let channels = state.alerts.channels.iter().filter_map(|(name, outbox)| {
        let (since, why) = outbox.failing.as_ref()?;
        let summary = format!("channel {name} takes no messages: {why}");
        let mut alert = new_alert(AlertKind::ChannelDown, format!("channel {name}"), *since, summary);
        alert.next = format!("minijob alert test {name}");
        Some(alert.into())
    });
    let troubles = lost.chain(mass_loss(state, now)).chain(channels);
    troubles.map(Finding::from).chain(nodes().flat_map(|node| external_services_down(node))).collect()
}

/// The last lines of an output, as many as an alert carries, from the beginning of a line on where there is one.
fn end_of(tail: &str) -> &str {
    let tail = tail.trim_end();
    let mut from = tail.len().saturating_sub(ALERT_TAIL_BYTES);
    while !tail.is_char_boundary(from) {
        from += 1;
    }
    let cut = &tail[from..];
    if from == 0 { cut } else { cut.split_once('\n').map_or(cut, |(_, rest)| rest) }
}

/// Says it without the names that go without saying: `web on n2: exit code 1` for `web.web.0 on n2: task web: exit code 1`.
fn briefly(record: &JobRecord, text: &str) -> String {
    let (key, job) = (&record.key, &record.current().job);
    let mut text = text.to_owned();
    if let Some(group) = job.groups.get(&key.name).filter(|_| job.groups.len() == 1) {
        if group.count == 1 && !group.kind.is_per_node() {
            text = text.replace(&format!("{0}.{0}.0 ", key.name), &format!("{} ", key.name));
        }
        if group.tasks.len() == 1 {
            text = text
                .replace(&format!(": task {}: ", key.name), ": ")
                .replace(&format!(": task {} ", key.name), ": it ");
        }
    }
    let is_named = text.strip_prefix(key.name.as_str()).is_some_and(|rest| rest.starts_with([' ', '.', ':']));
    match (is_named, key.namespace == proto::model::DEFAULT_NAMESPACE) {
        (true, true) => text,
        (true, false) => format!("{}/{text}", key.namespace),
        (false, _) => format!(
            "{}: {text}",
            if key.namespace == proto::model::DEFAULT_NAMESPACE { key.name.clone() } else { key.to_string() }
        ),
    }
}

/// Leaves out what is due when: a message is read later. Servers write such a time behind ` at `.
fn without_times(text: &str) -> String {
    let mut parts = text.split(" at ");
    let mut said = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let time = part.split_at_checked("2026-11-21T09:30:00.000Z".len());
        match time.filter(|(time, _)| time.parse::<Timestamp>().is_ok()) {
            Some((_, rest)) => said += rest,
            None => said += &format!(" at {part}"),
        }
    }
    said
}

#[cfg(test)]
mod tests {
    use proto::model::Neighbour;

    use super::*;
    use crate::state::Kind;
    use crate::testing::World;

    #[test]
    fn times_to_come_are_left_out_and_the_rest_stays() {
        let text = "exit code 1; try 2 of 4 at 2026-11-21T09:30:00.000Z; it listens at home";
        assert_eq!(without_times(text), "exit code 1; try 2 of 4; it listens at home");
    }

    #[test]
    fn the_end_of_an_output_begins_with_a_line() {
        let long = format!("{}\nlast é\n", "x".repeat(ALERT_TAIL_BYTES));
        assert_eq!(end_of(&long), "last é");
        assert_eq!(end_of("one\ntwo\n"), "one\ntwo");
        assert!(end_of(&"é".repeat(ALERT_TAIL_BYTES)).len() <= ALERT_TAIL_BYTES);
    }

    #[test]
    fn condition_on_a_lost_node_is_unknown() {
        let mut world = World::new(1);
        let node = world.node(0);
        let generation = world.state.nodes.get(&node).expect("it").generation;
        let disk = Neighbour {
            kind: NeighbourKind::Disk,
            name: "/".to_owned(),
            state: NeighbourState::Down,
            why: "it is full".to_owned(),
            since: world.state.now,
        };
        world.apply(Kind::PutNeighbours { node, generation, all: vec![disk] });
        let of_disk = |world: &World| {
            let found = evaluate_cluster(&world.state, world.state.now);
            found.into_iter().find(|(subject, _)| subject.starts_with("disk /@")).expect("it").1
        };
        assert!(matches!(of_disk(&world), SubjectStatus::Firing(_)));
        world.lose(node);
        assert_eq!(of_disk(&world), SubjectStatus::Unknown);
    }
}
