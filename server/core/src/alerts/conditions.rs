//! Alert conditions: evaluates jobs, nodes, external services and channels against the state.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::catalog::UNREACHABLE_PREFIX;
use proto::ids::JobKey;
use proto::ingress::CopyState;
use proto::model::{
    Alert, AlertKind, AlertSubject, JobAlerts, Liveness, MonitoredKind, MonitoredState, Reason, RunStatus,
    Severity,
};
use proto::time::Timestamp;

use super::interruptions;
pub use super::jobs::evaluate_job;
use super::maintenance::{self, SETTLE_TIME};
use crate::format::one_line;
use crate::health::describe_run;
use crate::state::{Alloc, LinkFault, NodeRecord, State, list_some};

/// How long a node-lost alert waits for the node's allocations to be replaced and become healthy.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of groups or nodes listed in the details of an alert.
pub(super) const MAX_LISTED: usize = 10;
/// Maximum number of current causes of a subject. The most serious and the most recent ones are kept.
pub(super) const MAX_CAUSES: usize = 30;

/// The problems of one subject.
#[derive(Clone, Debug, PartialEq)]
pub struct Condition {
    /// Describes the subject as a whole, without an id and delivery state.
    pub alert: Alert,
    /// Each cause is routed, notified and acknowledged by itself.
    pub causes: Vec<ObservedCause>,
    pub job_alerts: JobAlerts,
    /// The failure is final, so reminders stop after a day.
    pub is_final: bool,
    /// Delays the first notification until this time, when more will be known.
    pub not_before: Option<Timestamp>,
}

/// One thing that is wrong with a subject.
#[derive(Clone, Debug, PartialEq)]
pub struct ObservedCause {
    /// Identifies the cause within its subject. An id that is new to an alert causes a notification, so it
    /// contains no output, times or counters. Related causes share the text before the first colon.
    pub id: String,
    /// Describes the cause. The rules are matched against this.
    pub alert: Alert,
    /// How long the cause must last before it counts. With `None` it counts at once, and the `for` of a rule
    /// is measured from the subject's first failure.
    pub grace: Option<Duration>,
    /// See [`proto::model::AlertCause::outage`].
    pub is_outage: bool,
    /// The subject that explains this cause, such as a lost node. The cause does not count while that subject
    /// fires and its alert goes to the same channels.
    pub caused_by: Option<AlertSubject>,
    /// When the cause ended, if that was before an alert recorded it. It is notified unless a rule requires it to
    /// last longer.
    pub ended: Option<Timestamp>,
    /// The cause is an expected effect of a maintenance, and counts only if it lasts beyond this time.
    pub planned_until: Option<Timestamp>,
}

impl ObservedCause {
    /// Creates a cause that is identified by the alert's kind and by `detail`, which may be empty.
    #[must_use]
    pub fn new(alert: Alert, detail: &str) -> Self {
        let id = format!("{} {detail}", alert.kind.as_str()).trim_end().to_owned();
        Self { id, alert, grace: None, is_outage: false, caused_by: None, ended: None, planned_until: None }
    }
}

impl Condition {
    /// Creates a condition with one cause for each of `details`, such as the names of unreachable servers.
    #[must_use]
    pub fn with_causes<'d>(alert: Alert, details: impl IntoIterator<Item = &'d str>) -> Self {
        let causes =
            details.into_iter().take(MAX_CAUSES).map(|it| ObservedCause::new(alert.clone(), it)).collect();
        Self { alert, causes, job_alerts: JobAlerts::default(), is_final: false, not_before: None }
    }

    /// Returns when the last cause ended, or `None` if a cause lasts.
    pub(super) fn ended(&self) -> Option<Timestamp> {
        self.causes.iter().try_fold(None, |last, cause| Some(Some(cause.ended?).max(last)))?
    }

    #[must_use]
    pub fn planned_until(mut self, until: Option<Timestamp>) -> Self {
        self.causes.iter_mut().for_each(|cause| cause.planned_until = until);
        self
    }

    /// Marks all causes as outages, or as none.
    #[must_use]
    pub fn outage(mut self, is_outage: bool) -> Self {
        self.causes.iter_mut().for_each(|cause| cause.is_outage = is_outage);
        self
    }
}

impl From<Alert> for Condition {
    /// Creates a condition whose only cause is the alert's kind.
    fn from(alert: Alert) -> Self {
        Self::with_causes(alert, [""])
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum SubjectStatus {
    Firing(Box<Condition>),
    /// The subject is starting, or is on a lost node.
    Unknown,
    /// The subject has no problem. Holds a [final](Reason::is_final) reason, or `None` if the subject is healthy.
    Resolved(Reason),
}

/// Creates an alert with no id and no notifications sent.
#[must_use]
pub fn new_alert(kind: AlertKind, subject: AlertSubject, since: Timestamp, summary: String) -> Alert {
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
        reason: Reason::None,
        tail: String::new(),
        next: String::new(),
        url: String::new(),
        causes: Default::default(),
        updates: 0,
        notified_severity: None,
        notification_count: 0,
        first_notified_at: None,
        last_notified_at: None,
        channels: Default::default(),
        escalated: false,
        acknowledged: None,
        ended: None,
    }
}

#[must_use]
pub fn subject_of_job(key: &JobKey) -> AlertSubject {
    AlertSubject::Job(key.clone())
}

/// Returns the subject under which the loss of a node is reported.
pub(super) fn subject_of_loss(state: &State, node: &NodeRecord) -> AlertSubject {
    match is_in_mass_loss(state, node) {
        true => AlertSubject::MassLoss,
        false => AlertSubject::Node(node.identity.name.clone()),
    }
}

/// Returns whether a node is part of a mass loss, which is reported in a single alert.
pub(super) fn is_in_mass_loss(state: &State, node: &NodeRecord) -> bool {
    state.reschedule_pause.as_ref().is_some_and(|pause| pause.nodes.contains(&node.identity.id))
}

/// Returns the condition for a lost node, including the progress of replacing its allocations. Returns `None`
/// if the node is up, is part of a mass loss, or has been replaced.
#[must_use]
pub fn node_lost(state: &State, node: &NodeRecord) -> Option<Condition> {
    let name = &node.identity.name;
    if node.is_up() || is_in_mass_loss(state, node) || node.is_replaced() {
        return None;
    }
    let is_desired = |alloc: &&Alloc| state.jobs.get(&alloc.job).is_some_and(|record| !record.stopped);
    // Terminal allocations belong to an earlier loss of the node.
    let lost = state.allocs_on(node).filter(|alloc| alloc.lost && !alloc.is_terminal());
    let lost: Vec<&Alloc> = lost.filter(is_desired).collect();
    let (mut down, mut waiting) = (Vec::new(), BTreeSet::new());
    let mut moved = 0;
    for alloc in &lost {
        match pending_replacement(state, alloc) {
            None => moved += 1,
            Some(message) if waiting.insert((&alloc.job, alloc.group.clone())) => {
                down.push(if alloc.is_seen_as(CopyState::Reachable) {
                    format!("still serving: {}: the other nodes reach it", alloc.name())
                } else {
                    format!("still down: {}: {message}", alloc.name())
                });
            }
            Some(_) => {}
        }
    }
    let not_before = (moved < lost.len()).then(|| node.since.plus(REPLACEMENT_TIMEOUT));
    let outcome = match (moved, lost.len()) {
        (_, 0) => "it had no allocations".to_owned(),
        (moved, all) if moved == all => format!("its allocations ({all}) were rescheduled and are healthy"),
        (moved, all) => format!("{moved} of {all} allocations were rescheduled and are healthy"),
    };
    let planned_until = node.maintenance_until.filter(|until| *until > node.since);
    let summary = match planned_until {
        Some(until) => format!("node {name} is down for a maintenance that was planned to end by {until}"),
        None if node.identity.is_shutting_down() => {
            format!("node {name} has shut down or is rebooting: {outcome}")
        }
        None => format!("node {name} is lost: {outcome}"),
    };
    let mut alert = new_alert(AlertKind::NodeLost, AlertSubject::Node(name.clone()), node.since, summary);
    alert.node = Some(name.clone());
    alert.next = format!("minijob node status {name}");
    let more = down.len().saturating_sub(MAX_LISTED);
    down.truncate(MAX_LISTED);
    down.extend((more > 0).then(|| format!("and {more} more groups")));
    if state.ingress.settings.nodes.contains(&node.identity.id) {
        down.push(format!(
            "it is an ingress node; if it is dead, requests to {} fail",
            node.identity.address
        ));
    }
    alert.details = down;
    Some(Condition { not_before, ..alert.into() }.outage(!lost.is_empty()).planned_until(planned_until))
}

/// Describes why the slot of a lost allocation is still down. Returns `None` if it has recovered.
fn pending_replacement(state: &State, lost: &Alloc) -> Option<String> {
    let record = state.jobs.get(&lost.job)?;
    if let Some(run) = lost.run.and_then(|id| record.runs.get(id)).filter(|it| !it.status.is_in_progress()) {
        let has_succeeded = run.status == RunStatus::Succeeded || record.runs.last_success_at > lost.lost_at;
        return (!has_succeeded).then(|| describe_run(run));
    }
    // The slot of a lost run may hold a later run.
    if let Some(alloc) = state.occupant(record, &lost.group, lost.index).filter(|it| it.run == lost.run) {
        return (!alloc.healthy).then(|| format!("starting on {}", state.node_name(alloc.node)));
    }
    let group = record.group(&lost.group);
    // A batch job may have completed in the meantime.
    if group.is_some_and(|group| group.done.contains(&lost.index)) {
        return None;
    }
    let wait = group.and_then(|group| group.wait.as_ref());
    Some(wait.map_or_else(|| "not placed yet".to_owned(), |wait| one_line(&wait.message)))
}

/// Returns the mass-loss condition while rescheduling is paused.
fn mass_loss(state: &State, now: Timestamp) -> Option<Condition> {
    let pause = state.reschedule_pause.as_ref()?;
    let mut names: Vec<String> = pause.nodes.iter().map(|node| state.node_name(*node)).collect();
    names.sort_unstable();
    let summary = crate::controllers::mass_loss::pause_warning(pause, state.settings.reschedule_pause, now);
    let mut alert = new_alert(AlertKind::MassLoss, AlertSubject::MassLoss, pause.since, summary);
    alert.details = vec![format!("lost: {}", list_some(&names, MAX_LISTED))];
    alert.next = "minijob node list".to_owned();
    let mut nodes: Vec<_> = pause.nodes.iter().filter_map(|node| state.nodes.get(node)).collect();
    nodes.sort_by_key(|node| std::cmp::Reverse(node.since));
    let lost: Vec<String> =
        nodes.iter().take(MAX_CAUSES).map(|it| format!("node: {}", it.identity.name)).collect();
    Some(Condition::with_causes(alert, lost.iter().map(String::as_str)).outage(true))
}

/// An alert subject and its status.
pub type Finding = (AlertSubject, SubjectStatus);

impl From<Condition> for Finding {
    fn from(condition: Condition) -> Self {
        (condition.alert.subject.clone(), SubjectStatus::Firing(Box::new(condition)))
    }
}

/// Returns a finding for each monitored resource of a node that is down. The status is unknown while the node
/// is lost.
fn external_services_down<'s>(state: &'s State, node: &'s NodeRecord) -> impl Iterator<Item = Finding> + 's {
    let name = &node.identity.name;
    let down = node.monitored.iter().filter(|resource| resource.state == MonitoredState::Down);
    // `links` and `memory` report the others.
    let tunnel = node.link_fault().filter(|fault| *fault != LinkFault::Flapping).map(LinkFault::name);
    let reported = down.filter(move |resource| {
        resource.kind != MonitoredKind::Memory
            && Some(resource.name.as_str()) != tunnel
            && !resource.name.contains(UNREACHABLE_PREFIX)
    });

    reported.map(move |resource| {
        let subject =
            AlertSubject::Monitored { kind: resource.kind, name: resource.name.clone(), node: name.clone() };
        // A duplicate agent is often the reason why the node is down.
        if node.liveness != Liveness::Up && resource.name != crate::state::admission::DUPLICATE_AGENT {
            return (subject, SubjectStatus::Unknown);
        }
        let kind = match resource.kind {
            MonitoredKind::Container | MonitoredKind::Unit => AlertKind::ExternalServiceDown,
            MonitoredKind::Disk => AlertKind::DiskPressure,
            MonitoredKind::Certificate => AlertKind::CertificateExpiring,
            MonitoredKind::Agent => AlertKind::NodeCondition,
            MonitoredKind::Writer => AlertKind::ForeignWriter,
            MonitoredKind::Memory => AlertKind::MemoryPressure,
        };
        let mut alert = new_alert(kind, subject, resource.since, resource.down_message(name));
        alert.node = Some(name.clone());
        alert.next = match resource.kind {
            MonitoredKind::Agent | MonitoredKind::Writer => format!("minijob node status {name}"),
            _ => format!("minijob status {}", resource.name),
        };
        let allocs = resource.allocs.iter().filter_map(|id| state.allocs.get(*id));
        let jobs: BTreeSet<String> = allocs.map(|alloc| format!("affects job {}", alloc.job)).collect();
        alert.details = jobs.into_iter().take(MAX_LISTED).collect();
        // A maintenance or a reboot restarts the services of its host, but does not fill its disks.
        let is_service = matches!(kind, AlertKind::ExternalServiceDown | AlertKind::NodeCondition)
            && resource.name != crate::state::admission::DUPLICATE_AGENT;
        let planned_until = services_planned_until(node).filter(|_| is_service);
        Condition::with_causes(alert, [leading_words(&resource.message)]).planned_until(planned_until).into()
    })
}

/// Returns the time until which a maintenance or a reboot explains the failing services of a host.
pub(super) fn services_planned_until(node: &NodeRecord) -> Option<Timestamp> {
    let restart = node.interruption.as_deref().filter(|it| it.in_a_row == 1);
    node.maintenance_until.map(|it| it.plus(SETTLE_TIME)).max(restart.map(interruptions::services_due_at))
}

/// Returns the start of a message up to its first number or explanation, such as `nearly full`. It names the
/// problem, while the rest changes over time.
fn leading_words(message: &str) -> &str {
    message.split(|c: char| c.is_ascii_digit() || ":;(".contains(c)).next().unwrap_or_default()
}

/// Returns the problems of nodes, external services, alert channels, deployments, OOM kills and API tokens.
#[must_use]
pub fn evaluate_cluster(state: &State, now: Timestamp) -> Vec<Finding> {
    let nodes = || state.nodes.values();
    let lost = nodes().filter_map(|node| node_lost(state, node));
    let channels = state.alerts.channels.iter().filter_map(|(name, outbox)| {
        let (since, message) = outbox.failing.as_ref()?;
        let summary = format!("cannot deliver to channel {name}: {message}");
        let mut alert =
            new_alert(AlertKind::ChannelDown, AlertSubject::Channel(name.clone()), *since, summary);
        alert.next = format!("minijob alert test {name}");
        Some(alert.into())
    });
    // Periodic jobs have neither rollouts nor pinned secrets, and there can be many thousands of them.
    let jobs: Vec<_> = state.jobs.values().filter(|it| it.runs.cursor.is_none()).collect();
    let rollouts = jobs.iter().flat_map(|record| super::rollouts::conditions(state, record, now));
    let memory = state.jobs.values().filter_map(|record| super::memory::oom_kills(state, record, now));
    let failovers = jobs.iter().filter_map(|record| super::failover::condition(state, record, now));
    let troubles =
        lost.chain(mass_loss(state, now)).chain(channels).chain(rollouts).chain(memory).chain(failovers);
    let secrets = jobs.iter().filter_map(|it| super::rollouts::outdated_secrets(state, it, now));
    let external =
        nodes().flat_map(|node| external_services_down(state, node)).chain(super::links::findings(state));
    let tokens = state.credentials.tokens.values().filter_map(|token| super::tokens::expiring(token, now));
    let overdue = nodes().filter_map(|node| maintenance::overdue(node, now));
    let others = secrets.chain(external).chain(overdue).chain(interruptions::findings(state, now));
    troubles.chain(super::memory::near_limits(state)).chain(tokens).map(Finding::from).chain(others).collect()
}

#[cfg(test)]
mod tests {
    use proto::model::MonitoredResource;

    use super::*;
    use crate::state::Kind;
    use crate::testing::World;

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
            blocks: None,
            allocs: Vec::new(),
        };
        world.apply(Kind::PutMonitored { node, generation, resources: vec![disk] });
        let of_disk = |world: &World| {
            let found = evaluate_cluster(&world.state, world.state.now);
            found
                .into_iter()
                .find(|(subject, _)| subject.to_string().starts_with("disk /@"))
                .expect("a finding for the disk")
                .1
        };
        assert!(matches!(of_disk(&world), SubjectStatus::Firing(_)));
        world.lose(node);
        assert_eq!(of_disk(&world), SubjectStatus::Unknown);
    }
}
