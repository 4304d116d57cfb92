//! Groups consecutive slots on the same node into one plan entry.

use proto::ids::NodeId;

use crate::state::{PlaceReason, PlanRun, State};

/// Returns whether `reason` continues the run, which means that it differs only by the run's own allocations
/// on the node.
fn is_next(run: &PlanRun, reason: &PlaceReason) -> bool {
    *reason == PlaceReason { anti_affinity: run.reason.anti_affinity + run.count, ..run.reason }
}

/// Merges placements of consecutive slots on the same node into runs.
pub(super) fn runs_of(state: &State, mut placed: Vec<(NodeId, u32, PlaceReason)>) -> Vec<PlanRun> {
    placed.sort_unstable_by_key(|(node, index, _)| (*node, *index));
    let mut runs: Vec<PlanRun> = Vec::new();
    for (node, index, reason) in placed {
        match runs.last_mut() {
            Some(run)
                if run.node == node && run.first_index + run.count == index && is_next(run, &reason) =>
            {
                run.count += 1;
            }
            _ => {
                let generation =
                    state.nodes.get(&node).map_or(Default::default(), |record| record.generation);
                runs.push(PlanRun { node, generation, first_index: index, count: 1, reason });
            }
        }
    }
    runs
}
