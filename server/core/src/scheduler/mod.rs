//! The scheduler: turns changed jobs into one plan of placements and stops. A second run on the resulting
//! state plans nothing.

mod capacity;
mod decision;
mod dependencies;
mod dry_run;
mod explain;
mod filter;
mod place;
mod place_system;
pub mod plan_split;
mod precedence;
mod preemption;
mod queue;
mod reconcile;
mod reservation;
mod runs;
mod scheduler_state;
mod score;
mod simulate_loss;
mod system;

pub use decision::{Decision, NodeScore, PlacementInfo};
pub use dependencies::{has_unmet_dependency, with_progress};
pub use dry_run::{DryRun, GroupDryRun, dry_run};
pub use explain::advice::{Shortage, advice};
pub use explain::next_reschedule::{NextReschedule, next_reschedule};
pub use precedence::Precedence;
pub use queue::SchedulingQueue;
pub use scheduler_state::SchedulerState;
pub use simulate_loss::{GroupLoss, Loss, simulate_loss};
pub use system::{DesiredSlots, desired_slots};

use std::collections::BTreeSet;
use std::sync::Arc;

use proto::ids::{JobKey, NodeId};
use proto::model::StopReason;
use proto::time::Timestamp;

use crate::state::{JobRecord, PlanItem, PlanStop, PlanWait, State};
use capacity::ProposedCapacity;
use filter::Request;
use filter::cache::FeasibilityCache;
use place::{PlacementResult, place_slots};
use preemption::Preemptions;
use reconcile::{GroupDiff, SlotRequest, continue_system_update, reconcile};
use runs::runs_of;

/// Schedules `jobs` in the given order without any state from earlier runs. See [`schedule_with`].
#[must_use]
pub fn schedule(state: &State, jobs: &[JobKey], now: Timestamp) -> Decision {
    schedule_with(state, jobs, now, &mut SchedulerState::default())
}

/// Schedules `jobs` in the given order, honoring and updating the reservations in `memory`.
///
/// The caller sets the plan's leader epoch and sequence number. Unknown jobs are skipped. The result is
/// deterministic. Each group that needs a placement costs one scan of all nodes.
#[must_use]
pub fn schedule_with(
    state: &State,
    jobs: &[JobKey],
    now: Timestamp,
    memory: &mut SchedulerState,
) -> Decision {
    schedule_scored(state, jobs, now, memory, 0)
}

/// Like `schedule_with`, but also records the three best nodes and their scores for the first `scores`
/// placements of each group. Each of these costs one more pass over the candidates.
#[must_use]
pub fn schedule_scored(
    state: &State,
    jobs: &[JobKey],
    now: Timestamp,
    memory: &mut SchedulerState,
    scores: usize,
) -> Decision {
    let mut decision = Decision::default();
    let SchedulerState { feasibility_cache: cache, reservations, fences } = &mut *memory;
    let mut diffs: Vec<(&Arc<JobRecord>, GroupDiff)> = Vec::new();
    for record in jobs.iter().filter_map(|key| state.jobs.get(key)) {
        diffs.extend(reconcile(state, record, now, fences, cache).into_iter().map(|diff| (record, diff)));
    }
    // Collect all stops first, so that preemption also sees those of jobs later in the order.
    decision.plan.stops.extend(diffs.iter().flat_map(|(_, diff)| &diff.stop));
    let mut preemptions = Preemptions::new(&decision.plan.stops);
    reservations.refresh(state);
    let mut capacity = ProposedCapacity::with_reservations(state, reservations);
    for (record, diff) in diffs {
        decision.plan.updates.extend(&diff.update);
        if let Some(due) = diff.wake_at {
            let at = decision.wake_at.entry(record.key.as_ref().clone()).or_insert(due);
            *at = due.min(*at);
        }
        let result = place_group(state, record, &diff, &mut capacity, cache, scores, &mut decision);
        if !result.slots.is_empty() && state.settings.preemption {
            preemptions.preempt_for(state, record, &diff, &result, &mut capacity, cache);
        }
        if diff.update_deferred {
            let stops = continue_system_update(state, record, &diff.group, result.slots.len(), cache);
            decision.plan.stops.extend(preemptions.add_stops(stops));
        }
    }
    decision.plan.stops.extend(preemptions.into_stops(state, &capacity));
    let remaining_reservations = capacity.into_reservations();
    decision.has_reservations = !remaining_reservations.is_empty();
    memory.reservations = remaining_reservations;
    decision
}

/// Returns whether a blocked job may now fit on one of `freed_nodes`.
#[must_use]
pub fn may_fit(
    state: &State,
    key: &JobKey,
    freed_nodes: &BTreeSet<NodeId>,
    now: Timestamp,
    memory: &mut SchedulerState,
) -> bool {
    let Some(record) = state.jobs.get(key) else { return false };
    let SchedulerState { feasibility_cache: cache, reservations, fences } = memory;
    let capacity = ProposedCapacity::with_reservations(state, reservations);
    let diffs = reconcile(state, record, now, fences, cache);
    diffs.iter().filter(|diff| !diff.place.is_empty()).any(|diff| {
        let Some(request) = Request::new(state, record, &diff.group, cache) else { return false };
        if place_system::may_fit(state, &request, &capacity, &diff.place, freed_nodes) {
            return true;
        }
        if diff.place.iter().all(|slot_request| slot_request.only.is_some()) {
            return false;
        }
        let mut row_indexes = freed_nodes.iter().filter_map(|id| capacity.table.index_of(*id));
        row_indexes.any(|row_index| request.fits(state, row_index, &capacity))
    })
}

/// The result of placing one group, as input for preemption.
struct Unplaced {
    slots: Vec<SlotRequest>,
    /// The nodes that received the group's other allocations.
    placed: Vec<NodeId>,
}

/// Places a group's missing allocations, and records a wait for those that cannot be placed.
fn place_group(
    state: &State,
    record: &JobRecord,
    diff: &GroupDiff,
    capacity: &mut ProposedCapacity<'_>,
    cache: &mut FeasibilityCache,
    scores: usize,
    decision: &mut Decision,
) -> Unplaced {
    if !record.current().job.groups.contains_key(&diff.group) {
        return Unplaced { slots: Vec::new(), placed: Vec::new() };
    }
    let key = record.key.as_ref();
    let PlacementResult { placed, mut details, unplaced, message: capacity_message } =
        place_slots(state, record, diff, capacity, cache, scores);
    let unplaced_count = u32::try_from(unplaced.len()).unwrap_or(u32::MAX);
    // A fenced allocation must stop before its replacement starts. When a migration finds a node, stop the
    // old allocation instead of placing.
    let (stops_first, placed): (Vec<_>, Vec<_>) =
        placed.into_iter().partition(|(_, index, _)| diff.stop_first.contains_key(index));
    details.truncate(placed.len());
    let stops_first = stops_first.iter().filter_map(|(_, index, _)| diff.stop_first.get(index));
    let stops_first = stops_first.map(|old| PlanStop { alloc: *old, reason: StopReason::Drained });
    decision.plan.stops.extend(stops_first);
    let capacity_message = match unplaced_count as usize <= diff.migrations && unplaced_count > 0 {
        true => format!("its node is draining, and no other node can take it: {capacity_message}"),
        false => capacity_message,
    };
    let reason = [diff.dependency_wait.as_str(), &diff.fence_wait, &diff.pause_wait, &capacity_message]
        .into_iter()
        .filter(|reason| !reason.is_empty());
    let message = reason.collect::<Vec<_>>().join("; ");
    decision.placements.extend(details);
    let lost = Unplaced { slots: unplaced, placed: placed.iter().map(|(node, ..)| *node).collect() };
    if !placed.is_empty() {
        let runs = runs_of(state, placed);
        let version = record.current().version;
        decision.plan.items.push(PlanItem { job: key.clone(), version, group: diff.group.clone(), runs });
    }
    if unplaced_count > 0 {
        decision.blocked.insert(key.clone());
    }
    // Slots that are blocked for other reasons are reported too, but freed capacity does not wake them.
    let unplaced_count = unplaced_count + diff.blocked;
    let before = record.group(&diff.group).and_then(|group| group.wait.as_ref());
    let unchanged = before.map_or(("", 0), |wait| (wait.message.as_str(), wait.count))
        == (message.as_str(), unplaced_count);
    if !unchanged && !record.stopped {
        let version = record.current().version;
        let group = diff.group.clone();
        decision.plan.waits.push(PlanWait {
            job: key.clone(),
            version,
            group,
            count: unplaced_count,
            message,
        });
    }
    lost
}

#[cfg(test)]
mod tests;
