//! Holds the capacity of the empty slots that can start on only one node: those of a service with data, and those of a
//! colocated job.

use proto::ids::NodeId;
use proto::model::JobType;

use super::capacity::ProposedCapacity;
use super::colocation;
use super::decision::PlacementInfo;
use super::filter::Request;
use super::filter::cache::FeasibilityCache;
use super::preparation::Preparations;
use super::reconcile::{GroupDiff, SlotRequest};
use crate::state::{Alloc, JobRecord, State};

/// The jobs whose holds are not subtracted yet, lowest priority first.
#[derive(Default)]
pub(super) struct Holders<'s> {
    pending: Vec<&'s JobRecord>,
}

impl<'s> Holders<'s> {
    /// Finds the colocated jobs that have a node, and the jobs with an empty slot that has data.
    pub(super) fn new(state: &'s State) -> Self {
        let holds =
            |record: &&JobRecord| record.node.is_some() || empty_slots(state, record).next().is_some();

        let candidates = state.job_indexes.bindable.iter().filter_map(|key| state.jobs.get(key));
        let mut pending: Vec<&JobRecord> = candidates.map(AsRef::as_ref).filter(holds).collect();
        pending.sort_by_key(|record| record.current().job.priority);
        Self { pending }
    }

    /// Subtracts the holds of the other jobs with the same or a higher priority, and releases the job's own. Jobs must
    /// begin in the order of descending priority.
    pub(super) fn begin_job(
        &mut self,
        record: &JobRecord,
        preparations: Option<&Preparations>,
        capacity: &mut ProposedCapacity<'_>,
        cache: &mut FeasibilityCache,
    ) {
        let priority = record.current().job.priority;
        while let Some(holder) = self.pending.pop_if(|it| it.current().job.priority >= priority) {
            hold_job(holder, preparations, capacity, cache);
        }

        capacity.release(&record.key);
    }
}

/// Holds the capacity of a job for which nothing has been placed.
pub(super) fn hold_job(
    record: &JobRecord,
    preparations: Option<&Preparations>,
    capacity: &mut ProposedCapacity<'_>,
    cache: &mut FeasibilityCache,
) {
    let state = capacity.state;
    let target = preparations.and_then(|all| all.target(&record.key));

    match target.or(record.node) {
        Some(node) => colocation::hold_capacity(state, record, (node, &[]), capacity, cache),
        None => hold_bound_slots(record, &[], capacity, cache),
    }
}

/// Returns the slots that have no capacity on the node of their data, and will start again by themselves.
fn empty_slots<'s>(state: &'s State, record: &'s JobRecord) -> impl Iterator<Item = (&'s str, u32, NodeId)> {
    record.volumes.iter().filter(move |&(group, index, node)| {
        let job = &record.current().job;
        let is_filled = record.filled.get(group).is_some_and(|slots| slots.contains_key(&index));
        // A colocated job holds the capacity of all its slots together.
        if is_filled || record.stopped || job.colocate {
            return false;
        }

        let is_wanted =
            job.groups.get(group).is_some_and(|spec| spec.kind == JobType::Service && index < spec.count);
        let has_ended = record.group(group).is_some_and(|slots| {
            slots.done.contains(&index) || slots.failed.get(&index).is_some_and(|slot| slot.due.is_none())
        });
        let is_stopping =
            |alloc: &Alloc| *alloc.group == *group && alloc.index == index && alloc.holds_resources;

        is_wanted
            && !has_ended
            && record.bound_node(group, index) == Some(node)
            && !state.live_allocs(record).any(is_stopping)
    })
}

/// Holds the capacity of the job's empty slots that have data. `placed` are the job's placements in this decision.
pub(super) fn hold_bound_slots(
    record: &JobRecord,
    placed: &[PlacementInfo],
    capacity: &mut ProposedCapacity<'_>,
    cache: &mut FeasibilityCache,
) {
    let state = capacity.state;
    for (group, index, node) in empty_slots(state, record) {
        let is_placed = placed.iter().any(|placement| placement.group == group && placement.index == index);
        let version = record.slot_version(group, index).unwrap_or(record.current());

        if !is_placed && let Some(request) = Request::for_version(state, record, (version, group), cache) {
            capacity.hold(node, request);
        }
    }
}

/// Returns whether a group may use the capacity that is held for its job: it fills a held slot, or it is a batch
/// group, which such a slot may be waiting for.
pub(super) fn may_use_held_capacity(record: &JobRecord, diff: &GroupDiff) -> bool {
    let is_batch = record.current().job.groups.get(&diff.group).is_some_and(|spec| spec.kind.is_batch());
    is_batch || diff.place.iter().any(|slot| is_held(record, &diff.group, slot))
}

/// Returns whether `slot` is empty and tied to the node on which its capacity is held.
pub(super) fn is_held(record: &JobRecord, group: &str, slot: &SlotRequest) -> bool {
    let job = &record.current().job;
    let node = match job.groups.get(group).map(|spec| spec.kind) {
        Some(kind) if job.colocate && !kind.is_per_node() => record.node,
        Some(JobType::Service) => record.bound_node(group, slot.index),
        _ => None,
    };

    slot.replaces.is_none() && node.is_some() && slot.only == node
}
