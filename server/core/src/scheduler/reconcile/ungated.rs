//! Watches the allocations of a deployment that is not health-gated.
//!
//! Such a deployment has nothing to roll back to, so its failure only informs the user and changes no placement.

use proto::time::Timestamp;

use super::GroupDiff;
use crate::scheduler::failed_start::fails_at;
use crate::state::{Alloc, JobRecord, Phase, RolloutStep, State};

/// Returns the step that fails the deployment, or wakes the job when that is due.
pub(super) fn next_step(
    state: &State,
    record: &JobRecord,
    diff: &mut GroupDiff,
    now: Timestamp,
) -> Option<RolloutStep> {
    let current = record.current();
    if current.deployment.phase != Phase::Ungated {
        return None;
    }

    let allocs = state.all_allocs(record).filter(|alloc| current.is_judged_by(alloc));
    let failures = allocs.filter_map(|alloc| {
        let at = if has_ended_slot(record, alloc) { now } else { fails_at(state, record, alloc, now)? };
        Some((at, alloc.id))
    });

    let (at, alloc) = failures.min()?;
    if at > now {
        diff.wake_by(at);
        return None;
    }
    Some(RolloutStep::FailStart(alloc))
}

/// Returns whether the allocation has failed and is not rescheduled. That may predate the deployment, which would then
/// wait forever.
fn has_ended_slot(record: &JobRecord, alloc: &Alloc) -> bool {
    let slot = record.group(&alloc.group).and_then(|group| group.failed.get(&alloc.index));
    slot.is_some_and(|slot| slot.last == alloc.id && slot.due.is_none())
        && record.has_slot(&alloc.group, alloc.index)
        && alloc.has_failed_by_itself()
}
