//! Measures the resource usage of an attempt, on request and at its exit.

use super::Executor;
use crate::protocol::Usage;

impl Executor {
    /// Returns the resource usage of an attempt. After the exit, this is the last measurement.
    pub(super) fn measure(&mut self, slot: u64) -> Usage {
        let Some(attempt) = self.attempts.get(&slot) else { return Usage::default() };
        if attempt.has_exited() {
            return attempt.record.usage.as_deref().copied().unwrap_or_default();
        }
        let init = attempt.record.init_pid;
        let mut members = self.members(slot);
        members.retain(|&pid| pid != init);
        self.record_usage(slot, &members)
    }

    /// Measures an attempt whose processes are `members`, and stores the result.
    pub(super) fn record_usage(&mut self, slot: u64, members: &[u32]) -> Usage {
        let now = self.shared.cgroups.usage(slot, members);
        let Some(attempt) = self.attempts.get_mut(&slot) else { return now };
        let before = attempt.record.usage.as_deref().copied().unwrap_or_default();
        // Without cgroup accounting, exited processes drop out of the sum. Keep peak memory and CPU time from
        // decreasing.
        let merged = Usage {
            memory_bytes: now.memory_bytes.or(before.memory_bytes.map(|_| 0)),
            memory_peak_bytes: now.memory_peak_bytes.max(before.memory_peak_bytes),
            cpu_us: now.cpu_us.max(before.cpu_us),
            processes: now.processes,
        };
        attempt.record.usage = (merged != Usage::default()).then(|| Box::new(merged));
        merged
    }
}
