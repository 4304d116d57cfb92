//! Predicts whether the next decision can reschedule a failed group. `run`, `status` and `why` all use this
//! prediction.

use crate::scheduler::capacity::ProposedCapacity;
use crate::scheduler::dependencies;
use crate::scheduler::filter::Request;
use crate::scheduler::filter::cache::FeasibilityCache;
use crate::state::{JobRecord, State};

/// The predicted result of rescheduling a failed slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextReschedule {
    /// A node can take the replacement.
    Feasible,
    /// No node fits now, for the given reason. The slot is retried when capacity becomes available.
    Blocked(String),
}

/// Predicts whether one more allocation of a group can be placed.
///
/// Scans the nodes until one fits, unless the scheduler has already recorded a wait.
#[must_use]
pub fn next_reschedule(state: &State, record: &JobRecord, group: &str) -> NextReschedule {
    let memory = record.group(group);
    // A failed slot ignores dependencies, so a wait for a dependency does not apply to it.
    let wait = memory.and_then(|memory| memory.wait.as_ref());
    if let Some(wait) = wait.filter(|_| !dependencies::has_unmet_dependency(state, record, group)) {
        return NextReschedule::Blocked(wait.message.clone());
    }
    // The current version no longer has this group, so nothing needs to be placed.
    let Some(request) = Request::new(state, record, group, &mut FeasibilityCache::default()) else {
        return NextReschedule::Feasible;
    };
    let capacity = ProposedCapacity::new(state);
    match capacity.table.fitting(request.need).any(|(row_index, _)| request.fits(state, row_index, &capacity))
    {
        true => NextReschedule::Feasible,
        false => NextReschedule::Blocked(super::explain_unplaced(state, &request, &capacity)),
    }
}
