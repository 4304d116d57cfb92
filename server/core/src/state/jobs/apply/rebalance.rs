//! Begins a rebalance, and records its progress and its failure.

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::{AllocId, JobKey, NodeId};
use proto::model::{EventKind, Reason, Subject};

use crate::state::apply::ApplyResult;
use crate::state::history::events::EventDraft;
use crate::state::{Changes, Move, Rebalance, Rejection, State};

impl State {
    /// Records the moves, which the scheduler then carries out. Rejects all of them if one is no longer allowed.
    pub(in crate::state) fn begin_rebalance(
        &mut self,
        moves: &[(AllocId, NodeId)],
        allow_downtime: bool,
        actor: &str,
        changes: &mut Changes,
    ) -> ApplyResult {
        let mut by_job: BTreeMap<JobKey, imbl::OrdMap<AllocId, Move>> = BTreeMap::new();
        let mut checked = BTreeSet::new();
        for &(id, to) in moves {
            let alloc = self.allocs.get(id).filter(|it| it.is_active() && it.node != to);
            let alloc = alloc.filter(|it| {
                let obstacle = || self.move_obstacle(self.jobs.get(&it.job)?, &it.group);
                !checked.insert((&it.job, &it.group))
                    || obstacle().is_none_or(|it| !it.blocks(allow_downtime))
            });
            let Some(alloc) = alloc else {
                let message = format!("{} has changed since its move was planned", self.audit_name(id));
                return Err(Rejection::conflict(message).hint("run the command again"));
            };
            by_job.entry(alloc.job.as_ref().clone()).or_default().insert(id, Move::new(alloc, to));
        }
        for (key, moves) in by_job {
            let text =
                format!("{actor} is rebalancing job `{key}`, which moves {} of its allocations", moves.len());
            if let Some(record) = self.jobs.get_mut(&key) {
                record.rebalance = Rebalance { moves, progress_at: Some(self.now), failure: None };
            }
            self.invalidate_steps(&key);
            let event = EventDraft::info(EventKind::JobUpdated, Subject::job(&key), text);
            self.record(changes, event.reason(Reason::Rebalanced));
            changes.jobs.insert(key);
        }
        Ok(self.written(!moves.is_empty()))
    }

    pub(in crate::state) fn complete_move(&mut self, key: &JobKey, old: AllocId) {
        if let Some(record) = self.jobs.get_mut(key)
            && let Some(completed) = record.rebalance.moves.get_mut(&old)
        {
            completed.is_done = true;
            record.rebalance.progress_at = Some(self.now);
        }
    }

    /// Cancels the moves in a restored state, because they were planned for the cluster as it was then.
    pub(in crate::state) fn cancel_restored_rebalances(&mut self, changes: &mut Changes) {
        for key in self.jobs.keys_where(|record| record.rebalance.is_active()) {
            self.fail_rebalance(&key, "the cluster's state was restored", changes);
        }
    }

    /// Cancels the job's pending moves, if it has any. The scheduler then abandons their replacements.
    pub(in crate::state) fn fail_rebalance(&mut self, key: &JobKey, reason: &str, changes: &mut Changes) {
        let Some(record) = self.jobs.get_mut(key).filter(|it| it.rebalance.is_active()) else { return };
        record.rebalance.failure = Some(reason.to_owned());
        self.invalidate_steps(key);
        changes.jobs.insert(key.clone());
        let text = format!("the remaining moves of job `{key}` were canceled: {reason}");
        let event = EventDraft::warning(EventKind::RolloutHalted, Subject::job(key), text);
        self.record(changes, event.reason(Reason::Rebalanced));
    }
}
