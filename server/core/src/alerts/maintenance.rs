//! Decides which problems are the expected effects of a node's maintenance, and until when.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::ids::JobKey;
use proto::model::{AlertKind, AlertSubject, Desired, Liveness, StopReason};
use proto::time::Timestamp;

use super::conditions::{Condition, Finding, SubjectStatus, new_alert};
use crate::health::{group_counts, is_past_loss};
use crate::scheduler::{awaited_maintenance, dependency_groups, has_unmet_dependency};
use crate::state::{Alloc, DisruptionKind, JobRecord, NodeRecord, State};

/// How long a problem may outlast the maintenance that explained it. The scheduler, dependents and monitored
/// services need this time to notice that the node is back.
pub(super) const SETTLE_TIME: Duration = Duration::from_secs(60);

/// Returns the time until which a maintenance explains why a group lacks healthy allocations. With `is_failing`, its
/// tasks fail, which only a dependency that is down explains.
pub(super) fn planned_until(
    state: &State,
    record: &JobRecord,
    group: &str,
    is_failing: bool,
    now: Timestamp,
) -> Option<Timestamp> {
    let mut search = Search { state, now, seen: BTreeSet::new() };
    if is_failing { search.dependencies(record, group, false) } else { search.group(record, group) }
}

/// Follows the dependencies of a group.
struct Search<'s> {
    state: &'s State,
    now: Timestamp,
    /// Dependencies can form a cycle.
    seen: BTreeSet<(&'s JobKey, &'s str)>,
}

impl<'s> Search<'s> {
    fn group(&mut self, record: &'s JobRecord, name: &'s str) -> Option<Timestamp> {
        let (state, now) = (self.state, self.now);
        let allocs = || state.live_allocs(record).filter(|alloc| *alloc.group == *name);
        let of_node = |alloc: &Alloc| state.nodes.get(&alloc.node)?.planned_until(now);
        let mut lost = allocs().filter(|alloc| alloc.lost && !is_past_loss(state, record, alloc));
        if !self.seen.insert((&*record.key, name)) || lost.any(|alloc| of_node(alloc) <= Some(now)) {
            return None;
        }
        if record.group(name)?.wait.is_none() {
            let stopping = allocs().filter(|it| !it.lost && it.desired == Desired::Stop(StopReason::Drained));
            let own = stopping.filter_map(of_node).max().max(self.start_deadline(record, name));
            return own.or_else(|| self.dependencies(record, name, false));
        }
        if has_unmet_dependency(state, record, name) {
            return self.dependencies(record, name, true).or_else(|| self.start_deadline(record, name));
        }
        awaited_maintenance(state, record, name, now).map(|(until, _)| until)
    }

    /// Considers the dependencies that have no healthy allocation, or with `needs_all` those that lack any.
    fn dependencies(&mut self, record: &'s JobRecord, name: &str, needs_all: bool) -> Option<Timestamp> {
        let state = self.state;
        let is_short = |(other, name): &(&JobRecord, &str)| {
            let counts = group_counts(state, other).get(*name).copied().unwrap_or_default();
            let needed = if needs_all { counts.desired.max(1) } else { 1 };
            !other.stopped && counts.healthy + counts.complete < needed
        };
        let groups = dependency_groups(state, record, record.spec(name)?);
        groups.into_iter().filter(is_short).filter_map(|(other, name)| self.group(other, name)).max()
    }

    /// Returns when a group that a drain has stopped must be healthy again, unless that time has passed.
    fn start_deadline(&self, record: &JobRecord, name: &str) -> Option<Timestamp> {
        let drained = record.group(name)?.disruption.filter(|it| it.kind == DisruptionKind::Drained)?;
        let placed = self.state.active_allocs(record, name).map(|alloc| alloc.created_at);
        let deadline = record.spec(name)?.update.healthy_deadline;
        Some(placed.fold(drained.at, Timestamp::max).plus(deadline)).filter(|at| *at > self.now)
    }
}

/// Returns a finding for a node that is still drained after its maintenance timeout. `node_lost` reports a node that
/// is down.
pub(super) fn overdue(node: &NodeRecord, now: Timestamp) -> Option<Finding> {
    let (name, drain) = (&node.identity.name, node.drain.as_ref()?);
    let until = node.maintenance_until.filter(|until| *until <= now && !node.is_replaced())?;
    let subject = AlertSubject::Maintenance(name.clone());
    if node.liveness == Liveness::Down {
        return Some((subject, SubjectStatus::Unknown));
    }
    let (problem, next) = match node.is_draining() {
        true => ("has not finished draining", format!("minijob node status {name}")),
        false => ("is still drained and takes no allocations", format!("minijob node uncordon {name}")),
    };
    let summary = format!("node {name} {problem}; {} started the drain at {}", drain.actor, drain.started_at);
    let mut alert = new_alert(AlertKind::MaintenanceOverdue, subject, until, summary);
    (alert.node, alert.next) = (Some(name.clone()), next);
    alert.details = vec![format!("for more time, run `minijob node drain {name} --maintenance-timeout 2h`")];
    // The operator of a node that has returned late is probably about to uncordon it.
    let has_returned_late = node.since > until;
    Some(Condition::from(alert).planned_until(has_returned_late.then(|| node.since.plus(SETTLE_TIME))).into())
}
