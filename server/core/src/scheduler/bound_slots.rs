//! Holds the capacity of a service's empty slots on the nodes with their data, because they can start nowhere else.

use proto::ids::NodeId;
use proto::model::JobType;

use super::capacity::ProposedCapacity;
use super::decision::PlacementInfo;
use super::filter::Request;
use super::filter::cache::FeasibilityCache;
use super::reconcile::{GroupDiff, SlotRequest};
use crate::state::{Alloc, JobRecord, State};

/// Returns the slots that have no capacity on the node of their data, and will start again by themselves.
pub(super) fn empty_slots<'s>(
    state: &'s State,
    record: &'s JobRecord,
) -> impl Iterator<Item = (&'s str, u32, NodeId)> {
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

/// `placed` are the job's placements in this decision.
pub(super) fn hold_capacity(
    state: &State,
    record: &JobRecord,
    placed: &[PlacementInfo],
    capacity: &mut ProposedCapacity<'_>,
    cache: &mut FeasibilityCache,
) {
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

/// Returns whether `slot` is empty and tied to the node on which this module or `colocation` holds its capacity.
pub(super) fn is_held(record: &JobRecord, group: &str, slot: &SlotRequest) -> bool {
    let job = &record.current().job;
    let node = match job.groups.get(group).map(|spec| spec.kind) {
        Some(kind) if job.colocate && !kind.is_per_node() => record.node,
        Some(JobType::Service) => record.bound_node(group, slot.index),
        _ => None,
    };

    slot.replaces.is_none() && node.is_some() && slot.only == node
}
