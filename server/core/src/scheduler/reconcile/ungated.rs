//! Gives an outcome to a deployment that is not health-gated and does not succeed.
//!
//! Such a deployment has nothing to roll back to, so the outcome only informs the user and changes no placement.

use proto::ids::AllocId;
use proto::model::{AllocState, Desired};
use proto::time::Timestamp;
use proto::view::is_wait_for_own_group;

use super::GroupDiff;
use super::outcome::Progress;
use crate::scheduler::failed_start::fails_at;
use crate::state::{Alloc, Blocked, Blocker, JobRecord, Phase, RolloutStep, State, steps};

/// Returns the deployment's next transition, and wakes the job at its next deadline.
pub(super) fn next_step(
    state: &State,
    record: &JobRecord,
    diffs: &mut [GroupDiff],
    now: Timestamp,
) -> Option<RolloutStep> {
    let deployment = &record.current().deployment;
    if deployment.is_retrying() {
        return None;
    }

    match next_failure(state, record, now) {
        Some((at, alloc)) if at <= now => return Some(RolloutStep::FailStart(alloc)),
        Some((at, _)) => diffs.last_mut()?.wake_by(at),
        None => {}
    }

    if let Phase::Blocked(blocked) = &deployment.phase {
        return waiting_since(record, &blocked.group).is_none().then_some(RolloutStep::Unblock);
    }

    for diff in diffs.iter_mut().filter(|diff| diff.progress != Progress::Done) {
        let Some(spec) = record.spec(&diff.group) else { continue };
        // This plan may record the group's first wait, and that does not wake the job.
        let since = waiting_since(record, &diff.group).unwrap_or(now);
        let deadline = since.max(deployment.resumed_at).plus(spec.update.progress_deadline);

        if deadline <= now {
            let blocked = Blocked { group: diff.group.clone(), blocker: Blocker::Unplaced, node: None };
            return Some(RolloutStep::Block(blocked));
        }
        diff.wake_by(deadline);
    }
    None
}

/// Returns the allocation of a service or a step that fails the deployment first, and when it does.
fn next_failure(state: &State, record: &JobRecord, now: Timestamp) -> Option<(Timestamp, AllocId)> {
    let current = record.current();
    let steps = steps(&current.job);
    let is_covered = |alloc: &&Alloc| {
        let is_service = record.spec(&alloc.group).is_some_and(|spec| !spec.kind.is_batch());
        current.has_spec_of(alloc) && (is_service || steps.contains(&*alloc.group))
    };
    let has_failed = |alloc: &Alloc| {
        let is_recent = alloc.ended_at.is_some_and(|at| at > current.deployment.resumed_at);
        let is_own_fault = alloc.desired == Desired::Run && !alloc.lost && !alloc.is_fenced_off();
        let slot = record.group(&alloc.group).and_then(|group| group.failed.get(&alloc.index));
        let is_final = slot.is_some_and(|slot| slot.last == alloc.id && slot.due.is_none())
            && record.has_slot(&alloc.group, alloc.index);
        alloc.state == AllocState::Failed && is_own_fault && (is_recent || is_final)
    };

    let failures = state.all_allocs(record).filter(is_covered).filter_map(|alloc| {
        let at = if has_failed(alloc) { now } else { fails_at(state, record, alloc, now)? };
        Some((at, alloc.id))
    });
    failures.min()
}

/// Returns since when a group cannot be placed. A wait for another group of the job does not count, because the
/// deadlines of that group limit it.
fn waiting_since(record: &JobRecord, group: &str) -> Option<Timestamp> {
    let wait = record.group(group)?.wait.as_ref()?;
    (!is_wait_for_own_group(&wait.message)).then_some(wait.since)
}
