//! Places system groups. Each allocation has a fixed node, so only feasibility is checked.

use std::collections::BTreeSet;

use proto::ids::NodeId;

use super::capacity::ProposedCapacity;
use super::explain;
use super::filter::Request;
use super::place::PlacementResult;
use super::reconcile::{GroupDiff, SlotRequest};
use super::score::{Choice, Selection};
use crate::state::State;

/// Places each open slot on its assigned node, if it fits.
pub(super) fn place_slots(
    state: &State,
    request: &Request,
    diff: &GroupDiff,
    capacity: &mut ProposedCapacity<'_>,
) -> PlacementResult {
    let mut outcome = PlacementResult::default();
    let mut full: BTreeSet<NodeId> = BTreeSet::new();
    for slot_request in &diff.place {
        let Some(node) = slot_request.only else { continue };
        match take(state, request, capacity, node) {
            Some(choice) => {
                let taken = Selection { choice, runner_up: None };
                outcome.record(state, request, slot_request, &taken, capacity, 1);
            }
            None => {
                full.insert(node);
                outcome.unplaced.push(*slot_request);
            }
        }
    }
    if !full.is_empty() {
        outcome.message = explain::explain_unplaced_on(state, request, capacity, |node| full.contains(&node));
    } else if diff.has_no_nodes {
        outcome.message = explain::explain_unplaced(state, request, capacity);
    }
    outcome
}

fn take(
    state: &State,
    request: &Request,
    capacity: &mut ProposedCapacity<'_>,
    node: NodeId,
) -> Option<Choice> {
    let row_index = capacity.table.index_of(node)?;
    if !request.fits(state, row_index, capacity) {
        return None;
    }
    capacity.take(row_index, node, request);
    Some(Choice::only(node, row_index))
}

/// Returns whether a slot that is tied to one of `freed_nodes` now fits there. This covers system allocations
/// and slots with bound volumes.
pub(super) fn may_fit(
    state: &State,
    request: &Request,
    capacity: &ProposedCapacity<'_>,
    slot_requests: &[SlotRequest],
    freed_nodes: &BTreeSet<NodeId>,
) -> bool {
    let nodes = slot_requests
        .iter()
        .filter_map(|slot_request| slot_request.only)
        .filter(|node| freed_nodes.contains(node));
    nodes
        .filter_map(|node| capacity.table.index_of(node))
        .any(|row_index| request.fits(state, row_index, capacity))
}
