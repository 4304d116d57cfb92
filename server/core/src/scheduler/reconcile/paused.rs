//! Blocks slots that are under the reschedule pause. They still count toward the group's size.

use std::collections::BTreeSet;

use proto::time::Timestamp;

use super::GroupDiff;
use super::group::GroupView;
use crate::state::{Alloc, State};

impl<'a> GroupView<'a> {
    /// Finds the lost allocations that the reschedule pause blocks, with their release times.
    pub(super) fn with_pause(mut self, allocs: &[&'a Alloc], state: &State, now: Timestamp) -> Self {
        let Some(pause) = &state.reschedule_pause else { return self };
        let paused_slot = |alloc: &&'a Alloc| {
            let until = pause.resumes_at(alloc.node, state.settings.reschedule_pause)?;
            Some((alloc.index, until)).filter(|_| alloc.lost && alloc.is_occupant() && until > now)
        };
        self.paused = allocs.iter().filter_map(paused_slot).collect();
        self
    }

    /// Marks the paused slots as used, and returns how many of the `missing` allocations they account for.
    pub(super) fn wait_for_pause(
        &self,
        state: &State,
        used: &mut BTreeSet<u32>,
        missing: usize,
        diff: &mut GroupDiff,
    ) -> usize {
        let mut waiting = 0;
        // A slot that was removed by a scale-down does not count.
        for (index, until) in self.paused.iter().filter(|(index, _)| self.group.has_slot(*index)) {
            diff.wake_by(*until);
            waiting += usize::from(used.insert(*index));
        }
        let taken = waiting.min(missing);
        if taken > 0 {
            diff.blocked += u32::try_from(taken).unwrap_or(u32::MAX);
            let lost = state.reschedule_pause.as_ref().map_or(0, |pause| pause.nodes.len());
            diff.pause_wait = format!(
                "its node was lost together with {} others: rescheduling is paused; resume it with `minijob operator reschedule resume`",
                lost.saturating_sub(1)
            );
        }
        taken
    }
}
