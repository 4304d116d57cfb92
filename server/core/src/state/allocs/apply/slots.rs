//! Records slot failures: the reschedule time and the number of attempts.

use proto::ids::{AllocId, JobKey};
use proto::model::{AllocState, ExitReason, OnExhausted};
use proto::time::Timestamp;

use super::statuses::failed_task;
use crate::state::{Alloc, FailedSlot, State};

impl State {
    /// Updates the job's slot indexes after an allocation was lost, found or terminated.
    pub(in crate::state) fn sync_slot(&mut self, id: AllocId) {
        let Some(alloc) = self.allocs.get(id) else { return };
        let Some(record) = self.jobs.get_mut(alloc.job.as_ref()) else { return };
        record.sync_slot(alloc);
        // A replacement may have become the occupant.
        if let Some(occupant) = record.occupant_of(&alloc.group, alloc.index) {
            self.bind_volumes(occupant);
        }
    }

    /// Prepares a slot for a new allocation. Returns the allocation that it replaces and the slot's
    /// reschedule count.
    pub(super) fn begin_slot(&mut self, job: &JobKey, group: &str, index: u32) -> (Option<AllocId>, u32) {
        let Some(record) = self.jobs.get_mut(job) else { return (None, 0) };
        if let Some(occupant) = record.occupant_of(group, index) {
            return (Some(occupant), 0);
        }
        let state = record.groups.get_mut(group);
        let (restart, failed) =
            state.map_or((None, None), |state| (state.restarts.remove(&index), state.failed.remove(&index)));
        if let Some(restart) = restart {
            // A requested restart resets the count.
            return (Some(restart.last), 0);
        }
        if let Some(slot) = failed {
            return (Some(slot.last), slot.replacements + 1);
        }
        let lost = record.lost_of(group, index).and_then(|id| self.allocs.get(id));
        // Replacing a lost allocation does not use an attempt.
        lost.map_or((None, 0), |alloc| (Some(alloc.id), alloc.replacements))
    }

    /// Records a terminal allocation's outcome in its slot. It is ignored if the job is stopped, if it was
    /// lost, if it must run again with a newer secret, or if the slot now receives another specification.
    pub(super) fn end_slot(&mut self, alloc: &Alloc) {
        if self.record_restart(alloc) || self.has_missed_secret(alloc) {
            return;
        }
        let now = self.now;
        let Some(record) = self.jobs.get_mut(alloc.job.as_ref()) else { return };
        let version = record.current().clone();
        if record.stopped
            || alloc.lost
            || version.job.has_runs()
            || !(version.has_spec_of(alloc) || record.matches_slot(alloc))
        {
            return;
        }
        let Some(group) = version.job.groups.get(alloc.group.as_ref()) else { return };
        let state = record.groups.entry(alloc.group.to_string()).or_default();
        match alloc.state {
            // This includes a service that restarts only on failure: after a successful exit it is not
            // replaced.
            AllocState::Complete => {
                state.done.insert(alloc.index);
            }
            // A stop by the fence is not a fault of the task or the node, so the slot is refilled
            // immediately.
            AllocState::Failed if alloc.is_fenced_off() => {}
            AllocState::Failed => {
                let ran = alloc.running_since.map_or(Default::default(), |since: Timestamp| now.since(since));
                let replacements = if ran > group.reschedule.max_delay { 0 } else { alloc.replacements };
                let reschedules = group.restart.on_exhausted == OnExhausted::Move;
                let has_attempts_left =
                    group.reschedule.attempts.is_none_or(|attempts| replacements < attempts);
                let due = (reschedules && has_attempts_left)
                    .then(|| now.plus(group.reschedule.delay_after(replacements)));
                let slot = FailedSlot { last: alloc.id, node: alloc.node, replacements, failed_at: now, due };
                state.failed.insert(alloc.index, slot);
            }
            _ => {}
        }
    }
}

impl Alloc {
    /// Returns whether the allocation was stopped because its node could not reach the servers in time.
    #[must_use]
    pub fn is_fenced_off(&self) -> bool {
        failed_task(self).is_some_and(|(_, exit)| exit.reason == ExitReason::Lease)
    }

    /// Returns whether the allocation failed because one of its tasks could not be started.
    #[must_use]
    pub fn failed_to_start(&self) -> bool {
        self.state == AllocState::Failed
            && failed_task(self)
                .is_some_and(|(_, exit)| matches!(exit.reason, ExitReason::StartFailed { .. }))
    }
}
