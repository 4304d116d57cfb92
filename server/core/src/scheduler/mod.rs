//! The scheduler: turns changed jobs into one plan of placements and stops. A second run on the resulting
//! state plans nothing.

mod capacity;
mod colocation;
mod crash_loop;
mod decision;
mod dependencies;
mod dry_run;
mod existing_data;
mod explain;
mod failed_start;
mod filter;
mod holds;
mod maintenance;
mod one_off;
mod place;
pub mod plan_split;
mod precedence;
mod preemption;
mod preparation;
mod queue;
mod rebalance;
mod reconcile;
mod reservation;
mod restore;
mod score;
mod simulate_loss;
mod system;
mod transfer;

pub use decision::{Decision, NodeScore, PlacementInfo};
pub use dependencies::{dependency_groups, has_unmet_dependency, with_progress};
pub use dry_run::{DryRun, GroupDryRun, check_canaries, dry_run, dry_run_on};
pub use existing_data::DataSearch;
pub use explain::advice::advice;
pub(crate) use explain::reschedule_blocker;
pub use failed_start::failed_starts;
pub use maintenance::awaited_maintenance;
pub use one_off::{OneOffPlacement, active_groups, place_one_off};
pub use precedence::Precedence;
pub use preparation::{Preparation, Preparations};
pub use queue::SchedulingQueue;
pub use rebalance::{RebalancePlan, plan_rebalance, shared_node_warnings};
pub(crate) use reconcile::{fits_elsewhere, stop_time_of};
pub use restore::{RestoreRequest, check_unreplicated, plan_restore};
pub use simulate_loss::{GroupLoss, Loss, simulate_loss};
pub use system::{DesiredSlots, desired_slots};
pub use transfer::{check_target, choose_target, plan_transfer};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proto::ids::{JobKey, JobVersion, NodeId};
use proto::time::Timestamp;

use crate::fence::Fences;
use crate::state::{JobRecord, PlanItem, PlanStep, PlanStop, PlanWait, RolloutStep, State};
use capacity::ProposedCapacity;
use colocation::Search;
use filter::Request;
use filter::cache::FeasibilityCache;
use holds::Holders;
use place::{PlacementResult, Placer, ranges_of};
use preemption::Preemptions;
use reconcile::{GroupDiff, SlotRequest, reconcile};
use reservation::Reservations;

/// The delay of [`recheck_blocked`]. It limits the cost for a job that is blocked while others are placed constantly.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

/// Schedules `jobs` in the given order without any state from earlier runs. See [`schedule_with`].
#[cfg(any(test, feature = "testing"))]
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
    let SchedulerState { feasibility_cache: cache, reservations, fences, preparations } = &mut *memory;
    let records = jobs.iter().filter_map(|key| state.jobs.get(key));
    let jobs: Vec<(&Arc<JobRecord>, Vec<GroupDiff>)> =
        records.map(|record| (record, reconcile(state, record, now, fences, cache))).collect();
    // Collect all stops first, so that preemption also sees those of jobs later in the order.
    decision.plan.stops.extend(jobs.iter().flat_map(|(_, diffs)| diffs).flat_map(|diff| &diff.stop));
    let mut preemptions = Preemptions::new(&decision.plan.stops);
    reservations.refresh(state);
    let mut capacity = ProposedCapacity::with_reservations(state, reservations);
    let needs_capacity = jobs.iter().flat_map(|(_, diffs)| diffs).any(GroupDiff::needs_capacity);
    let mut holders = if needs_capacity { Holders::new(state) } else { Holders::default() };
    for (record, mut diffs) in jobs {
        holders.begin_job(record, preparations.as_ref(), &mut capacity, cache);
        let first = decision.placements.len();
        let planned = preparations.as_mut().and_then(|all| all.plan(state, record, &diffs, now));
        let search = colocation::find_node(state, record, &mut diffs, (planned, now), &capacity, cache);
        for diff in diffs {
            add_changes(state, record, &diff, &mut decision);
            if !diff.place.is_empty() && !holds::may_use_held_capacity(record, &diff) {
                holds::hold_bound_slots(record, &decision.placements[first..], &mut capacity, cache);
            }

            let result = place_group(state, record, &diff, &mut capacity, cache, scores, &mut decision);
            capacity.release(&record.key);

            if !result.slots.is_empty()
                && state.settings.preemption
                && let Some(request) = Request::new(state, record, &diff.group, cache)
            {
                // The reservation does not keep the job's other slots from their capacity, so it must not count on it.
                holds::hold_bound_slots(record, &decision.placements[first..], &mut capacity, cache);
                preemptions.preempt_for(state, request, &result, &mut capacity);
                capacity.release(&record.key);
            }
        }
        if !matches!(search, Search::Found(_)) {
            decision.blocked.insert(record.key.as_ref().clone());
        }
        match search {
            Search::Found(None) | Search::Stays(None) => {
                holds::hold_bound_slots(record, &decision.placements[first..], &mut capacity, cache);
            }
            Search::Found(Some(node)) | Search::Stays(Some(node)) => {
                let placed = &decision.placements[first..];
                colocation::hold_capacity(state, record, (node, placed), &mut capacity, cache);
            }
            Search::Failed(whole) => {
                if state.settings.preemption {
                    let unplaced =
                        Unplaced { slots: vec![colocation::whole_slot(record)], placed: Vec::new() };
                    preemptions.preempt_for(state, *whole, &unplaced, &mut capacity);
                }
            }
        }
    }
    recheck_blocked(&mut decision, now);
    add_preemptions(state, preemptions.into_stops(state, &capacity), &mut decision);
    withdraw_stale_replacements(state, &mut decision);
    withdraw_retired_fallbacks(&mut decision);
    memory.reservations = capacity.reservations.into_owned();
    decision.has_reservations = memory.has_reservations();
    decision
}

/// Evaluates the blocked jobs once more if the decision has placed allocations. Reconciliation saw the capacity before
/// these placements, so a rollout may be waiting for an empty slot that no longer fits. A replacement that is withdrawn
/// afterwards also leaves capacity unused.
fn recheck_blocked(decision: &mut Decision, now: Timestamp) {
    if decision.placements.is_empty() {
        return;
    }

    for job in decision.blocked.clone() {
        decision.wake_by(job, now.plus(RECHECK_DELAY));
    }
}

/// Adds the stops, and withdraws the replacements of their allocations, which `State::apply` would reject.
fn add_preemptions(state: &State, stops: Vec<PlanStop>, decision: &mut Decision) {
    for victim in stops.iter().filter_map(|stop| state.allocs.get(stop.alloc)).filter(|it| it.is_occupant()) {
        let is_its_group = |job: &JobKey, group: &str| *job == *victim.job && *group == *victim.group;
        decision.plan.items.retain_mut(|item| {
            if item.replacement.is_some() && is_its_group(&item.job, &item.group) {
                item.ranges.retain(|range| range.first_index != victim.index);
            }
            !item.ranges.is_empty()
        });
        decision.placements.retain(|it| !is_its_group(&it.job, &it.group) || it.index != victim.index);
    }
    decision.plan.stops.extend(stops);
}

/// Withdraws the new replacements of each job that has a handover and also loses a healthy allocation. The stop
/// invalidates the handover, on which the replacements rely to stay within `max_parallel`.
fn withdraw_stale_replacements(state: &State, decision: &mut Decision) {
    let Decision { plan, placements, .. } = decision;

    let stopped = plan.stops.iter().filter_map(|stop| state.allocs.get(stop.alloc));
    let regressed: BTreeSet<&JobKey> = stopped.filter(|it| it.healthy).map(|it| &*it.job).collect();
    let handovers = plan.steps.iter().filter(|it| matches!(it.step, RolloutStep::HandOver(_)));
    let stale: BTreeSet<&JobKey> =
        handovers.map(|it| &it.job).filter(|job| regressed.contains(job)).collect();

    for item in plan.items.extract_if(.., |item| item.replacement.is_some() && stale.contains(&item.job)) {
        placements.retain(|it| !is_part_of(&item, it));
    }
}

/// Withdraws the fallback placements of each deployment that succeeds, which `State::apply` would reject. The next
/// decision fills these slots with the new version. The slots that fit nowhere keep their wait.
fn withdraw_retired_fallbacks(decision: &mut Decision) {
    let Decision { plan, placements, .. } = decision;

    let successes = plan.steps.iter().filter(|it| matches!(it.step, RolloutStep::Succeed));
    let succeeded: BTreeSet<&JobKey> = successes.map(|it| &it.job).collect();

    for item in plan.items.extract_if(.., |item| item.fallback.is_some() && succeeded.contains(&item.job)) {
        placements.retain(|it| !is_part_of(&item, it));
    }
}

fn is_part_of(item: &PlanItem, placement: &PlacementInfo) -> bool {
    let mut slots = item.ranges.iter().map(|range| range.first_index..range.first_index + range.count);
    placement.job == item.job
        && placement.group == item.group
        && slots.any(|it| it.contains(&placement.index))
}

/// Adds the changes of `diff` that need no node.
fn add_changes(state: &State, record: &JobRecord, diff: &GroupDiff, decision: &mut Decision) {
    decision.plan.updates.extend(&diff.update);
    decision.plan.steps.extend(diff.steps.iter().map(|step| plan_step(state, record, step.clone())));
    if let Some(due) = diff.wake_at {
        decision.wake_by(record.key.as_ref().clone(), due);
    }
}

fn plan_step(state: &State, record: &JobRecord, step: RolloutStep) -> PlanStep {
    let job = record.key.as_ref().clone();
    PlanStep { job, version: record.current().version, seen: state.revision, step }
}

/// Returns the step that cancels a rebalance, because `slot` does not fit on its new node.
fn target_unavailable(state: &State, slot: &SlotRequest) -> RolloutStep {
    let node = slot.only.map(|node| state.node_name(node)).unwrap_or_default();
    RolloutStep::FailRebalance(format!("node {node} is no longer available or lacks capacity"))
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
    let SchedulerState { feasibility_cache: cache, reservations, fences, .. } = memory;
    let capacity = ProposedCapacity::with_reservations(state, reservations);
    let diffs = reconcile(state, record, now, fences, cache);
    diffs.iter().filter(|diff| diff.needs_capacity()).any(|diff| {
        // These have requirements of their own, and only a full decision can tell.
        let is_special = |slot: &SlotRequest| slot.replaces.is_some() || slot.fallback.is_some();
        if diff.needs_node.is_some() || diff.place.iter().any(is_special) {
            return true;
        }
        let Some(mut request) = Request::new(state, record, &diff.group, cache) else { return false };
        if diff.place.iter().any(|slot| holds::is_held(record, &diff.group, slot)) {
            request = request.for_held_slot();
        }

        let only = reconcile::only_nodes(&diff.place);
        let nodes = freed_nodes.iter().filter(|node| only.as_ref().is_none_or(|only| only.contains(node)));
        nodes.filter_map(|node| capacity.table.index_of(*node)).any(|row| request.fits(row, &capacity))
    })
}

/// The result of placing one group, as input for preemption.
#[derive(Default)]
struct Unplaced {
    slots: Vec<SlotRequest>,
    /// The nodes that received the group's other allocations.
    placed: Vec<NodeId>,
}

/// Places a group's missing allocations and replacements, and records a wait for those that cannot be placed.
/// Returns the unplaced slots of the current version.
fn place_group<'s>(
    state: &'s State,
    record: &'s JobRecord,
    diff: &GroupDiff,
    capacity: &mut ProposedCapacity<'s>,
    cache: &mut FeasibilityCache,
    scores: usize,
    decision: &mut Decision,
) -> Unplaced {
    let (key, current) = (record.key.as_ref(), record.current());
    let mut left = Unplaced::default();
    if record.stopped || !current.job.groups.contains_key(&diff.group) {
        return left;
    }
    let mut by_version: BTreeMap<JobVersion, Vec<SlotRequest>> = BTreeMap::new();
    for slot in &diff.place {
        by_version.entry(slot.fallback.unwrap_or(current.version)).or_default().push(*slot);
    }
    let waits =
        [&diff.dependency_wait, &diff.preparation_wait, &diff.failure_wait, &diff.loss_wait, &diff.node_wait];
    let mut reasons: Vec<String> = waits.into_iter().filter(|wait| !wait.is_empty()).cloned().collect();
    // Slots that are blocked for other reasons are reported too, but freed capacity does not wake them.
    let mut count = diff.blocked;
    for (version, slots) in by_version {
        let Some(stored) = record.version(version) else { continue };
        let request = Request::for_version(state, record, (stored, &diff.group), cache);
        let Some(mut request) = request else { continue };
        left.placed.iter().for_each(|node| request.constraints.record_placement(state, *node));
        let placer = Placer { state, record, request, capacity, cache, result: PlacementResult::default() };
        let PlacementResult { filled, replacing, details, mut unplaced, message } =
            placer.place(slots, scores);
        if let Some(canceled) = unplaced.extract_if(.., |slot| slot.is_rebalanced()).last() {
            decision.plan.steps.push(plan_step(state, record, target_unavailable(state, &canceled)));
        }
        left.placed.extend(details.iter().map(|item| item.node));
        decision.placements.extend(details);
        let fallback = Some(version).filter(|version| *version != current.version);
        let filled = (!filled.is_empty()).then_some((None, filled));
        let replacing = replacing.into_iter().map(|(replacement, placed)| (Some(replacement), vec![placed]));
        for (replacement, placed) in filled.into_iter().chain(replacing) {
            let job = key.clone();
            let group = diff.group.clone();
            let ranges = ranges_of(state, placed);
            let item = PlanItem { job, version: current.version, group, fallback, replacement, ranges };
            decision.plan.items.push(item);
        }
        if !unplaced.is_empty() {
            decision.blocked.insert(key.clone());
            count += diff.uncounted(&unplaced);
            let is_drain = unplaced.iter().all(SlotRequest::is_drained);
            let prefix = if is_drain { "its node is draining, and no other node can take it: " } else { "" };
            reasons.push(format!("{prefix}{message}"));
        }
        left.slots = if fallback.is_none() { unplaced } else { Vec::new() };
    }
    if diff.has_no_nodes
        && let Some(request) = Request::new(state, record, &diff.group, cache)
    {
        reasons.push(explain::explain_unplaced(&request, capacity));
    }
    reasons.dedup();
    decision.plan.waits.extend(changed_wait(state, record, diff, count, reasons.join("; ")));
    left
}

/// Returns the report that `count` allocations of a group wait, unless the state has it already.
fn changed_wait(
    state: &State,
    record: &JobRecord,
    diff: &GroupDiff,
    count: u32,
    message: String,
) -> Option<PlanWait> {
    let before = record.group(&diff.group).and_then(|group| group.wait.as_ref());
    if before.map_or(("", 0), |wait| (wait.message.as_str(), wait.count)) == (message.as_str(), count) {
        return None;
    }

    let routine = [diff.dependency_wait.as_str(), diff.preparation_wait.as_str()];
    let routine: Vec<&str> = routine.into_iter().filter(|wait| !wait.is_empty()).collect();
    let is_routine = !message.is_empty() && message == routine.join("; ");
    let awaits_other_job =
        || !diff.dependency_wait.is_empty() && dependencies::awaits_other_job(state, record, &diff.group);
    Some(PlanWait {
        job: record.key.as_ref().clone(),
        version: record.current().version,
        group: diff.group.clone(),
        count,
        message,
        is_for_own_group: is_routine && !awaits_other_job(),
    })
}

/// The scheduler's in-memory state for one leader epoch.
#[derive(Clone, Debug, Default)]
pub struct SchedulerState {
    feasibility_cache: FeasibilityCache,
    reservations: Reservations,
    /// The fences that may not have expired. The caller updates this before every decision.
    pub fences: Fences,
    /// The colocated jobs that wait for their next node. With `None`, as in a dry run, jobs move at once.
    pub preparations: Option<Preparations>,
}

#[cfg(test)]
mod tests;
