//! Reports a node that its peers cannot reach in one alert, however many of them notice it.

use std::collections::BTreeSet;

use proto::model::{AlertKind, AlertSubject};

use super::conditions::{Condition, Finding, MAX_LISTED, SubjectStatus, new_alert, services_planned_until};
use crate::health::{JobProblem, NETWORK};
use crate::state::{LinkFault, LinkReport, NodeRecord, State, list_some};

fn subject_of(node: &NodeRecord) -> AlertSubject {
    AlertSubject::agent_condition("tunnel", &node.identity.name)
}

/// Returns the subject of the node's alert if the problem is that clients may not reach that node.
pub(super) fn explanation(state: &State, problem: &JobProblem) -> Option<AlertSubject> {
    let alloc = state.allocs.get(problem.alloc.filter(|_| problem.id.ends_with(NETWORK))?)?;
    Some(subject_of(state.nodes.get(&alloc.node)?))
}

/// Returns a finding for each node that a peer cannot reach. The status is unknown while that node is lost.
pub(super) fn findings(state: &State) -> impl Iterator<Item = Finding> {
    let mut reports = state.link_reports();

    state.nodes.values().filter(|node| !node.is_replaced()).filter_map(move |node| {
        let mut reports = reports.remove(node.identity.name.as_str())?;
        // A lost peer cannot withdraw its report, which would keep the alert open until the peer is purged.
        reports.retain(|report| report.peer.is_up());

        let condition = unreachable(state, node, &reports)?;
        Some(if node.is_up() { condition.into() } else { (subject_of(node), SubjectStatus::Unknown) })
    })
}

fn unreachable(state: &State, node: &NodeRecord, reports: &[LinkReport<'_>]) -> Option<Condition> {
    let first = reports.iter().min_by_key(|report| report.condition.since)?;
    let mut peers: Vec<String> = reports.iter().map(|report| report.peer.identity.name.clone()).collect();
    peers.sort_unstable();
    peers.dedup();

    let active = state.allocs_on(node).filter(|alloc| alloc.is_active());
    let jobs: BTreeSet<String> = active.map(|alloc| format!("affects job {}", alloc.job)).collect();

    let summary = format!("{} {}", list_some(&peers, MAX_LISTED), first.condition.message);
    let mut alert = new_alert(AlertKind::NodeCondition, subject_of(node), first.condition.since, summary);
    alert.node = Some(node.identity.name.clone());
    alert.next = format!("minijob node status {}", first.peer.identity.name);
    alert.details = jobs.into_iter().take(MAX_LISTED).collect();

    let of_peers = reports.iter().map(|report| services_planned_until(report.peer)).min().flatten();
    let mut condition = Condition::from(alert).planned_until(services_planned_until(node).max(of_peers));

    for cause in &mut condition.causes {
        cause.caused_by = underlying_subject(node, reports);
    }

    Some(condition)
}

/// Returns the subject of the fault that explains the reports, if that has an alert of its own.
fn underlying_subject(node: &NodeRecord, reports: &[LinkReport<'_>]) -> Option<AlertSubject> {
    let subject_of_fault = |node: &NodeRecord| match node.link_fault()? {
        fault @ LinkFault::Flapping => Some(AlertSubject::agent_condition(fault.name(), &node.identity.name)),
        LinkFault::Isolated => Some(subject_of(node)),
        LinkFault::Partitioned => None,
    };

    match node.link_fault() {
        Some(LinkFault::Flapping) => subject_of_fault(node),
        Some(LinkFault::Isolated) => None,
        // A node that is cut off in both directions reports all of its peers.
        Some(LinkFault::Partitioned) | None => {
            let of_peers: Option<Vec<AlertSubject>> =
                reports.iter().map(|report| subject_of_fault(report.peer)).collect();
            of_peers?.pop()
        }
    }
}
