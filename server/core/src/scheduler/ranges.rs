//! Groups consecutive slots on the same node into one plan entry.

use proto::ids::NodeId;

use crate::state::{PlaceReason, SlotRange, State};

/// Returns whether `reason` continues the range, which means that it differs only by the range's own allocations
/// on the node.
fn is_next(range: &SlotRange, reason: &PlaceReason) -> bool {
    *reason == PlaceReason { anti_affinity: range.reason.anti_affinity + range.count, ..range.reason }
}

/// Merges placements of consecutive slots on the same node into ranges.
pub(super) fn ranges_of(state: &State, mut placed: Vec<(NodeId, u32, PlaceReason)>) -> Vec<SlotRange> {
    placed.sort_unstable_by_key(|(node, index, _)| (*node, *index));
    let mut ranges: Vec<SlotRange> = Vec::new();
    for (node, index, reason) in placed {
        match ranges.last_mut() {
            Some(range)
                if range.node == node
                    && range.first_index + range.count == index
                    && is_next(range, &reason) =>
            {
                range.count += 1;
            }
            _ => {
                let generation =
                    state.nodes.get(&node).map_or(Default::default(), |record| record.generation);
                ranges.push(SlotRange { node, generation, first_index: index, count: 1, reason });
            }
        }
    }
    ranges
}
