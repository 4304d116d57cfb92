//! Blocks slots whose lost allocation may still run under its fence. They still count toward the group's
//! size.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::time::Timestamp;
use proto::units::show_duration;

use super::GroupDiff;
use super::group::GroupView;
use crate::fence::{Fences, fence_wait};
use crate::state::{Alloc, State};

/// A lost allocation that may still be running.
pub(super) struct Fenced<'a> {
    alloc: &'a Alloc,
    fence: Duration,
    /// The time until its fence has certainly expired.
    remaining: Duration,
}

impl<'a> GroupView<'a> {
    /// Finds the lost allocations whose fence has not expired.
    pub(super) fn with_fences(mut self, allocs: &[&'a Alloc], fences: &Fences) -> Self {
        let lost = allocs.iter().copied().filter(|alloc| alloc.lost && alloc.is_occupant());
        self.fences = lost
            .filter_map(|alloc| {
                let fence = alloc.fence?;
                fences.remaining(alloc.node, fence).map(|remaining| Fenced { alloc, fence, remaining })
            })
            .collect();
        self
    }

    /// Marks the fenced slots as used, and returns how many of the `missing` allocations they account for.
    pub(super) fn wait_for_fences(
        &self,
        state: &State,
        used: &mut BTreeSet<u32>,
        missing: usize,
        diff: &mut GroupDiff,
        now: Timestamp,
    ) -> usize {
        let mut waiting: Vec<&Fenced<'_>> = Vec::new();
        // A slot that was removed by a scale-down does not count.
        for item in self.fences.iter().filter(|item| self.group.has_slot(item.alloc.index)) {
            diff.wake_by(now.plus(item.remaining));
            if used.insert(item.alloc.index) {
                waiting.push(item);
            }
        }
        let taken = waiting.len().min(missing);
        if let Some(last) = waiting.iter().take(taken).max_by_key(|item| (item.remaining, item.alloc.id)) {
            let node = state.nodes.get(&last.alloc.node);
            let node = node.map_or_else(|| last.alloc.node.to_string(), |node| node.identity.name.clone());
            diff.blocked += u32::try_from(taken).unwrap_or(u32::MAX);
            diff.fence_wait = format!(
                "{} may still be running on unreachable node {node}: it is replaced when its fence ({}) has expired, {} after the node's last heartbeat",
                last.alloc.name(),
                show_duration(last.fence),
                show_duration(fence_wait(last.fence)),
            );
        }
        taken
    }
}
