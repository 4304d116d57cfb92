//! Finds nodes for the missing allocations of a group.

use proto::ids::NodeId;

use super::capacity::ProposedCapacity;
use super::decision::PlacementInfo;
use super::explain::volumes;
use super::filter::cache::FeasibilityCache;
use super::filter::{Request, group_allocs};
use super::place_system;
use super::reconcile::{GroupDiff, SlotRequest};
use super::score::{Candidates, Selection};
use crate::state::{JobRecord, PlaceReason, State};

/// The result of searching nodes for a group's open slots.
#[derive(Default)]
pub(super) struct PlacementResult {
    pub(super) placed: Vec<(NodeId, u32, PlaceReason)>,
    pub(super) details: Vec<PlacementInfo>,
    /// The slots for which no node was found.
    pub(super) unplaced: Vec<SlotRequest>,
    /// Why those slots are unplaced, or why a system group has no eligible node.
    pub(super) message: String,
}

/// Chooses a node for each open slot and subtracts the resources from `capacity`.
pub(super) fn place_slots(
    state: &State,
    record: &JobRecord,
    diff: &GroupDiff,
    capacity: &mut ProposedCapacity<'_>,
    cache: &mut FeasibilityCache,
    scores: usize,
) -> PlacementResult {
    // Usually no slot is open, so skip building the request.
    if diff.place.is_empty() && !diff.has_no_nodes {
        return PlacementResult::default();
    }
    let Some(mut request) = Request::new(state, record, &diff.group, cache) else {
        return PlacementResult::default();
    };
    if request.spec().kind.is_per_node() {
        return place_system::place_slots(state, &request, diff, capacity);
    }
    let mut outcome = PlacementResult::default();
    let existing = group_allocs(state, record, &diff.group);
    let mut candidates = Candidates::collect(state, &request, capacity, existing, diff.place.len());
    for slot_request in &diff.place {
        let scores = match outcome.details.len() < scores {
            true => candidates.scores(&request, capacity, slot_request),
            false => Vec::new(),
        };
        match candidates.take_best(&mut request, capacity, slot_request) {
            Some(taken) => {
                outcome.record(state, &request, slot_request, &taken, capacity, candidates.feasible());
                outcome.details.last_mut().into_iter().for_each(|details| details.scores.clone_from(&scores));
            }
            None => outcome.unplaced.push(*slot_request),
        }
    }
    if !outcome.unplaced.is_empty() {
        outcome.message = volumes::explain_unplaced_slots(state, &request, capacity, &outcome.unplaced);
    }
    outcome
}

impl PlacementResult {
    /// Records a placement.
    pub(super) fn record(
        &mut self,
        state: &State,
        request: &Request,
        slot_request: &SlotRequest,
        taken: &Selection,
        capacity: &ProposedCapacity<'_>,
        feasible: usize,
    ) {
        let choice = taken.choice;
        let item = PlacementInfo::new(
            &request.job,
            &request.group,
            slot_request,
            taken,
            choice.utilization_permille(capacity),
            feasible,
        );
        self.placed.push((choice.node, slot_request.index, item.reason(state.nodes.len())));
        self.details.push(item);
    }
}
