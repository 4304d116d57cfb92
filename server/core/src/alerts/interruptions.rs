//! Reports a reboot of a node or a restart of its Docker daemon in one alert, which stands in for the alerts of the jobs
//! while they start again.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::model::{AlertKind, AlertSubject, AllocState, ExitReason};
use proto::time::Timestamp;

use super::conditions::{Condition, Finding, MAX_LISTED, ObservedCause, SubjectStatus, new_alert};
use crate::health::{DOCKER_DAEMON, JobProblem};
use crate::scheduler::dependency_groups;
use crate::state::{Alloc, Interruption, JobRecord, NodeRecord, State};

/// How long the notification waits for the allocations to become healthy, so that it can report the result.
pub(super) const REPORT_DELAY: Duration = Duration::from_secs(60);
const DOCKER_RESTART_TIME: Duration = Duration::from_secs(40);
/// How long an interruption waits for an alert. No alert records it if no rule matches it.
const UNREPORTED_RETENTION: Duration = Duration::from_mins(30);
/// After more interruptions in a row, nothing is delayed. Otherwise a loop could delay every notification forever.
const MAX_IN_A_ROW: u32 = 3;

/// Returns when the services of the host must be back. A Docker daemon that stays stopped is reported within a minute.
pub(super) fn services_due_at(interruption: &Interruption) -> Timestamp {
    let is_reboot = interruption.reason == ExitReason::NodeRebooted;
    interruption.at.plus(if is_reboot { REPORT_DELAY } else { DOCKER_RESTART_TIME })
}

fn subject(node: &NodeRecord) -> AlertSubject {
    AlertSubject::Restart(node.identity.name.clone())
}

/// Returns when the slot of an interrupted allocation must be healthy again, or `None` if it is or no longer has to be.
fn recovery_deadline(state: &State, interruption: &Interruption, alloc: &Alloc) -> Option<Timestamp> {
    let record = state.jobs.get(&alloc.job).filter(|record| !record.stopped)?;
    let group = record.spec(&alloc.group)?;
    let occupant = state.occupant(record, &alloc.group, alloc.index);
    let has_finished = alloc.state == AllocState::Complete || (group.kind.is_batch() && alloc.is_terminal());
    let is_down = interruption.unrecovered.contains(&alloc.id)
        && record.has_slot(&alloc.group, alloc.index)
        && !has_finished
        && occupant.is_none_or(|occupant| !occupant.healthy);
    is_down.then(|| interruption.at.plus(group.update.healthy_deadline))
}

/// Returns the findings of all nodes. Nodes that restart together share a notification.
pub(super) fn findings(state: &State, now: Timestamp) -> Vec<Finding> {
    let mut current = Vec::new();
    let mut is_settled = true;
    for (_, node) in state.nodes.iter().filter(|(_, node)| node.is_up()) {
        let Some(interruption) = node.interruption.as_deref() else { continue };
        let deadline = |alloc: &Alloc| recovery_deadline(state, interruption, alloc);
        let allocs = interruption.unrecovered.iter().filter_map(|id| state.allocs.get(*id));
        let down: Vec<&Alloc> = allocs.filter(|alloc| deadline(alloc).is_some()).collect();
        let is_awaited = down.iter().any(|alloc| deadline(alloc) > Some(now));
        is_settled &= !is_awaited;
        if is_awaited || (!interruption.is_reported && now.since(interruption.at) < UNREPORTED_RETENTION) {
            current.push((node, interruption, down));
        }
    }
    let mut findings = Vec::new();
    for (node, interruption, down) in current {
        let mut condition = condition(state, node, interruption, &down);
        if interruption.follows_loss {
            // The alert for the lost node stays open until its jobs are back, and is the only one that notifies.
            findings.push((AlertSubject::Node(node.identity.name.clone()), SubjectStatus::Unknown));
            condition.not_before = Some(now.plus(REPORT_DELAY));
        } else if node.has_docker_outage() && interruption.reason == ExitReason::DockerRestarted {
            // It has not restarted yet. The node's condition and the jobs that are down have their own alerts.
            condition.not_before = Some(now.plus(REPORT_DELAY));
        } else if !is_settled && interruption.in_a_row <= MAX_IN_A_ROW {
            condition.not_before = Some(interruption.at.plus(REPORT_DELAY));
        }
        findings.push(condition.into());
    }
    findings
}

fn condition(state: &State, node: &NodeRecord, interruption: &Interruption, down: &[&Alloc]) -> Condition {
    let name = &node.identity.name;
    let event = match interruption.reason {
        ExitReason::NodeRebooted => format!("node {name} rebooted"),
        _ => format!("Docker restarted on node {name}"),
    };
    let repeated = match interruption.in_a_row {
        1 => String::new(),
        count => format!(" ({count} restarts in a row)"),
    };
    let outcome = match (down.len(), interruption.allocs.len()) {
        (0, 0) => "it had no allocations".to_owned(),
        (0, all) => format!("interrupted allocations: {all}; every service is healthy again"),
        (down, all) => format!("interrupted allocations: {all}; not healthy yet: {down}"),
    };
    let summary = format!("{event}{repeated}: {outcome}");
    let mut alert = new_alert(AlertKind::NodeRestarted, subject(node), interruption.at, summary);
    alert.node = Some(name.clone());
    alert.reason = (&interruption.reason).into();
    alert.next = format!("minijob node status {name}");
    let allocs = interruption.allocs.iter().filter_map(|id| state.allocs.get(*id));
    let jobs: BTreeSet<String> = allocs.map(|alloc| format!("affects job {}", alloc.job)).collect();
    let slots = down.iter().map(|alloc| format!("still down: {}", alloc.name()));
    alert.details = slots.chain(jobs).take(MAX_LISTED).collect();
    let ended = down.is_empty().then_some(interruption.at);
    let cause = ObservedCause { id: interruption.cause_id(), ended, ..ObservedCause::new(alert.clone(), "") };
    Condition { causes: vec![cause], ..alert.into() }
}

/// Returns the subject of the interruption that explains a problem of a job. An interruption explains an exit only if
/// it has taken a dependency down.
pub(super) fn explanation(
    state: &State,
    record: &JobRecord,
    problem: &JobProblem,
    now: Timestamp,
) -> Option<AlertSubject> {
    let awaited = |alloc: &Alloc| {
        let mut slot = [alloc].into_iter().chain(alloc.previous.and_then(|id| state.allocs.get(id)));
        slot.find_map(|alloc| {
            let node = state.nodes.get(&alloc.node)?;
            let interruption = node.interruption.as_deref().filter(|it| it.in_a_row <= MAX_IN_A_ROW)?;
            if node.has_docker_outage() && now >= services_due_at(interruption) {
                return None;
            }

            (recovery_deadline(state, interruption, alloc)? > now).then(|| subject(node))
        })
    };
    let of_group = |record: &JobRecord, name: &str| {
        state.live_allocs(record).filter(|alloc| *alloc.group == *name).find_map(awaited)
    };
    let own = match (problem.kind, problem.alloc) {
        (
            AlertKind::RetriesExhausted
            | AlertKind::ForeignWriter
            | AlertKind::DataMissing
            | AlertKind::OutOfMemory,
            _,
        ) => return None,
        (AlertKind::CheckFailing, Some(id)) => state.allocs.get(id).and_then(awaited),
        (AlertKind::StartOverdue | AlertKind::Unplaceable, _) => of_group(record, &problem.group),
        _ => None,
    };
    own.or_else(|| {
        let groups = dependency_groups(state, record, record.spec(&problem.group)?);
        let is_down =
            |(other, name): &(&JobRecord, &str)| !state.active_allocs(other, name).any(|it| it.healthy);
        groups.into_iter().filter(is_down).find_map(|(other, name)| of_group(other, name))
    })
}

/// Returns the subject of the node's condition if the problem is that Docker does not respond.
pub(super) fn docker_outage(state: &State, problem: &JobProblem) -> Option<AlertSubject> {
    let alloc = state.allocs.get(problem.alloc.filter(|_| problem.id.ends_with(DOCKER_DAEMON))?)?;
    Some(AlertSubject::agent_condition("docker", &state.nodes.get(&alloc.node)?.identity.name))
}
