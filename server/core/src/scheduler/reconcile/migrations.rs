//! Migrates allocations off draining nodes: the replacement starts first, and the old allocation stops when
//! it is healthy.
//!
//! A migrating slot has two allocations, and the newer one fills it. At most `migrate.max_parallel` slots of
//! a group migrate at a time.

use std::collections::BTreeSet;

use proto::ids::AllocId;
use proto::model::{Desired, StopReason};
use proto::time::Timestamp;

use super::group::GroupView;
use super::{GroupDiff, SlotRequest};
use crate::state::{Alloc, PlanStop, State};

/// The next step for a migrating slot.
enum MigrationStep {
    /// Stop the old allocation.
    Finish,
    /// Stop the replacement and keep the old allocation.
    Abort,
    /// Do nothing until this time.
    Wait(Timestamp),
}

/// Returns whether a stopping replacement means that its whole slot is being removed. Otherwise the old
/// allocation takes the slot back. `Desired::Run` here means that the current decision has just stopped it.
fn is_slot_removed(new: &Alloc) -> bool {
    matches!(new.desired, Desired::Run | Desired::Stop(StopReason::ScaledDown))
}

impl GroupView<'_> {
    /// Finishes the migrations whose replacement is healthy, and aborts those that missed their deadline or
    /// are no longer needed.
    pub(super) fn finish_migrations(&mut self, state: &State, diff: &mut GroupDiff, now: Timestamp) {
        let moving = self.migrating.iter().copied().filter(|old| old.desired == Desired::Run);
        let moving: Vec<&Alloc> = moving.collect();
        let mut aborted = BTreeSet::new();
        for old in moving {
            let fills = |new: &&Alloc| new.index == old.index;
            if let Some(new) = self.active.iter().copied().find(fills) {
                match self.migration_step(new, state.nodes.is_draining(old.node), now) {
                    MigrationStep::Finish => {
                        diff.stop.push(PlanStop { alloc: old.id, reason: StopReason::Drained })
                    }
                    MigrationStep::Abort => drop(aborted.insert(new.id)),
                    MigrationStep::Wait(at) => diff.wake_by(at),
                }
            } else if self.stopping.iter().copied().find(fills).is_some_and(is_slot_removed) {
                diff.stop.push(PlanStop { alloc: old.id, reason: StopReason::ScaledDown });
            }
        }
        self.stop_all(&aborted, StopReason::MigrationAborted, diff);
    }

    fn migration_step(&self, new: &Alloc, is_draining: bool, now: Timestamp) -> MigrationStep {
        let policy = &self.group.migrate;
        let stable_at = new.passing_since.filter(|_| new.healthy).map(|at| at.plus(policy.min_healthy_time));
        match stable_at {
            Some(at) if at <= now => return MigrationStep::Finish,
            Some(at) => return MigrationStep::Wait(at),
            None if !is_draining => return MigrationStep::Abort,
            None => {}
        }
        let deadline = new.created_at.plus(policy.healthy_deadline);
        if deadline <= now { MigrationStep::Abort } else { MigrationStep::Wait(deadline) }
    }

    /// Starts migrations off draining nodes, oldest drain first. Batch allocations may finish where they are,
    /// outdated ones are left to the rolling update, and those with local volumes stop last.
    pub(super) fn start_migrations(&self, state: &State, diff: &mut GroupDiff, now: Timestamp) {
        let may_move = !self.group.kind.is_batch() && !self.group.has_local_data();
        if state.nodes.draining().is_empty() || !may_move {
            return;
        }
        // Surplus allocations must stop first, because `apply` rejects placements in a full group.
        if self.active.len() + self.stopping.len() > self.group.count as usize {
            return;
        }
        // A fenced allocation stops before its replacement starts, so stopping ones count as migrating.
        let moving = self.migrating.len() + if self.group.has_fence() { self.stopping.len() } else { 0 };
        let budget = (self.group.migrate.max_parallel as usize).saturating_sub(moving);
        let is_moving = |alloc: &Alloc| self.migrating.iter().any(|old| old.index == alloc.index);
        let here = |alloc: &&Alloc| {
            alloc.spec_version == self.spec_version
                && state.nodes.is_draining(alloc.node)
                && !is_moving(alloc)
        };
        let mut order: Vec<&Alloc> = self.active.iter().copied().filter(here).collect();
        let begun = |alloc: &Alloc| {
            let node = state.nodes.get(&alloc.node);
            node.and_then(|node| node.drain.as_ref()).map(|drain| drain.started_at)
        };
        order.sort_by_key(|alloc| (begun(alloc), alloc.node, alloc.id));
        let before = diff.place.len();
        for alloc in order {
            if diff.place.len() - before >= budget {
                break;
            }
            // A failed replacement is retried when it is due. Once the attempts are exhausted, the old
            // allocation stays until the drain deadline.
            match self.group_state.failed.get(&alloc.index).map(|slot| (slot.due, slot.node)) {
                None => diff.place.push(SlotRequest::new(alloc.index)),
                Some((Some(due), node)) if due <= now => {
                    diff.place.push(SlotRequest { avoid: Some(node), ..SlotRequest::new(alloc.index) });
                }
                Some((Some(due), _)) => diff.wake_by(due),
                Some((None, _)) => {}
            }
        }
        diff.migrations = diff.place.len() - before;
        let moving: BTreeSet<u32> =
            diff.place[before..].iter().map(|slot_request| slot_request.index).collect();
        let fenced = self.active.iter().filter(|alloc| alloc.fence.is_some() || self.group.has_fence());
        let fenced = fenced.filter(|alloc| moving.contains(&alloc.index));
        diff.stop_first = fenced.map(|alloc| (alloc.index, alloc.id)).collect();
    }

    /// Returns the active allocations on draining nodes.
    pub(super) fn on_draining_nodes(&self, state: &State) -> BTreeSet<AllocId> {
        let drained = self.active.iter().filter(|alloc| state.nodes.is_draining(alloc.node));
        drained.map(|alloc| alloc.id).collect()
    }
}
