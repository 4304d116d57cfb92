//! Describes what happens next to a job or an allocation.

use proto::model::{AllocState, ExitReason, TaskPhase, TaskStatus};
use proto::names::{alloc_name, group_name};
use proto::time::Timestamp;
use proto::view::ExplanationLine;
use server_core::health::{NextAttempt, RescheduleInfo};
use server_core::state::{Alloc, FailedSlot, GroupState, JobRecord, State};

use super::{MAX_ALLOCS_EXPLAINED, attempt_label, next_for_drain, rollout};

pub(super) fn next_of_job(state: &State, record: &JobRecord) -> Vec<ExplanationLine> {
    let name = &record.key.name;
    if record.stopped {
        let text = format!("the job is stopped; start it with `minijob start {name}`");
        return vec![ExplanationLine::new(None, text)];
    }
    let mut next = Vec::new();
    for (group, group_state) in &record.groups {
        let Some(reschedule) = RescheduleInfo::new(state, record, group) else { continue };
        next.extend(next_for_failed_slots(name, group, group_state, &reschedule));
        let advice = reschedule.waiting_with_advice().map(|waits| waits.advice).unwrap_or_default();
        let waits_only = group_state.failed.is_empty() && group_state.wait.is_some();
        if waits_only || !advice.is_empty() {
            let at = last_fence_expires_at(state, record, group);
            let when = match at {
                Some(_) => "the fence of the lost allocation expires",
                None if reschedule.is_blocked_by_dependency() => "its dependencies are met",
                None if group_state.wait.as_ref().is_some_and(|wait| wait.is_for_own_group) => {
                    "its next node is prepared"
                }
                None => "a node can run it",
            };
            let advice = if advice.is_empty() { advice } else { format!("; {advice}") };
            let text = format!("{} will be placed as soon as {when}{advice}", group_name(name, group));
            next.push(ExplanationLine::new(at, text));
        }
    }
    next.extend(state.live_allocs(record).flat_map(upcoming_attempts));
    next.truncate(MAX_ALLOCS_EXPLAINED);
    if record.current().job.has_runs() {
        next.extend(super::super::run_status::next(state, record));
    }
    let failed = record.groups.values().flat_map(|group_state| group_state.failed.values());
    let last = record.live.iter().chain(failed.map(|slot| &slot.last));
    let ends = last.filter_map(|id| state.allocs.get(*id)).any(|alloc| looks_like_batch(record, alloc));
    next.extend(ends.then(advice_on_batch));
    next
}

pub(super) fn next_of_alloc(state: &State, alloc: &Alloc) -> Vec<ExplanationLine> {
    let name = alloc.name();
    let record = state.jobs.get(alloc.job.as_ref());
    if let Some(record) = record.filter(|record| record.stopped) {
        let start = format!("its job is stopped; start it with `minijob start {}`", record.key);
        return vec![ExplanationLine::new(None, start)];
    }
    let present = record.and_then(|record| record.filled.get(&alloc.group)?.get(&alloc.index).copied());
    if let Some(text) = record.and_then(|record| rollout::next_in_slot(state, record, alloc)) {
        return vec![ExplanationLine::new(None, text)];
    }
    if let Some(next) = next_for_drain(state, record, alloc) {
        return vec![next];
    }
    if alloc.run.is_some() {
        // The next allocation in the slot belongs to another run.
        return upcoming_attempts(alloc);
    }
    if let Some(present) = present.filter(|present| *present != alloc.id) {
        let text = format!("it was replaced by {present}; run `minijob why {name}` for details");
        return vec![ExplanationLine::new(None, text)];
    }
    if let Some(at) = record.and_then(|record| fence_expires_at(state, record, alloc)) {
        let text = "it will be replaced when its fence expires, unless its node reconnects first";
        return vec![ExplanationLine::new(Some(at), text.to_owned())];
    }
    let group_state = record.and_then(|record| record.group(&alloc.group));
    let advice = record.filter(|record| looks_like_batch(record, alloc)).map(|_| advice_on_batch());
    let reschedule = record.and_then(|record| RescheduleInfo::new(state, record, &alloc.group));
    let slot = group_state.and_then(|group_state| group_state.failed.get(&alloc.index));
    // An allocation that has started no longer waits for dependencies, so such a wait concerns other slots of
    // the group.
    let is_held = reschedule.as_ref().is_some_and(RescheduleInfo::is_blocked_by_dependency);
    if let Some((slot, reschedule)) = slot.zip(reschedule) {
        let next = next_for_failed_slot(&alloc.job.name, &alloc.group, alloc.index, slot, &reschedule);
        return std::iter::once(next).chain(advice).collect();
    }
    let wait = group_state.and_then(|group_state| group_state.wait.as_ref());
    if let Some(wait) = wait.filter(|_| present.is_none() && !is_held) {
        let advised =
            record.and_then(|record| RescheduleInfo::new(state, record, &alloc.group)?.waiting_with_advice());
        let message = advised.map_or_else(|| wait.message.clone(), |waits| waits.message());
        let text = format!("a replacement cannot be placed: {message}");
        return vec![ExplanationLine::new(Some(wait.since), text)];
    }
    upcoming_attempts(alloc).into_iter().chain(advice).collect()
}

/// Describes what happens next to each failed slot, in a single line if it is the same for all.
fn next_for_failed_slots(
    job: &str,
    group: &str,
    group_state: &GroupState,
    reschedule: &RescheduleInfo<'_>,
) -> Vec<ExplanationLine> {
    let all: Vec<NextAttempt> =
        group_state.failed.iter().map(|(index, slot)| reschedule.next(*index, slot)).collect();
    match all.as_slice() {
        [first, rest @ ..] if !rest.is_empty() && rest.iter().all(|one| one == first) => {
            let text = format!("{} allocations of {}: {first}", all.len(), group_name(job, group));
            vec![ExplanationLine::new(first.at, text)]
        }
        _ => {
            let slots = group_state.failed.iter();
            slots.map(|(index, slot)| next_for_failed_slot(job, group, *index, slot, reschedule)).collect()
        }
    }
}

fn next_for_failed_slot(
    job: &str,
    group: &str,
    index: u32,
    slot: &FailedSlot,
    reschedule: &RescheduleInfo<'_>,
) -> ExplanationLine {
    let next = reschedule.next(index, slot);
    ExplanationLine::new(next.at, format!("{}: {next}", alloc_name(job, group, index)))
}

/// Returns whether a service behaves like a batch job: it exited with code 0 and is being restarted because
/// of that.
fn looks_like_batch(record: &JobRecord, alloc: &Alloc) -> bool {
    let restarts = |task: &TaskStatus| match task.phase {
        TaskPhase::Backoff(_) => true,
        // The advice must not disappear for the moment of each attempt.
        TaskPhase::Starting | TaskPhase::Running => task.restart_attempt > 1 && !alloc.healthy,
        // A completed hook also exited with code 0, but is not restarted.
        _ => alloc.state == AllocState::Failed,
    };
    let exited_ok =
        |task: &TaskStatus| task.last_exit.as_ref().is_some_and(|end| end.reason == ExitReason::Exit(0));
    record.spec(&alloc.group).is_some_and(|group| !group.kind.is_batch())
        && alloc.tasks.iter().any(|task| restarts(task) && exited_ok(task))
        && alloc.tasks.iter().all(|task| task.last_exit.is_none() || exited_ok(task))
}

fn advice_on_batch() -> ExplanationLine {
    let text = "a service is restarted whenever it exits; for a task that should run to completion, set `type: batch` in the job file or use `minijob run --batch -- CMD`";
    ExplanationLine::new(None, text)
}

fn upcoming_attempts(alloc: &Alloc) -> Vec<ExplanationLine> {
    let next_attempt = |task: &TaskStatus| {
        let TaskPhase::Backoff(until) = task.phase else { return None };
        let text = format!("{} of task {} of {}", attempt_label(task), task.name, alloc.name());
        Some(ExplanationLine::new(Some(until), text))
    };
    alloc.tasks.iter().filter_map(next_attempt).collect()
}

/// Returns the approximate time at which the fence of a lost allocation expires and its replacement may
/// start, or `None` if nothing is waiting for the fence.
///
/// The estimate counts from when the node was marked lost. The actual time may be earlier, or later if the
/// leader has changed since.
fn fence_expires_at(state: &State, record: &JobRecord, alloc: &Alloc) -> Option<Timestamp> {
    let waits = alloc.lost && record.occupant_of(&alloc.group, alloc.index).is_none();
    state.fenced_until(alloc.id, state.now).filter(|_| waits)
}

/// Returns the latest fence expiry among the lost allocations of a group.
fn last_fence_expires_at(state: &State, record: &JobRecord, group: &str) -> Option<Timestamp> {
    let lost = record.lost.iter().filter(|(of, ..)| **of == *group);
    lost.filter_map(|(.., id)| fence_expires_at(state, record, state.allocs.get(*id)?)).max()
}
