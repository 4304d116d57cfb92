//! A reference model of placement, written from `docs/reference/job-file.md` and `ARCHITECTURE.md`. It places one
//! allocation at a time, evaluates every node, recomputes everything from the records, and picks the node
//! with the smallest score tuple.
//!
//! The model has no node table, node classes, heaps or caches, so it cannot share their bugs. It does not
//! cover rollouts, which `tests/promises` checks against the guides.

mod capacity;
mod depends;
mod holds;
mod preemption;
mod rank;
mod reconcile;
mod reconcile_system;
mod reservations;
mod rules;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::{AllocId, JobKey, JobVersion, NodeId};
use proto::model::{Desired, Resources};
use server_core::state::{Alloc, JobRecord, Role, State};

use capacity::ClusterCapacity;
use holds::Holds;
use rank::Ranking;
use reconcile::{GroupDiff, SlotRequest};
pub use reconcile_system::empty_slots;
pub use reservations::{Reservations, update_reservations};
use rules::Rules;
pub use volumes::awaits_removed_writer;

/// A slot, identified by job, group and index.
pub type Slot = (JobKey, String, u32);

/// A new allocation.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Placement {
    pub slot: Slot,
    pub node: NodeId,
    pub version: JobVersion,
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

/// Returns whether the model covers a state: no job replaces running allocations or has an unfinished deployment
/// that can fail.
pub fn covers(state: &State) -> bool {
    state.jobs.iter().filter(|(_, record)| !record.stopped).all(|(_, record)| {
        let current = record.current();
        let is_settled = |alloc: &Alloc| {
            let is_batch = current.job.groups.get(&*alloc.group).is_some_and(|spec| spec.kind.is_batch());
            is_batch || (current.has_spec_of(alloc) && !state.nodes.is_draining(alloc.node))
        };
        let mut active =
            record.live.iter().map(|id| state.allocs.get(*id).unwrap()).filter(|it| it.is_active());
        (!current.deployment.is_gated() || current.deployment.is_successful())
            && active.all(|alloc| alloc.is_occupant() && is_settled(alloc))
    })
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

    let mut holds = Holds::new(state);
    for groups in diffs.chunk_by(|one, next| one.0.key == next.0.key) {
        let record = groups[0].0;
        holds.begin_job(record, &mut [&mut planner.capacity, &mut planner.future_capacity]);

        for (_, diff, group) in groups {
            planner.decide_group(record, group, diff, &mut holds);
        }
        planner.hold(record, &mut holds);
    }
    (planner.summary, planner.reservations)
}

/// Returns the nodes that can fit another allocation of the group now, regardless of reservations.
pub fn fitting_nodes(state: &State, record: &JobRecord, group: &str, version: JobVersion) -> Vec<NodeId> {
    let rules = Rules::of_version(record, group, version);
    let taken: Vec<NodeId> = present(state, record, group).map(|alloc| alloc.node).collect();

    let (mut holds, mut capacity) = (Holds::new(state), ClusterCapacity::of(state));
    holds.begin_job(record, &mut [&mut capacity]);
    if holds::apply_to(record, group, &diff_of(state, record, group).requests) {
        holds.hold(record, &[], &mut [&mut capacity]);
    }

    rules.fitting_nodes(state, &capacity, &Reservations::default(), &taken)
}

/// Returns the resources that empty slots hold on a node, and on which a preemption for this job cannot count.
pub fn held_against(state: &State, record: &JobRecord, node: NodeId) -> Vec<Resources> {
    let (mut holds, mut capacity) = (Holds::new(state), ClusterCapacity::of(state));
    holds.begin_job(record, &mut [&mut capacity]);
    holds.hold(record, &[], &mut [&mut capacity]);

    holds.held.iter().filter(|(_, at, _)| *at == node).map(|(.., spec)| spec.resources()).collect()
}

/// Returns whether any slot of the group is tied to one node.
pub fn is_bound(record: &JobRecord, group: &str) -> bool {
    let spec = &record.current().job.groups[group];
    let has_data = |index| volumes::node_of(record, group, index, record.current().version).is_some();
    spec.kind.is_per_node() || (0..spec.count).any(has_data)
}

/// Returns the placements and stops that a group needs.
fn diff_of(state: &State, record: &JobRecord, group: &str) -> GroupDiff {
    let spec = record.current().job.groups.get(group);
    let mut diff = match spec.filter(|_| !record.stopped) {
        Some(spec) if spec.kind.is_per_node() => reconcile_system::of(state, record, group),
        Some(_) => GroupDiff::of(state, record, group),
        None => {
            // The group was removed or its job was stopped.
            let live = record.live.iter().map(|id| state.allocs.get(*id).unwrap());
            let desired = live.filter(|alloc| *alloc.group == *group && alloc.desired == Desired::Run);
            GroupDiff { stops: desired.map(|alloc| alloc.id).collect(), ..GroupDiff::default() }
        }
    };
    diff.requests.retain(|request| !volumes::awaits_removed_writer(state, record, group, request.only));
    diff
}

impl Planner<'_> {
    /// Holds the capacity of the job's empty slots that this decision has not placed.
    fn hold(&mut self, record: &JobRecord, holds: &mut Holds<'_>) {
        let placed = Vec::from_iter(&self.summary.placements);
        holds.hold(record, &placed, &mut [&mut self.capacity, &mut self.future_capacity]);
    }

    fn release(&mut self, record: &JobRecord, holds: &mut Holds<'_>) {
        holds.release(record, &mut [&mut self.capacity, &mut self.future_capacity]);
    }

    fn decide_group(&mut self, record: &JobRecord, group: &str, diff: &GroupDiff, holds: &mut Holds<'_>) {
        if holds::apply_to(record, group, &diff.requests) {
            self.hold(record, holds);
        }
        let unplaced = self.place(record, group, &diff.requests);
        self.release(record, holds);

        let waits = diff.blocked + unplaced.len() as u32;
        if waits > 0 {
            self.summary.waits.insert((record.key.as_ref().clone(), group.to_owned()), waits);
        }
        if !unplaced.is_empty() {
            self.summary.waiting.insert(record.key.as_ref().clone());
        }
        if !unplaced.is_empty() && self.state.settings.preemption {
            // Allocations that can run on any node take precedence.
            let free = unplaced.iter().filter(|request| request.only.is_none()).count();
            let only: Vec<NodeId> = unplaced.iter().filter_map(|request| request.only).collect();
            let (only, count) =
                if free == 0 { (Some(only.as_slice()), unplaced.len()) } else { (None, free) };

            self.hold(record, holds);
            preemption::preempt_for(self.state, record, group, only, count, &self.taken(record, group), self);
            self.release(record, holds);
        }
    }

    /// Places the requests, and returns those that fit nowhere.
    fn place<'r>(
        &mut self,
        record: &JobRecord,
        group: &str,
        requests: &'r [SlotRequest],
    ) -> Vec<&'r SlotRequest> {
        if requests.is_empty() {
            return Vec::new();
        }
        let (state, rules) = (self.state, Rules::of(record, group));
        let remaining = present(state, record, group).filter(|alloc| alloc.role != Role::Leaving);
        let mut remaining: Vec<NodeId> = remaining.map(|alloc| alloc.node).collect();
        let fitting =
            |it: &Self| rules.fitting_nodes(state, &it.capacity, &it.reservations, &it.taken(record, group));
        let leaving = present(state, record, group).filter(|alloc| alloc.role == Role::Leaving);
        let ranking = Ranking::of(state, &rules, &self.capacity, &fitting(self), leaving.cloned().collect());
        let mut unplaced = Vec::new();
        for request in requests {
            let Some(node) = ranking.choose(state, request, &fitting(self), &remaining, &self.capacity)
            else {
                unplaced.push(request);
                continue;
            };
            self.add_placement(record, group, request.index, node);
            remaining.push(node);
        }

        // Only a reservation for a higher priority keeps a slot from the capacity that is held for it.
        unplaced.retain(|request| {
            let reservations = self.reservations.above(record.current().job.priority);
            let fitting =
                rules.fitting_nodes(state, &self.capacity, &reservations, &self.taken(record, group));
            let node =
                request.only.filter(|node| holds::is_held(record, group, request) && fitting.contains(node));

            node.inspect(|node| self.add_placement(record, group, request.index, *node)).is_none()
        });
        unplaced
    }

    fn add_placement(&mut self, record: &JobRecord, group: &str, index: u32, node: NodeId) {
        let current = record.current();
        self.capacity.take(node, &current.job.groups[group]);
        self.future_capacity.take(node, &current.job.groups[group]);

        let slot = (record.key.as_ref().clone(), group.to_owned(), index);
        self.summary.placements.insert(Placement { slot, node, version: current.version });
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
