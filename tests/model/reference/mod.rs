//! A reference model of placement, written from `docs/reference/job-file.md` and `ARCHITECTURE.md`. It places one
//! allocation at a time, evaluates every node, recomputes everything from the records, and picks the node
//! with the smallest score tuple.
//!
//! The model has no node table, node classes, heaps or caches, so it cannot share their bugs.

mod capacity;
mod depends;
mod migrations;
mod preemption;
mod rank;
mod reconcile;
mod reconcile_system;
mod reservations;
mod rules;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::{AllocId, JobKey, NodeId};
use proto::model::Desired;
use server_core::state::{Alloc, JobRecord, State};

use capacity::ClusterCapacity;
use rank::Ranking;
use reconcile::{GroupDiff, SlotRequest};
pub use reservations::{Reservations, update_reservations};
use rules::Rules;

/// A slot, identified by job, group and index.
pub type Slot = (JobKey, String, u32);

/// A scheduling decision in a form that is easy to compare.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Summary {
    pub placements: BTreeMap<Slot, NodeId>,
    pub stops: BTreeSet<AllocId>,
    pub preempted: BTreeSet<AllocId>,
    /// The number of unplaced or blocked allocations per group. Groups with none are omitted.
    pub waits: BTreeMap<(JobKey, String), u32>,
    /// Jobs with unplaced allocations.
    pub waiting: BTreeSet<JobKey>,
}

/// The working state of one decision.
struct Planner<'s> {
    state: &'s State,
    capacity: ClusterCapacity,
    /// The capacity once all stopping allocations have stopped.
    future_capacity: ClusterCapacity,
    /// All stopping allocations, including those that this decision stops.
    stopping: BTreeSet<AllocId>,
    reservations: Reservations,
    summary: Summary,
}

/// Schedules the jobs in the given order. Returns the decision and the resulting reservations.
pub fn decide(state: &State, jobs: &[JobKey], reservations: &Reservations) -> (Summary, Reservations) {
    let mut diffs = Vec::new();
    for record in jobs.iter().filter_map(|key| state.jobs.get(key)) {
        let live = record.live.iter().map(|id| state.allocs.get(*id).unwrap());
        let mut groups: BTreeSet<String> = live.map(|alloc| alloc.group.to_string()).collect();
        groups.extend(record.current().job.groups.keys().cloned());
        diffs.extend(groups.into_iter().map(|group| (record, diff_of(state, record, &group), group)));
    }
    let stops: BTreeSet<AllocId> = diffs.iter().flat_map(|(_, diff, _)| diff.stops.clone()).collect();
    let already_stopping =
        state.allocs.iter().filter(|(_, alloc)| alloc.desired != Desired::Run).map(|(id, _)| id);
    let stopping: BTreeSet<AllocId> = already_stopping.chain(stops.iter().copied()).collect();
    let mut planner = Planner {
        state,
        capacity: ClusterCapacity::of(state),
        future_capacity: ClusterCapacity::without(state, |alloc| stopping.contains(&alloc.id)),
        stopping,
        reservations: reservations.refreshed(state),
        summary: Summary { stops, ..Summary::default() },
    };
    for (record, diff, group) in diffs {
        planner.decide_group(record, &group, &diff);
    }
    (planner.summary, planner.reservations)
}

/// Returns the nodes that can fit another allocation of the group now.
pub fn fitting_nodes(
    state: &State,
    record: &JobRecord,
    group: &str,
    reservations: &Reservations,
) -> Vec<NodeId> {
    let rules = Rules::of(state, record, group);
    let taken: Vec<NodeId> = present(state, record, group).map(|alloc| alloc.node).collect();
    rules.fitting_nodes(state, &ClusterCapacity::of(state), reservations, &taken)
}

/// Returns whether any slot of the group is tied to one node.
pub fn is_bound(record: &JobRecord, group: &str) -> bool {
    let spec = &record.current().job.groups[group];
    let has_data = |index| volumes::node_of(record, group, index).is_some();
    spec.kind.is_per_node() || (0..spec.count).any(has_data)
}

/// Returns the placements and stops that a group needs.
fn diff_of(state: &State, record: &JobRecord, group: &str) -> GroupDiff {
    let spec = record.current().job.groups.get(group);
    match spec.filter(|_| !record.stopped) {
        Some(spec) if spec.kind.is_per_node() => {
            reconcile_system::of(state, record, group, &Rules::of(state, record, group))
        }
        Some(_) => GroupDiff::of(state, record, group),
        None => {
            // The group was removed or its job was stopped, so all of its allocations stop.
            let live = record.live.iter().map(|id| state.allocs.get(*id).unwrap());
            let desired = live.filter(|alloc| *alloc.group == *group && alloc.desired == Desired::Run);
            GroupDiff { stops: desired.map(|alloc| alloc.id).collect(), ..GroupDiff::default() }
        }
    }
}

impl Planner<'_> {
    fn decide_group(&mut self, record: &JobRecord, group: &str, diff: &GroupDiff) {
        if diff.requests.is_empty() && diff.blocked == 0 && !diff.update_deferred {
            return;
        }
        let state = self.state;
        let spec = &record.current().job.groups[group];
        let rules = Rules::of(state, record, group);
        // A stopping allocation still fills its slot.
        let mut taken: Vec<NodeId> = present(state, record, group).map(|alloc| alloc.node).collect();
        let first = rules.fitting_nodes(state, &self.capacity, &self.reservations, &taken);
        let ranking = Ranking::of(state, record, group, &rules, &self.capacity, &first);
        let mut unplaced: Vec<&SlotRequest> = Vec::new();
        for request in &diff.requests {
            let fitting = rules.fitting_nodes(state, &self.capacity, &self.reservations, &taken);
            match ranking.choose(state, request, &fitting, &taken, &self.capacity) {
                Some(node) => {
                    self.capacity.take(node, spec);
                    self.future_capacity.take(node, spec);
                    taken.push(node);
                    let slot = (record.key.as_ref().clone(), group.to_owned(), request.index);
                    self.summary.placements.insert(slot, node);
                }
                None => unplaced.push(request),
            }
        }
        let waits = diff.blocked + unplaced.len() as u32;
        if waits > 0 {
            self.summary.waits.insert((record.key.as_ref().clone(), group.to_owned()), waits);
        }
        if !unplaced.is_empty() {
            self.summary.waiting.insert(record.key.as_ref().clone());
        }
        if !unplaced.is_empty() && state.settings.preemption {
            // Allocations that can run on any node take precedence.
            let free = unplaced.iter().filter(|request| request.only.is_none()).count();
            let only: Vec<NodeId> = unplaced.iter().filter_map(|request| request.only).collect();
            let (only, count) =
                if free == 0 { (Some(only.as_slice()), unplaced.len()) } else { (None, free) };
            preemption::preempt_for(state, record, group, only, count, &taken, self);
        }
        if diff.update_deferred {
            for id in reconcile_system::continue_update(state, record, group, &rules, unplaced.len()) {
                // Some of these allocations may already have been preempted.
                if self.stopping.insert(id) {
                    self.future_capacity.release(state.allocs.get(id).unwrap());
                    self.summary.stops.insert(id);
                }
            }
        }
    }
}

/// Returns the group's allocations that are neither terminal nor lost.
fn present<'s>(state: &'s State, record: &'s JobRecord, group: &'s str) -> impl Iterator<Item = &'s Alloc> {
    let all = state.allocs.iter().map(|(_, alloc)| alloc);
    all.filter(move |alloc| {
        *alloc.job == *record.key && *alloc.group == *group && !alloc.is_terminal() && !alloc.lost
    })
}
