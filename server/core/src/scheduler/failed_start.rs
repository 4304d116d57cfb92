//! Decides when an allocation counts as failed although its tasks are still retried.
//!
//! A health-gated deployment has stricter rules, because it has a working version to protect.

use proto::ids::AllocId;
use proto::model::{ExitReason, TaskPhase, TaskStatus};
use proto::time::Timestamp;

use super::crash_loop::crash_deadline_at;
use crate::state::{Alloc, JobRecord, State, crash_tolerance};

/// The starts after which a task with unlimited restarts is in a crash loop. The default restart policy allows as many.
const CRASH_LOOP_STARTS: u32 = 4;

/// Returns the job's active allocations that cannot start, are in a crash loop, or have missed a deadline.
#[must_use]
pub fn failed_starts(state: &State, record: &JobRecord, now: Timestamp) -> Vec<AllocId> {
    let has_failed = |alloc: &&Alloc| fails_at(state, record, alloc, now).is_some_and(|at| at <= now);
    state.live_allocs(record).filter(has_failed).map(|alloc| alloc.id).collect()
}

/// Returns when an allocation counts as failed, unless its status changes before then.
pub(super) fn fails_at(
    state: &State,
    record: &JobRecord,
    alloc: &Alloc,
    now: Timestamp,
) -> Option<Timestamp> {
    let is_exempt = alloc.passing_since.is_some() || alloc.has_unknown_health() || alloc.awaits_resumption();
    if is_exempt || !alloc.is_active() || alloc.is_held() || !record.matches_slot(alloc) {
        return None;
    }

    let current = record.current();
    let spec = current.job.groups.get(&*alloc.group)?;
    let mut waiting =
        alloc.tasks.iter().filter(|task| matches!(task.phase, TaskPhase::Backoff(_))).peekable();
    let is_waiting = waiting.peek().is_some();

    if waiting.clone().any(is_misconfigured) {
        return Some(now);
    }
    // Only its retry policies decide the result of a batch job.
    if current.job.is_batch() {
        return None;
    }

    let tolerance = if is_waiting { crash_tolerance(&current.job, &alloc.group) } else { None };
    if tolerance.is_none() && waiting.any(is_on_last_attempt) {
        return Some(now);
    }

    // The time for pulling images and for prestart tasks does not count against `healthy_deadline`.
    let started_at = alloc.first_ran_at;
    let limit = if spec.kind.is_batch() {
        // A step may run for any time, but not crash forever.
        tolerance?
    } else if started_at.is_some() {
        spec.update.healthy_deadline
    } else {
        spec.update.progress_deadline
    };

    let since =
        alloc.awaited_since.max(current.deployment.resumed_at).max(started_at.unwrap_or(Timestamp(0)));
    let deadline = since.plus(limit);
    Some(crash_deadline_at(state, alloc).map_or(deadline, |crash_deadline| crash_deadline.min(deadline)))
}

/// Returns whether the task could not start through a fault of the job, such as a mistyped program.
fn is_misconfigured(task: &TaskStatus) -> bool {
    let reason = task.last_exit.as_ref().map(|exit| &exit.reason);
    matches!(reason, Some(ExitReason::StartFailed { job_fault: true, .. }))
}

fn is_on_last_attempt(task: &TaskStatus) -> bool {
    match task.max_attempts {
        Some(max) => task.restart_attempt >= max,
        None => task.attempt >= CRASH_LOOP_STARTS,
    }
}
