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
    /// Checks the preconditions of a restore, so that the job is not stopped for a restore that cannot begin.
    ///
    /// # Errors
    /// If the restore job would not accept the run, or if a manual restore would have to stop the job.
    pub fn check_restore(&self, record: &JobRecord, transfer: &Transfer) -> Result<(), Rejection> {
        match transfer.restore.as_ref().map(|restore| &restore.source) {
            None | Some(Source::Manual) => self.check_unused(record, transfer),
            // The run starts only in a copy of the state, as a test.
            Some(source) => self.clone().start_restore_run(source, &mut Changes::default()).map(drop),
        }
    }

    /// If the source is a job, cancels its waiting runs, starts a new run, and returns that run's ID. Each
    /// restore has its own run, so that an earlier success cannot count for it.
    fn start_restore_run(
        &mut self,
        source: &Source,
        changes: &mut Changes,
    ) -> Result<Option<u64>, Rejection> {
        let Source::Job { key, parameters } = source else { return Ok(None) };
        self.cancel_waiting_runs(key, changes);
        match self.start_run(key, parameters.clone(), None, ACTOR.to_owned(), changes)? {
            Outcome::Run { id, .. } => Ok(Some(id)),
            _ => Ok(None),
        }
    }

    /// Enters `Phase::Restoring`: starts the run of the restore job if there is one, records the previous
    /// data as old copies, and binds the slots to the target. `kept` are the volumes whose data was set
    /// aside.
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
            restore.run = self.start_restore_run(&restore.source, changes)?;
        }

        self.record_old_copies(key, &transfer, kept);
        if transfer.from != transfer.to {
            self.switch_node(key, &transfer, transfer.from, transfer.to);
            self.record_unbound_copies(key, &transfer, transfer.from, Unbound::Replaced);
        }
        Ok(Transfer {
            phase: Phase::Restoring,
            message: format!("restoring the volumes on {to}"),
            ..transfer
        })
    }

    /// Records the data that the restore has set aside from `volumes` as unbound copies named `VOLUME@TAG`.
    fn record_old_copies(&mut self, key: &JobKey, transfer: &Transfer, volumes: &[Volume]) {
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

    /// Clears the backoff of the restored slots, and starts a stopped job if the restore asks for that.
    /// Returns the message for the user.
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
        self.mark_old_copies_replaced(key);
        self.retry_slots(key, is_restored, changes);
        Ok(message)
    }

    /// Records the cause, and enters `Phase::Reverting`, in which the leader puts the previous data back.
    /// Ends the restore instead if the target is down, or if reverting itself has failed.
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

    /// Ends a restore as failed. The slots return to their previous data if it is available, and otherwise
    /// cannot start. `is_reverted` means that the target has the same data as before the restore.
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
            self.record_old_copies(key, &transfer, &restore.volumes);
            self.record_unbound_copies(key, &transfer, to, Unbound::Uncertain);
        }

        let has_previous_data = if from == to { is_reverted } else { self.nodes.get(&from).is_some() };
        let result = if has_previous_data {
            self.switch_node(key, &transfer, to, from);
            self.record_current_data(key, &transfer, from, DataIds::new());
            format!("the job keeps its previous data on {}", self.node_name(from))
        } else {
            let unknown =
                restore.volumes.iter().map(|volume| (volume.source.name().to_owned(), UNKNOWN_DATA));
            self.record_current_data(key, &transfer, to, unknown.collect());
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
            // If the volumes were being filled, the restore may have finished after the snapshot, and the job
            // may have run on the target. Forget the source, so that the job cannot return to outdated data.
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
