//! Watches the `crash_deadline` of the services and steps that a deployment has placed.

use proto::time::Timestamp;

use super::GroupDiff;
use crate::scheduler::crash_loop::crash_deadline_at;
use crate::state::{JobRecord, RolloutStep, State};

/// Fails the deployment if one of its allocations has missed the deadline, or wakes the job when that is due.
pub(super) fn watch(state: &State, record: &JobRecord, diffs: &mut [GroupDiff], now: Timestamp) {
    let current = record.current();
    if record.stopped || !current.deployment.is_timed() {
        return;
    }
    let mut has_failed = false;
    for diff in diffs.iter_mut() {
        let new = state.active_allocs(record, &diff.group).filter(|alloc| current.is_gated_by(alloc));
        match new.filter_map(|alloc| Some((crash_deadline_at(state, alloc)?, alloc.id))).min() {
            Some((deadline, _)) if deadline > now => diff.wake_by(deadline),
            Some((_, alloc)) => {
                diff.steps.push(RolloutStep::CrashLoop(alloc));
                has_failed = true;
            }
            None => {}
        }
    }
    if has_failed {
        // The next decision knows which version to place.
        for diff in diffs {
            diff.place.clear();
        }
    }
}
