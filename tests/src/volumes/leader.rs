//! The work that the leader has the agents do in each phase of a move or a restore.

use proto::ids::NodeId;
use proto::model::RunStatus;
use server_core::scheduler::check_target;
use server_core::state::volumes::{Phase, Restore, Source, Step, Transfer, Unbound};
use server_core::state::{JobRecord, Kind, State};

use super::{Bug, Copy, INCOMPLETE, Storage, VOLUME, key, place};

impl Storage {
    /// Advances the job's transfer, and returns the command that records that. `is_idle` says whether the agent of a
    /// node responds and has no allocation of the job.
    pub fn advance(&mut self, state: &State, is_idle: &dyn Fn(NodeId) -> bool) -> Option<Kind> {
        let record = state.jobs.get(&key())?;
        let transfer = record.active_transfer()?;
        let Transfer { from, to, phase, .. } = *transfer;

        let is_node_lost = !state.nodes.is_up(to) || (phase.is_move() && !state.nodes.is_up(from));
        let is_live = matches!(phase, Phase::Checking | Phase::Copying);
        let is_unused = state.allocs_in_transfer(record, transfer).is_empty();
        let step = if is_node_lost && from != to {
            Step::Fail("a node is down".into())
        } else if !is_idle(to) || !(is_live || is_unused) || (phase == Phase::Switching && !is_idle(from)) {
            return None;
        } else if let Some(restore) = &transfer.restore {
            self.advance_restore(state, transfer, restore)?
        } else {
            self.advance_move(state, record, transfer)
        };
        Some(Kind::TransferVolumes { key: key(), id: transfer.id, step: Box::new(step) })
    }

    fn advance_move(&mut self, state: &State, record: &JobRecord, transfer: &Transfer) -> Step {
        let Transfer { from, to, .. } = *transfer;
        let listed = state.volumes.unbound(VOLUME, to);
        let has_other_data = self.examine(to).has_data() && listed.is_none();
        if has_other_data || !self.is_intact(state, from) || check_target(state, record, transfer).is_err() {
            return Step::Fail("a check has failed".into());
        }

        let writes = self.volume(from).writes.clone();
        let skips_last_pass = self.bug == Some(Bug::MovesWithoutLastPass);
        match transfer.phase {
            Phase::Checking => {
                self.delete(&place(to), listed.is_some_and(|copy| copy.reason != Unbound::Incomplete));
                Step::Advance(Phase::Copying, String::new())
            }
            Phase::Copying => {
                self.volume(to).writes = if skips_last_pass { writes } else { vec![INCOMPLETE] };
                Step::Advance(Phase::Switching, String::new())
            }
            _ => {
                if !skips_last_pass {
                    self.volume(to).writes = writes;
                }
                Step::Finish(self.mark(to))
            }
        }
    }

    fn advance_restore(&mut self, state: &State, transfer: &Transfer, restore: &Restore) -> Option<Step> {
        let node = transfer.to;
        let aside = (node, restore.old_copy(&restore.volumes[0]));
        match (transfer.phase, &restore.source) {
            (Phase::Emptying, _) => {
                if self.bug == Some(Bug::RestoresWithoutOldCopy) {
                    self.delete(&place(node), false);
                }
                let previous =
                    std::mem::replace(self.volume(node), Copy { mark: None, writes: vec![INCOMPLETE] });
                let is_empty = self.copies.entry(aside).or_insert(previous).writes.is_empty();
                Some(Step::Emptied(if is_empty { Vec::new() } else { restore.volumes.clone() }))
            }
            (Phase::Restoring, Source::Job { key, .. }) => {
                match state.jobs.get(key)?.runs.get(restore.run?)?.status {
                    RunStatus::Queued | RunStatus::Pending | RunStatus::Running => None,
                    RunStatus::Succeeded => {
                        self.promises.backup = vec![self.next_number()];
                        self.volume(node).writes = self.promises.backup.clone();
                        Some(Step::Finish(self.mark(node)))
                    }
                    _ => Some(Step::Fail("the run has failed".into())),
                }
            }
            _ => {
                if let Some(previous) = self.copies.remove(&aside) {
                    *self.volume(node) = previous;
                }
                Some(Step::Reverted)
            }
        }
    }
}
