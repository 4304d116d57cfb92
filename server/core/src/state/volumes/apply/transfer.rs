//! Applies the steps of a move, an export or a restore of a job's volumes.

use std::sync::Arc;

use proto::ids::{AllocId, JobKey, NodeId};
use proto::model::{AllocState, EventKind, Group, Severity, Subject};

use crate::state::apply::{ApplyResult, fail_on};
use crate::state::events::EventDraft;
use crate::state::table::for_each_value;
use crate::state::volumes::{BoundVolume, Phase, Step, Transfer, Unbound, Writer};
use crate::state::{Changes, JobRecord, Rejection, State};

impl State {
    pub(in crate::state) fn step_transfer(
        &mut self,
        key: &JobKey,
        id: u64,
        step: Step,
        changes: &mut Changes,
    ) -> ApplyResult {
        let record = self.require_job(key)?.clone();
        let is_event = matches!(step, Step::Begin(_) | Step::Finish | Step::Fail(_));
        let next = match (step, record.active_transfer().filter(|it| it.id == id).cloned()) {
            (Step::Begin(transfer), _) => self.begin_transfer(&record, transfer),
            (Step::Advance(phase, message), Some(it)) if it.phase.is_move() => {
                if it.phase == Phase::Checking {
                    self.mark_copy(key, &it, it.to, Unbound::Incomplete);
                }
                Ok(Transfer { phase, message, ..it })
            }
            (Step::Import(name), Some(mut it)) if it.phase == Phase::Restoring => {
                it.writers.insert(name, Writer::Import);
                self.check_unused(&record, &it).map(|()| Transfer { phase: Phase::Importing, ..it })
            }
            (Step::Imported(name, writer), Some(mut it)) if it.phase == Phase::Importing => {
                it.writers.remove(&name);
                it.writers.extend(writer.map(|writer| (name, writer)));
                Ok(Transfer { phase: Phase::Restoring, ..it })
            }
            (Step::Finish, Some(it)) => self.finish_transfer(&record, it),
            (Step::Fail(cause), Some(it)) => self.fail_transfer(&record, it, &cause),
            _ => Err(record
                .reject_if_transferring()
                .unwrap_or_else(|| Rejection::refused("the operation was interrupted"))),
        }?;
        if is_event {
            let severity = if next.phase == Phase::Failed { Severity::Warning } else { Severity::Info };
            let text = format!("job `{key}`: {}", next.message);
            let event = EventDraft::info(EventKind::DataMoved, Subject::job(key), text);
            self.record(changes, event.severity(severity));
        }
        if let Some(record) = self.jobs.get_mut(key) {
            record.volumes.transfer = Some(Arc::new(next));
        }
        changes.jobs.insert(key.clone());
        Ok(self.job_written(key, true))
    }

    fn begin_transfer(&mut self, record: &JobRecord, transfer: Transfer) -> Result<Transfer, Rejection> {
        // The node of a restore can be lost too.
        let is_redirected = |old: &&Transfer| {
            [old.phase, transfer.phase] == [Phase::Restoring; 2]
                && old.slots == transfer.slots
                && ![old.from, old.to].contains(&transfer.to)
        };
        let earlier = record.active_transfer().filter(is_redirected);
        fail_on(record.reject_if_transferring().filter(|_| earlier.is_none()))?;
        self.check_plan(record, &transfer)?;
        if transfer.phase == Phase::Restoring {
            self.check_unused(record, &transfer)?;
            let is_intact = earlier.is_none_or(Transfer::has_intact_data);
            let left = if is_intact { Unbound::Old } else { Unbound::Incomplete };
            self.switch_node(&record.key, &transfer, (transfer.from, transfer.to), left);
        }
        Ok(Transfer { from: earlier.map_or(transfer.from, |it| it.from), ..transfer })
    }

    fn finish_transfer(&mut self, record: &JobRecord, transfer: Transfer) -> Result<Transfer, Rejection> {
        self.check_unused(record, &transfer)?;
        let [from, to] = [transfer.from, transfer.to].map(|node| self.node_name(node));
        let message = match transfer.phase {
            Phase::Switching => {
                self.check_plan(record, &transfer)?;
                let has_pin =
                    self.switch_node(&record.key, &transfer, (transfer.from, transfer.to), Unbound::Old);
                let pin = if has_pin {
                    format!("; the job is now pinned to {to}, so update `node` if its file sets it")
                } else {
                    String::new()
                };
                format!("volumes moved to {to}; the old copy stays on {from} until `minijob volume rm`{pin}")
            }
            Phase::Exporting => "export finished".to_owned(),
            Phase::Restoring => check_complete(&transfer).map(|()| format!("volumes restored on {to}"))?,
            _ => return Err(Rejection::refused(format!("the volumes are busy: {}", transfer.message))),
        };
        Ok(Transfer { phase: Phase::Done, message, ..transfer })
    }

    fn fail_transfer(
        &mut self,
        record: &JobRecord,
        transfer: Transfer,
        cause: &str,
    ) -> Result<Transfer, Rejection> {
        let from = self.node_name(transfer.from);
        let noun = match transfer.phase {
            Phase::Exporting => "export",
            Phase::Restoring | Phase::Importing if transfer.from == transfer.to => {
                check_complete(&transfer).map(|()| "restore")?
            }
            Phase::Restoring | Phase::Importing => {
                let names = transfer.volumes.iter().map(|it| it.source.name().to_owned());
                let mut copies = names.map(|name| self.volumes.unbound.get(&(name, transfer.from)));
                if !copies.all(|copy| copy.is_some_and(|it| it.reason == Unbound::Old)) {
                    let hint = "finish the restore, or begin it again on another node";
                    let message = format!("the old copy on {from} no longer exists");
                    return Err(Rejection::refused(message).hint(hint));
                }
                self.switch_node(&record.key, &transfer, (transfer.to, transfer.from), Unbound::Incomplete);
                "restore"
            }
            _ => "move",
        };
        let message = format!("the {noun} did not finish, and the job keeps its data on {from}: {cause}");
        Ok(Transfer { phase: Phase::Failed, message, ..transfer })
    }

    /// Fails if the state has changed since the transfer was planned.
    fn check_plan(&self, record: &JobRecord, transfer: &Transfer) -> Result<(), Rejection> {
        let is_planned = |it: &BoundVolume| {
            it.node == transfer.from
                && transfer.volumes.iter().any(|volume| volume.source.overlaps(&it.volume.source))
        };
        let bound = self.bound_volumes(record);
        if record.current().version != transfer.version
            || self.nodes.get(&transfer.to).is_none()
            || !bound.iter().all(|it| is_planned(it) == transfer.slots.contains(&it.slot))
        {
            return Err(Rejection::refused("the job or its volumes have changed meanwhile").hint("try again"));
        }
        Ok(())
    }

    fn check_unused(&self, record: &JobRecord, transfer: &Transfer) -> Result<(), Rejection> {
        let Some((user, _)) = self.allocs_in_transfer(record, transfer).pop() else { return Ok(()) };
        let hint = format!("wait until it has ended, or run `minijob stop --wait {}`", user.job);
        Err(Rejection::refused(format!("the volumes are in use by {}", user.name())).hint(hint))
    }

    /// Binds the slots to another node, and records what is `left` on the previous one. Returns whether a pin has changed.
    fn switch_node(
        &mut self,
        key: &JobKey,
        transfer: &Transfer,
        (from, to): (NodeId, NodeId),
        left: Unbound,
    ) -> bool {
        let [from_name, to_name] = [from, to].map(|node| self.node_name(node));
        let Some(record) = self.jobs.get_mut(key).filter(|_| from != to) else { return false };
        for (group, index) in &transfer.slots {
            if record.volumes.get(group, *index).is_some() {
                record.volumes.bind(group, *index, to, []);
            }
        }
        let has_pin = record.move_pins(&transfer.slots, (from, &from_name), &to_name);
        self.mark_copy(key, transfer, from, left);
        for volume in &transfer.volumes {
            self.volumes.unbound.remove(&(volume.source.name().to_owned(), to));
        }
        has_pin
    }

    fn mark_copy(&mut self, key: &JobKey, transfer: &Transfer, node: NodeId, reason: Unbound) {
        let bound = self.jobs.get(key).map(|record| self.bound_volumes(record)).unwrap_or_default();
        for volume in transfer.volumes.iter().cloned() {
            let user = bound.iter().find(|it| it.volume == volume && transfer.slots.contains(&it.slot));
            let slot = user.map(|it| &it.slot).or(transfer.slots.first()).cloned().unwrap_or_default();
            self.unbind(key, BoundVolume { slot, node, name: String::new(), volume }, reason);
        }
    }

    /// Ends the work that the leader was doing for a job. A restore goes on waiting for the user.
    pub(in crate::state) fn interrupt_transfer(&mut self, key: &JobKey, cause: &str, changes: &mut Changes) {
        let Some(transfer) = self.jobs.get(key).and_then(|record| record.active_transfer()) else { return };
        let step = match transfer.writers.iter().find(|(_, writer)| **writer == Writer::Import) {
            Some((name, writer)) => Step::Imported(name.clone(), Some(*writer)),
            None if transfer.phase.is_restore() => return,
            None => Step::Fail(cause.to_owned()),
        };
        self.step_transfer(key, transfer.id, step, changes).ok();
    }

    pub(in crate::state) fn interrupt_transfers(&mut self, cause: &str, changes: &mut Changes) {
        for key in self.jobs.keys_where(|record| record.active_transfer().is_some()) {
            self.interrupt_transfer(&key, cause, changes);
        }
    }

    /// A copy that was incomplete at the time of the backup may since have become the real data. A move must not replace
    /// it without a confirmation.
    pub(in crate::state) fn interrupt_restored_transfers(&mut self, changes: &mut Changes) {
        self.interrupt_transfers("the cluster was restored from a backup", changes);
        for_each_value(&mut self.volumes.unbound, |copy| {
            if copy.reason == Unbound::Incomplete {
                Arc::make_mut(copy).reason = Unbound::Old;
            }
        });
    }

    /// Records that a new allocation of `job` writes to volumes that are being restored.
    pub(in crate::state) fn note_restore_writer(&mut self, job: &JobKey, spec: &Group, alloc: AllocId) {
        let borrowed = self.borrowed_volumes(&job.namespace, spec).flatten().filter(|(_, owner, found)| {
            owner.active_transfer().is_some_and(|it| it.phase.is_restore() && it.slots.contains(&found.slot))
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

    /// Records the success of such an allocation, which may be garbage collected before the restore is finished.
    pub(in crate::state) fn note_restore_result(&mut self, id: AllocId) {
        let Some(alloc) = self.allocs.get(id).filter(|it| it.state == AllocState::Complete) else { return };
        let volumes = self.spec_of(alloc).into_iter().flat_map(|spec| spec.volumes.values());
        let owners = volumes.filter_map(|it| it.source.owner());
        for owner in owners.map(|name| JobKey::new(&alloc.job.namespace, name)).collect::<Vec<_>>() {
            let transfer = self.jobs.get_mut(&owner).and_then(|record| record.volumes.transfer.as_mut());
            let writers = transfer.into_iter().flat_map(|it| Arc::make_mut(it).writers.values_mut());
            writers.filter(|it| **it == Writer::Alloc(id)).for_each(|it| *it = Writer::Completed);
        }
    }
}

fn check_complete(transfer: &Transfer) -> Result<(), Rejection> {
    let Some((name, _)) = transfer.writers.iter().find(|(_, it)| **it != Writer::Completed) else {
        return Ok(());
    };
    let message = format!(
        "{name} may be half restored, because the last job or import that wrote to it did not succeed"
    );
    Err(Rejection::refused(message).hint("run the restore job or the import again"))
}
