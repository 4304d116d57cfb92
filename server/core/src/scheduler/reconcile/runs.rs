//! Reconciles a periodic or parameterized job: each admitted run needs one allocation.
//!
//! A run is placed with the current version and is never updated or replaced by a later one.

use std::collections::BTreeSet;

use proto::model::StopReason;

use super::group::GroupView;
use super::{GroupDiff, SlotRequest};
use crate::scheduler::dependencies;
use crate::state::{Alloc, OpenRun, RolloutStep};

impl GroupView<'_> {
    /// Computes the placements of the job's runs. The view must contain the allocations of all groups, because a new
    /// version may have renamed the group.
    pub(super) fn diff_runs(mut self) -> GroupDiff {
        let mut diff = GroupDiff { group: self.name.to_owned(), ..GroupDiff::default() };
        self.stop_stranded(&mut diff);
        // These were lost before the job had runs, and their nodes have returned.
        let strays = self.active.iter().filter(|alloc| alloc.run.is_none()).map(|alloc| alloc.id).collect();
        self.stop_all(&strays, StopReason::Replaced, &mut diff);

        let mut filled = self.occupied_slots();
        for open in self.record.runs.unreachable() {
            filled.extend(open.slot);
            match self.state.run_given_up_at(open) {
                Some(due) if due > self.now => diff.wake_by(due),
                _ => diff.steps.push(RolloutStep::GiveUpRun(open.run.id)),
            }
        }

        // The retry of a run whose original has returned has no slot, but runs until it has stopped.
        let running = filled.len() + self.leaving.len();
        let mut available = (self.record.current().job.run_limit() as usize).saturating_sub(running);
        let mut waiting = BTreeSet::new();
        let is_awaited = |alloc: &&&Alloc| {
            let is_replaced = |open: &OpenRun| open.run.status.is_in_progress();
            alloc.fence.is_some() || self.record.run_of(alloc).is_some_and(is_replaced)
        };
        let mut loss_wait = String::new();
        for alloc in self.lost.iter().filter(is_awaited) {
            let Some(obstacle) = self.obstacle(alloc) else { continue };
            obstacle.until.into_iter().for_each(|until| diff.wake_by(until));
            available = available
                .saturating_sub(usize::from(!filled.contains(&alloc.index) && waiting.insert(alloc.index)));
            loss_wait = obstacle.message;
        }

        // An unreachable run may have started and created the data without reporting it.
        let unreachable_nodes = self.record.runs.unreachable().filter_map(|open| open.run.node);
        let mut data_nodes = self.state.run_data_nodes(self.record).chain(unreachable_nodes);
        let data_node = self.group.has_local_data().then(|| data_nodes.next());
        if data_node == Some(None) {
            // The first run decides where the data is.
            available = available.min(1);
        }
        let mut blocked = 0;
        for (index, open) in self.record.runs.admitted().filter(|(index, _)| !filled.contains(index)) {
            match open.retry_at {
                Some(due) if due > self.now => diff.wake_by(due),
                _ if waiting.contains(&index) || diff.place.len() >= available => blocked += 1,
                _ => diff.place.push(match data_node.flatten() {
                    Some(node) => SlotRequest::new(index).bound_to(node),
                    None => {
                        SlotRequest { avoid: open.retry_at.and(open.run.node), ..SlotRequest::new(index) }
                    }
                }),
            }
        }
        if blocked > 0 && !loss_wait.is_empty() {
            (diff.blocked, diff.loss_wait) = (blocked, loss_wait);
        }
        self.wait_for_unknown(&mut diff);
        if !diff.place.is_empty() {
            diff.dependency_wait = dependencies::wait_message(self.state, self.record, self.group);
        }
        if !diff.dependency_wait.is_empty() {
            diff.blocked += u32::try_from(std::mem::take(&mut diff.place).len()).unwrap_or(u32::MAX);
        }
        diff
    }
}
