//! A reference model of placement, written from `docs/reference/job-file.md` and `ARCHITECTURE.md`. It places one
//! allocation at a time, evaluates every node, recomputes everything from the records, and picks the node
//! with the smallest score tuple.
//!
//! The model has no node table, node classes, heaps or caches, so it cannot share their bugs.

mod capacity;
mod depends;
mod preemption;
mod rank;
mod reconcile;
mod reconcile_system;
mod reservations;
mod rollout;
mod rules;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::{AllocId, JobKey, JobVersion, NodeId};
use proto::model::{Desired, Group, Order};
use server_core::state::{Alloc, JobRecord, Replacement, Role, State};

use capacity::ClusterCapacity;
use rank::Ranking;
use reconcile::{GroupDiff, SlotRequest};
pub use reservations::{Reservations, update_reservations};
use rollout::Verdicts;
use rules::Rules;

/// A slot, identified by job, group and index.
pub type Slot = (JobKey, String, u32);

/// A new allocation.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Placement {
    pub slot: Slot,
    pub node: NodeId,
    pub version: JobVersion,
    pub replacement: Option<Replacement>,
}

/// A scheduling decision in a form that is easy to compare.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Summary {
    pub placements: BTreeSet<Placement>,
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
        let verdicts = Verdicts::of(state, record);
        diffs.extend(
            groups.into_iter().map(|group| (record, diff_of(state, record, &group, &verdicts), group)),
        );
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

/// Returns the nodes that can fit another allocation of the group now, regardless of reservations.
pub fn fitting_nodes(state: &State, record: &JobRecord, group: &str, version: JobVersion) -> Vec<NodeId> {
    let rules = Rules::of_version(record, group, version);
    let taken: Vec<NodeId> = present(state, record, group).map(|alloc| alloc.node).collect();
    rules.fitting_nodes(state, &ClusterCapacity::of(state), &Reservations::default(), &taken)
}

/// Returns whether any slot of the group is tied to one node.
pub fn is_bound(record: &JobRecord, group: &str) -> bool {
    let spec = &record.current().job.groups[group];
    let has_data = |index| volumes::node_of(record, group, index, record.current().version).is_some();
    spec.kind.is_per_node() || (0..spec.count).any(has_data)
}

/// Returns the placements and stops that a group needs.
fn diff_of(state: &State, record: &JobRecord, group: &str, verdicts: &Verdicts) -> GroupDiff {
    let spec = record.current().job.groups.get(group);
    let mut diff = match spec.filter(|_| !record.stopped) {
        Some(spec) if spec.kind.is_per_node() => reconcile_system::of(state, record, group, verdicts),
        Some(_) => GroupDiff::of(state, record, group, verdicts),
        None => {
            // The group was removed or its job was stopped.
            let live = record.live.iter().map(|id| state.allocs.get(*id).unwrap());
            let desired = live.filter(|alloc| *alloc.group == *group && alloc.desired == Desired::Run);
            let stops = desired.filter(|alloc| !outlives_group(record, alloc));
            GroupDiff { stops: stops.map(|alloc| alloc.id).collect(), ..GroupDiff::default() }
        }
    };
    diff.requests.retain(|_| !verdicts.may_fail);
    diff
}

/// A removed group may only have been renamed. Its occupants therefore run until the deployment has succeeded,
/// if they can overlap with the new groups.
fn outlives_group(record: &JobRecord, alloc: &Alloc) -> bool {
    let current = record.current();
    let mut ports = current.job.groups.values().flat_map(|group| group.ports.values());
    let can_overlap = record.spec_of(alloc).is_some_and(|spec| spec.stop_first_reason().is_none())
        && !ports.any(|port| port.number.is_some_and(|number| alloc.holds_port(number)));
    !record.stopped && current.deployment.keeps_fallback() && alloc.is_occupant() && can_overlap
}

impl Planner<'_> {
    fn decide_group(&mut self, record: &JobRecord, group: &str, diff: &GroupDiff) {
        let versions: BTreeSet<JobVersion> = diff.requests.iter().map(|request| request.version).collect();
        let mut unplaced: Vec<&SlotRequest> = Vec::new();
        for version in versions {
            let requests = diff.requests.iter().filter(|request| request.version == version).collect();
            unplaced.extend(self.place(record, group, &Rules::of_version(record, group, version), requests));
        }
        let waits = diff.blocked + unplaced.len() as u32;
        if waits > 0 {
            self.summary.waits.insert((record.key.as_ref().clone(), group.to_owned()), waits);
        }
        if !unplaced.is_empty() {
            self.summary.waiting.insert(record.key.as_ref().clone());
        }
        // A fallback does not preempt.
        unplaced.retain(|request| request.version == record.current().version);
        if !unplaced.is_empty() && self.state.settings.preemption {
            // Allocations that can run on any node take precedence.
            let free = unplaced.iter().filter(|request| request.only.is_none()).count();
            let only: Vec<NodeId> = unplaced.iter().filter_map(|request| request.only).collect();
            let (only, count) =
                if free == 0 { (Some(only.as_slice()), unplaced.len()) } else { (None, free) };
            preemption::preempt_for(self.state, record, group, only, count, &self.taken(record, group), self);
        }
    }

    /// Places the requests for one version, and returns those that fit nowhere.
    fn place<'r>(
        &mut self,
        record: &JobRecord,
        group: &str,
        rules: &Rules<'_>,
        mut requests: Vec<&'r SlotRequest>,
    ) -> Vec<&'r SlotRequest> {
        let state = self.state;
        // A replacement that stops first stays on its node, unless it failed there or the placement rules changed.
        requests.retain(|request| {
            let Some(replace) = request.replaces else { return true };
            let old = state.allocs.get(replace.old).unwrap();
            let stays = replace.replacement.order == Order::StopFirst
                && request.avoid != Some(old.node)
                && record.spec_of(old).is_some_and(|spec| spec.placement == rules.group.placement);
            !(stays && self.take_over(record, rules, request))
        });
        // Nodes are ranked by the allocations that remain after the rollout.
        let is_replaced = |old: &Alloc| {
            let mut replaced = requests.iter().filter_map(|request| request.replaces);
            record.replacement_of(group, old.index).is_some() || replaced.any(|it| it.old == old.id)
        };
        let remaining = present(state, record, group)
            .filter(|alloc| alloc.role != Role::Leaving && !(alloc.is_occupant() && is_replaced(alloc)));
        let mut remaining: Vec<NodeId> = remaining.map(|alloc| alloc.node).collect();
        let fitting =
            |it: &Self| rules.fitting_nodes(state, &it.capacity, &it.reservations, &it.taken(record, group));
        let ranking = Ranking::of(state, rules, &self.capacity, &fitting(self));
        requests.retain(|request| {
            let node = ranking.choose(state, request, &fitting(self), &remaining, &self.capacity);
            let Some(node) = node else { return true };
            let slot = (record.key.as_ref().clone(), group.to_owned(), request.index);
            let replacement = request.replaces.map(|it| it.replacement);
            // On its occupant's node, a replacement on hold reserves only the difference.
            let held = request.replaces.filter(|it| it.replacement.order == Order::StopFirst);
            let shared = held.map(|it| state.allocs.get(it.old).unwrap()).filter(|old| old.node == node);
            let need = shared.map(|old| capacity::beyond(&rules.group, old));
            self.add(
                Placement { slot, node, version: request.version, replacement },
                need.as_ref().unwrap_or(&rules.group),
            );
            remaining.push(node);
            false
        });
        // If no node can take a second allocation, the replacement stops first.
        requests.retain(|request| !self.take_over(record, rules, request));
        requests
    }

    /// Places a replacement on hold on the node of its occupant. Returns whether that is allowed and fits.
    fn take_over(&mut self, record: &JobRecord, rules: &Rules<'_>, request: &SlotRequest) -> bool {
        let Some(replace) = request.replaces.filter(|it| it.may_take_over) else { return false };
        let old = self.state.allocs.get(replace.old).unwrap();
        let (node, need) = (old.node, capacity::beyond(&rules.group, old));
        let others = present(self.state, record, &old.group).filter(|alloc| alloc.index != old.index);
        let others: Vec<NodeId> = others.map(|alloc| alloc.node).collect();
        let fits = request.only.is_none_or(|only| only == node)
            && rules.eligible_nodes(self.state, &others).contains(&node)
            && self.reservations.allow(node, record, &old.group)
            && self.capacity.node(node).fits(&need);
        if fits {
            let slot = (record.key.as_ref().clone(), old.group.to_string(), old.index);
            let replacement = Some(Replacement { order: Order::StopFirst, ..replace.replacement });
            self.add(Placement { slot, node, version: request.version, replacement }, &need);
        }
        fits
    }

    fn add(&mut self, placement: Placement, need: &Group) {
        self.capacity.take(placement.node, need);
        self.future_capacity.take(placement.node, need);
        self.summary.placements.insert(placement);
    }

    /// Returns the nodes of the group's allocations, including stopping ones and this decision's placements.
    fn taken(&self, record: &JobRecord, group: &str) -> Vec<NodeId> {
        let placed =
            self.summary.placements.iter().filter(|it| it.slot.0 == *record.key && it.slot.1 == group);
        present(self.state, record, group).map(|alloc| alloc.node).chain(placed.map(|it| it.node)).collect()
    }
}

/// Returns the group's allocations that are neither terminal nor lost.
fn present<'s>(state: &'s State, record: &'s JobRecord, group: &'s str) -> impl Iterator<Item = &'s Alloc> {
    let all = state.allocs.iter().map(|(_, alloc)| alloc);
    all.filter(move |alloc| {
        *alloc.job == *record.key && *alloc.group == *group && !alloc.is_terminal() && !alloc.lost
    })
}
