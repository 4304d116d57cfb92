//! The steps of a restore: empty the volumes, fill them, and either finish or put the previous data back.

use std::sync::Arc;

use proto::ids::JobKey;
use proto::model::{DataId, DataIds, Volume};

use crate::state::volumes::{Phase, Source, Transfer, Unbound, UnboundVolume};
use crate::state::{Alloc, Changes, JobRecord, Outcome, Rejection, State};

const ACTOR: &str = "volume restore";
/// No volume has this identity, so its slot waits until a user restores it or accepts what it holds.
pub(super) const UNKNOWN_DATA: DataId = DataId { mark: Some(0), file_system: Some(0) };

impl State {
    /// Checks what must not fail after the job has stopped.
    ///
    /// # Errors
    /// If the restore job would not accept the run, or if a manual restore would have to stop the job.
    pub fn check_restore(&self, record: &JobRecord, transfer: &Transfer) -> Result<(), Rejection> {
        match transfer.restore.as_ref().map(|restore| &restore.source) {
            None | Some(Source::Manual) => self.check_unused(record, transfer),
            // The run starts only in a copy of the state, as a test.
            Some(source) => self.clone().start_source(source, &mut Changes::default()).map(drop),
        }
    }

    /// Starts the run that fills the volumes, and returns its ID. Each restore has a run of its own, so the success
    /// of an earlier one proves nothing.
    fn start_source(&mut self, source: &Source, changes: &mut Changes) -> Result<Option<u64>, Rejection> {
        let Source::Job { key, parameters } = source else { return Ok(None) };
        self.cancel_waiting_runs(key, changes);
        match self.start_run(key, parameters.clone(), None, ACTOR.to_owned(), changes)? {
            Outcome::Run { id, .. } => Ok(Some(id)),
            _ => Ok(None),
        }
    }

    /// Binds the slots to the emptied volumes. `kept` are those that had data.
    pub(super) fn begin_filling(
        &mut self,
        record: &JobRecord,
        mut transfer: Transfer,
        kept: &[Volume],
        changes: &mut Changes,
    ) -> Result<Transfer, Rejection> {
        let key = &*record.key;
        let to = self.require_node(transfer.to)?.identity.name.clone();
        self.check_unused(record, &transfer)?;
        if let Some(restore) = &mut transfer.restore {
            restore.run = self.start_source(&restore.source, changes)?;
        }

        self.list_old_copies(key, &transfer, kept);
        if transfer.from != transfer.to {
            self.switch_node(key, &transfer, transfer.from, transfer.to);
            self.list_copy(key, &transfer, transfer.from, Unbound::Replaced);
        }
        Ok(Transfer {
            phase: Phase::Restoring,
            message: format!("restoring the volumes on {to}"),
            ..transfer
        })
    }

    /// Lists the data that the restore has set aside from `volumes`.
    fn list_old_copies(&mut self, key: &JobKey, transfer: &Transfer, volumes: &[Volume]) {
        let Some(restore) = &transfer.restore else { return };
        let bound = self.jobs.get(key).map(|record| self.bound_volumes(record)).unwrap_or_default();
        for volume in volumes {
            let user =
                bound.iter().find(|user| user.volume == *volume && transfer.slots.contains(&user.slot));
            let copy = UnboundVolume {
                job: key.clone(),
                slot: user.map(|user| user.slot.clone()).unwrap_or_default(),
                volume: volume.clone(),
                reason: Unbound::Replaced,
                id: None,
                tag: Some(restore.tag.clone()),
            };
            self.volumes.unbound.insert((restore.old_copy(volume), transfer.to), Arc::new(copy));
        }
    }

    /// Lets the job start at once, and describes the result.
    pub(super) fn finish_restore(
        &mut self,
        key: &JobKey,
        transfer: &Transfer,
        changes: &mut Changes,
    ) -> Result<String, Rejection> {
        let mut message = format!("volumes restored on {}", self.node_name(transfer.to));
        if let Some(restore) = &transfer.restore {
            if restore.starts_job {
                self.start_job(key, ACTOR, changes)?;
            }

            let mut names: Vec<String> =
                restore.volumes.iter().map(|volume| restore.old_copy(volume)).collect();
            names.retain(|name| self.volumes.unbound(name, transfer.to).is_some());
            if transfer.from != transfer.to {
                message += &format!(
                    "; the previous data stays on {} until `minijob volume rm`",
                    self.node_name(transfer.from)
                );
            } else if !names.is_empty() {
                message +=
                    &format!("; the previous data stays as {} until `minijob volume rm`", names.join(", "));
            }
        }

        let is_restored = |alloc: &Alloc| transfer.slots.contains(&(alloc.group.to_string(), alloc.index));
        self.end_lineage(key);
        self.retry_slots(key, is_restored, changes);
        Ok(message)
    }

    /// Has the previous data put back. Ends the restore without that if its node is down, or if that has failed too.
    pub(super) fn fail_restore(
        &mut self,
        key: &JobKey,
        mut transfer: Transfer,
        cause: String,
        changes: &mut Changes,
    ) -> Transfer {
        if let Some(restore) = &mut transfer.restore {
            let separator = if restore.failure.is_empty() { "" } else { "; " };
            restore.failure += &format!("{separator}{cause}");
        }
        if transfer.phase == Phase::Reverting || !self.nodes.is_up(transfer.to) {
            return self.end_failed_restore(key, transfer, false, changes);
        }

        let message = "the restore did not succeed; putting the previous data back".to_owned();
        Transfer { phase: Phase::Reverting, message, ..transfer }
    }

    /// Returns the slots to their previous data if it still exists. `is_reverted` means that the restore's node has
    /// the same data as before.
    pub(super) fn end_failed_restore(
        &mut self,
        key: &JobKey,
        transfer: Transfer,
        is_reverted: bool,
        changes: &mut Changes,
    ) -> Transfer {
        let Some(restore) = &transfer.restore else { return transfer };
        let Transfer { from, to, .. } = transfer;
        if let Source::Job { key, .. } = &restore.source {
            self.cancel_waiting_runs(key, changes);
        }

        if is_reverted {
            for volume in &restore.volumes {
                self.volumes.unbound.remove(&(restore.old_copy(volume), to));
            }
        } else if self.nodes.get(&to).is_some() {
            self.list_old_copies(key, &transfer, &restore.volumes);
            self.list_copy(key, &transfer, to, Unbound::Uncertain);
        }

        let has_previous_data = if from == to { is_reverted } else { self.nodes.get(&from).is_some() };
        let result = if has_previous_data {
            self.switch_node(key, &transfer, to, from);
            self.settle_on(key, &transfer, from, DataIds::new());
            format!("the job keeps its previous data on {}", self.node_name(from))
        } else {
            let unknown =
                restore.volumes.iter().map(|volume| (volume.source.name().to_owned(), UNKNOWN_DATA));
            self.settle_on(key, &transfer, to, unknown.collect());
            "the job cannot start until you repeat it".to_owned()
        };

        let message = format!("the restore did not finish, and {result}: {}", restore.failure);
        Transfer { phase: Phase::Failed, message, ..transfer }
    }

    /// Ends the restores in a snapshot without touching a disk. Each may have finished since, and its job may have
    /// written new data.
    pub(super) fn abandon_restores(&mut self, changes: &mut Changes) {
        for key in self.jobs.keys_where(|record| record.active_transfer().is_some()) {
            let active = self.jobs.get(&key).and_then(|record| record.active_transfer());
            let Some(mut transfer) = active.cloned() else { continue };
            let Some(restore) = &mut transfer.restore else { continue };

            "the cluster was restored from a snapshot".clone_into(&mut restore.failure);
            // In the other phases, the job may have run on the target since, so it must not return to the source.
            if transfer.phase != Phase::Emptying && transfer.phase != Phase::Reverting {
                transfer.from = transfer.to;
            }
            let ended = self.end_failed_restore(&key, transfer, false, changes);
            if let Some(record) = self.jobs.get_mut(&key) {
                record.volumes.transfer = Some(Arc::new(ended));
            }
        }
    }
}
