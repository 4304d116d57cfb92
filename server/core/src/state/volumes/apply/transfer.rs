//! Applies the steps of a move, an export or a restore of a job's volumes.

use std::path::Path;
use std::sync::Arc;

use proto::ids::{AllocId, JobKey, NodeId};
use proto::model::{AllocState, DataIds, DeploymentStatus, EventKind, Group, Severity, Subject};

use crate::state::apply::{ApplyResult, fail_on};
use crate::state::history::events::EventDraft;
use crate::state::table::{for_each_value, retain};
use crate::state::volumes::{BoundVolume, Phase, Step, Transfer, Unbound, Writer};
use crate::state::{Changes, JobRecord, Rejection, State};

impl State {
    /// Applies a step to the transfer with this ID. A step that does not fit its phase is rejected.
    pub(in crate::state) fn step_transfer(
        &mut self,
        key: &JobKey,
        id: u64,
        step: Step,
        changes: &mut Changes,
    ) -> ApplyResult {
        let record = self.require_job(key)?.clone();
        let begins_or_ends =
            matches!(step, Step::Begin(_) | Step::Finish(_) | Step::Fail(_) | Step::Reverted);
        let next = self.apply_transfer_step(&record, key, id, step, changes)?;

        if begins_or_ends {
            let severity = if next.phase == Phase::Failed { Severity::Warning } else { Severity::Info };
            let text = format!("job `{key}`: {}", next.message);
            let event = EventDraft::info(EventKind::DataMoved, Subject::job(key), text);
            self.record(changes, event.severity(severity));
        }

        if let Some(record) = self.jobs.get_mut(key) {
            // The time of a transfer must not count against the progress deadline.
            if begins_or_ends && record.current().deployment.status() == DeploymentStatus::Running {
                record.deployment_mut().progress_at = self.now;
            }
            record.volumes.transfer = Some(Arc::new(next));
        }
        changes.jobs.insert(key.clone());
        Ok(self.job_written(key, true))
    }

    /// Returns the transfer after `step`, and makes the step's changes to the bindings and the unbound volumes.
    fn apply_transfer_step(
        &mut self,
        record: &JobRecord,
        key: &JobKey,
        id: u64,
        step: Step,
        changes: &mut Changes,
    ) -> Result<Transfer, Rejection> {
        let active = record.active_transfer().filter(|active| active.id == id).cloned();
        match (step, active) {
            (Step::Begin(transfer), _) => self.begin_transfer(record, transfer),
            (Step::Advance(phase, message), Some(active)) if active.phase.is_move() => {
                // From now on, the move writes to the target.
                if active.phase == Phase::Checking {
                    self.record_unbound_copies(key, &active, active.to, Unbound::Incomplete);
                }
                Ok(Transfer { phase, message, ..active })
            }
            (Step::Advance(phase, message), Some(active)) if active.phase == phase => {
                Ok(Transfer { message, ..active })
            }
            (Step::Emptied(kept), Some(active)) if active.phase == Phase::Emptying => {
                self.begin_filling(record, active, &kept, changes)
            }
            (Step::Reverted, Some(active)) if active.phase == Phase::Reverting => {
                Ok(self.end_failed_restore(key, active, true, changes))
            }
            (Step::Import(name), Some(mut active))
                if active.phase == Phase::Restoring && active.awaits_user() =>
            {
                active.writers.insert(name, Writer::Import);
                self.check_unused(record, &active)?;
                Ok(Transfer { phase: Phase::Importing, ..active })
            }
            (Step::Imported(name, writer), Some(mut active)) if active.phase == Phase::Importing => {
                match writer {
                    Some(writer) => active.writers.insert(name, writer),
                    None => active.writers.remove(&name),
                };
                Ok(Transfer { phase: Phase::Restoring, ..active })
            }
            (Step::Finish(ids), Some(active)) => self.finish_transfer(record, active, ids, changes),
            (Step::Fail(cause), Some(active)) if active.restore.is_some() => {
                Ok(self.fail_restore(key, active, cause, changes))
            }
            (Step::Fail(cause), Some(active)) => self.fail_transfer(record, active, &cause),
            _ => {
                let busy = record.reject_if_transferring();
                Err(busy.unwrap_or_else(|| Rejection::refused("the operation was interrupted")))
            }
        }
    }

    fn begin_transfer(&self, record: &JobRecord, transfer: Transfer) -> Result<Transfer, Rejection> {
        fail_on(record.reject_if_transferring())?;
        if record.purge {
            return Err(Rejection::refused(format!("job `{}` is being purged", record.key)));
        }
        self.check_plan(record, &transfer)?;
        if transfer.phase.is_restore() {
            self.check_restore(record, &transfer)?;
        }
        Ok(transfer)
    }

    fn finish_transfer(
        &mut self,
        record: &JobRecord,
        transfer: Transfer,
        ids: DataIds,
        changes: &mut Changes,
    ) -> Result<Transfer, Rejection> {
        self.check_unused(record, &transfer)?;
        let key = &*record.key;
        let from = self.node_name(transfer.from);
        let to = self.node_name(transfer.to);

        let mut message = match transfer.phase {
            Phase::Switching => {
                self.check_plan(record, &transfer)?;
                self.switch_node(key, &transfer, transfer.from, transfer.to);
                self.record_unbound_copies(key, &transfer, transfer.from, Unbound::Old);
                format!("volumes moved to {to}; the old copy stays on {from} until `minijob volume rm`")
            }
            Phase::Exporting => "export finished".to_owned(),
            Phase::Restoring => {
                check_complete(&transfer)?;
                self.finish_restore(key, &transfer, changes)?
            }
            _ => return Err(Rejection::refused(format!("the volumes are busy: {}", transfer.message))),
        };

        let mut groups = transfer.slots.iter().filter_map(|(group, _)| record.spec(group));
        if transfer.from != transfer.to && groups.any(|spec| spec.placement.node.is_some()) {
            message += &format!("; the job is now pinned to {to}, so update `node` if its file sets it");
        }

        self.record_current_data(key, &transfer, transfer.to, ids);
        Ok(Transfer { phase: Phase::Done, message, ..transfer })
    }

    /// Ends a move, an export, or an import outside of a restore.
    fn fail_transfer(
        &self,
        record: &JobRecord,
        transfer: Transfer,
        cause: &str,
    ) -> Result<Transfer, Rejection> {
        let from = self.node_name(transfer.from);
        let noun = match transfer.phase {
            Phase::Exporting => "export",
            Phase::Restoring | Phase::Importing => "import",
            _ => "move",
        };

        let mut result = format!("the job keeps its data on {from}");
        if let Err(incomplete) = check_complete(&transfer) {
            // The agent removes a volume's mark before it replaces any file, so the mark shows whether the data is intact.
            let has_mark =
                |name: &String| record.volumes.id(name, transfer.to).is_some_and(|id| id.mark.is_some());
            let is_verifiable = transfer.phase == Phase::Restoring
                && transfer
                    .writers
                    .iter()
                    .all(|(name, writer)| !matches!(writer, Writer::Alloc(_)) && has_mark(name));
            // If the node is down, the user must be able to restore elsewhere.
            if !is_verifiable && self.nodes.is_up(transfer.to) {
                return Err(incomplete);
            }
            result = format!("the job starts only if its data on {from} is unchanged");
        }

        let message = format!("the {noun} did not finish, and {result}: {cause}");
        Ok(Transfer { phase: Phase::Failed, message, ..transfer })
    }

    /// Fails if the job's version or the affected slots have changed since the transfer was planned, or if
    /// the target node no longer exists.
    fn check_plan(&self, record: &JobRecord, transfer: &Transfer) -> Result<(), Rejection> {
        let is_planned = |bound: &BoundVolume| {
            bound.node == transfer.from
                && transfer.volumes.iter().any(|volume| volume.source.overlaps(&bound.volume.source))
        };
        let has_same_slots = self
            .bound_volumes(record)
            .iter()
            .all(|bound| is_planned(bound) == transfer.slots.contains(&bound.slot));
        let has_target = self.nodes.get(&transfer.to).is_some();

        if record.current().version != transfer.version || !has_target || !has_same_slots {
            return Err(Rejection::refused("the job or its volumes have changed meanwhile").hint("try again"));
        }
        Ok(())
    }

    pub(super) fn check_unused(&self, record: &JobRecord, transfer: &Transfer) -> Result<(), Rejection> {
        let Some((user, _)) = self.allocs_in_transfer(record, transfer).pop() else { return Ok(()) };
        let hint = format!("wait until it has ended, or run `minijob stop --wait {}`", user.job);
        Err(Rejection::refused(format!("the volumes are in use by {}", user.name())).hint(hint))
    }

    /// Moves the bindings and the pins of the slots to another node.
    pub(super) fn switch_node(&mut self, key: &JobKey, transfer: &Transfer, from: NodeId, to: NodeId) {
        let from_name = self.node_name(from);
        let to_name = self.node_name(to);
        let Some(record) = self.jobs.get_mut(key) else { return };

        for (group, index) in &transfer.slots {
            if record.volumes.get(group, *index).is_some() {
                record.volumes.bind(group, *index, to, []);
            }
        }
        record.move_pins(&transfer.slots, from, &from_name, &to_name);
    }

    /// Records the volumes on `node` as the job's current data: removes them from the unbound volumes, and
    /// replaces the outdated identities with `ids`. The bindings do not change.
    pub(super) fn record_current_data(
        &mut self,
        key: &JobKey,
        transfer: &Transfer,
        node: NodeId,
        ids: DataIds,
    ) {
        let Some(record) = self.jobs.get_mut(key) else { return };
        for volume in &transfer.volumes {
            self.volumes.unbound.remove(&(volume.source.name().to_owned(), node));
        }

        // The transfer lists only the outermost of nested paths.
        let is_moved = |name: &str| {
            transfer.volumes.iter().any(|volume| Path::new(name).starts_with(volume.source.name()))
        };
        let is_replaced = |name: &str| ids.keys().any(|outer| Path::new(name).starts_with(outer));
        retain(&mut record.volumes.ids, |(name, place), _| {
            let is_outdated =
                if *place == node { is_replaced(name) } else { *place == transfer.from && is_moved(name) };
            !is_outdated
        });
        record.volumes.set_ids(node, ids);
    }

    /// Records the volumes of a transfer on `node` as unbound data.
    pub(super) fn record_unbound_copies(
        &mut self,
        key: &JobKey,
        transfer: &Transfer,
        node: NodeId,
        reason: Unbound,
    ) {
        let bound = self.jobs.get(key).map(|record| self.bound_volumes(record)).unwrap_or_default();
        for volume in transfer.volumes.iter().cloned() {
            let user = bound.iter().find(|user| user.volume == volume && transfer.slots.contains(&user.slot));
            // No slot is bound to a path that the job only reads.
            let slot = user.map(|user| &user.slot).or(transfer.slots.first()).cloned().unwrap_or_default();
            self.record_unbound_volume(key, BoundVolume { slot, node, name: String::new(), volume }, reason);
        }
    }

    /// Fails the job's move or export, or records that its import has ended with an unknown result. A restore
    /// stays active, because any leader can continue it.
    pub(in crate::state) fn interrupt_transfer(&mut self, key: &JobKey, cause: &str, changes: &mut Changes) {
        let Some(transfer) = self.jobs.get(key).and_then(|record| record.active_transfer()) else { return };
        let step = match transfer.writers.iter().find(|(_, writer)| **writer == Writer::Import) {
            Some((name, writer)) => Step::Imported(name.clone(), Some(*writer)),
            None if transfer.phase.is_restore() => return,
            None => Step::Fail(cause.to_owned()),
        };
        // A rejected step changes nothing, and the transfer then waits for the user.
        self.step_transfer(key, transfer.id, step, changes).ok();
    }

    pub(in crate::state) fn interrupt_transfers(&mut self, cause: &str, changes: &mut Changes) {
        for key in self.jobs.keys_where(|record| record.active_transfer().is_some()) {
            self.interrupt_transfer(&key, cause, changes);
        }
    }

    /// Interrupts the transfers, and ends the restores and evacuations, after the cluster was restored from a
    /// backup.
    pub(in crate::state) fn interrupt_restored_transfers(&mut self, changes: &mut Changes) {
        self.interrupt_transfers("the cluster was restored from a backup", changes);
        self.abandon_restores(changes);
        self.volumes.evacuations.clear();

        // A copy that was incomplete at the time of the backup may since have become the real data. A move must not
        // replace it without a confirmation.
        for_each_value(&mut self.volumes.unbound, |copy| {
            if copy.reason == Unbound::Incomplete {
                Arc::make_mut(copy).reason = Unbound::Replaced;
            }
        });
    }

    /// Records that a new allocation of `job` writes to volumes that are being restored.
    pub(in crate::state) fn note_restore_writer(&mut self, job: &JobKey, spec: &Group, alloc: AllocId) {
        let borrowed = self.borrowed_volumes(&job.namespace, spec).flatten().filter(|(_, owner, found)| {
            owner
                .active_transfer()
                .is_some_and(|transfer| transfer.phase.is_restore() && transfer.slots.contains(&found.slot))
        });
        let written: Vec<_> =
            borrowed.map(|(_, owner, found)| (owner.key.clone(), found.location())).collect();

        for (owner, (name, _)) in written {
            if let Some(transfer) =
                self.jobs.get_mut(&owner).and_then(|record| record.volumes.transfer.as_mut())
            {
                Arc::make_mut(transfer).writers.insert(name, Writer::Alloc(alloc));
            }
        }
    }

    /// If the allocation has completed, marks its writes to restored volumes as completed. The transfer
    /// stores this, because the allocation may be garbage collected before the restore is finished.
    pub(in crate::state) fn note_restore_result(&mut self, id: AllocId) {
        let Some(alloc) = self.allocs.get(id).filter(|alloc| alloc.state == AllocState::Complete) else {
            return;
        };
        let volumes = self.spec_of(alloc).into_iter().flat_map(|spec| spec.volumes.values());
        let owner_names = volumes.filter_map(|volume| volume.source.owner());
        let owners: Vec<JobKey> = owner_names.map(|name| JobKey::new(&alloc.job.namespace, name)).collect();

        for owner in owners {
            let Some(record) = self.jobs.get_mut(&owner) else { continue };
            let Some(transfer) = &mut record.volumes.transfer else { continue };
            for writer in Arc::make_mut(transfer).writers.values_mut() {
                if *writer == Writer::Alloc(id) {
                    *writer = Writer::Completed;
                }
            }
        }
    }
}

/// Fails unless the last writer of each volume has succeeded.
fn check_complete(transfer: &Transfer) -> Result<(), Rejection> {
    let Some((name, _)) = transfer.writers.iter().find(|(_, writer)| **writer != Writer::Completed) else {
        return Ok(());
    };
    let message = format!(
        "{name} may be half restored, because the last job or import that wrote to it did not succeed"
    );
    Err(Rejection::refused(message).hint("run the restore job or the import again"))
}
