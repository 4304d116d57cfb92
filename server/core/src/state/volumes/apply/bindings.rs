//! Binds slots to the nodes that hold their volumes. Only an operator can move or release a binding.

use std::sync::Arc;

use proto::ids::{AllocId, JobKey, NodeId};
use proto::model::{Desired, EventKind, Job, Subject, Volume, VolumeSource};
use proto::names::alloc_name;

use super::restore::UNKNOWN_DATA;
use crate::state::apply::{ApplyResult, fail_on};
use crate::state::history::events::EventDraft;
use crate::state::table::retain;
use crate::state::volumes::{BoundVolume, Slot, Unbound, UnboundVolume};
use crate::state::{Alloc, Changes, JobRecord, Outcome, Rejection, State, list_some};

/// The maximum number of jobs listed when a node purge is rejected.
const JOBS_NAMED: usize = 5;
/// Beyond this many unbound volumes, those of further purged jobs are not listed.
const MAX_UNBOUND: usize = 10_000;

/// A copy of one binding.
struct SlotBinding {
    group: String,
    index: u32,
    node: NodeId,
}

impl State {
    /// Binds the slot to the allocation's node once the allocation has started with local volumes.
    /// Idempotent.
    pub(in crate::state) fn bind_volumes(&mut self, id: AllocId) {
        let Some(alloc) = self.allocs.get(id).filter(|alloc| self.has_data(alloc)) else { return };
        let Some(record) = self.jobs.get_mut(alloc.job.as_ref()) else { return };

        let slot = record.data_slot(alloc.index);
        let is_first = record.volumes.get(&alloc.group, slot) != Some(alloc.node);
        record.volumes.bind(&alloc.group, slot, alloc.node, alloc.kept_volumes());
        if !is_first {
            return;
        }

        // The group may have been renamed while the allocation was starting.
        if !record.current().job.groups.contains_key(&*alloc.group)
            && let Some(version) = record.version(alloc.version).cloned()
        {
            record.inherit_bindings(&version);
        }

        let key = alloc.job.clone();
        let node = alloc.node;
        self.claim_volumes(&key, node);
    }

    /// Removes the volumes that the job is bound to on `node` from the unbound ones.
    pub(super) fn claim_volumes(&mut self, key: &JobKey, node: NodeId) {
        if self.volumes.unbound.is_empty() {
            return;
        }
        let Some(record) = self.jobs.get(key) else { return };
        for bound in self.bound_volumes(record).into_iter().filter(|bound| bound.node == node) {
            self.volumes.unbound.remove(&bound.location());
        }
    }

    /// Records the volumes of a job that is about to be purged as unbound data, so that users can still find
    /// them.
    pub(in crate::state) fn unbind_purged_volumes(&mut self, key: &JobKey) {
        let Some(record) = self.jobs.get(key).cloned() else { return };
        self.mark_old_copies_replaced(key);

        let restore = record.active_transfer().filter(|transfer| transfer.phase.is_restore());
        for bound in self.bound_volumes(&record) {
            if restore
                .is_some_and(|transfer| transfer.slots.contains(&bound.slot) && !transfer.has_intact_data())
            {
                self.record_unbound_volume(key, bound, Unbound::Uncertain);
            } else if self.volumes.unbound.len() < MAX_UNBOUND {
                self.record_unbound_volume(key, bound, Unbound::Purged);
            }
        }

        for dropped in record.dropped_volumes(&record.current().job) {
            let is_recorded_or_used = self.volumes.unbound.contains_key(&dropped.location())
                || !self.users_of(dropped.node, &dropped.volume.source).is_empty();
            if !is_recorded_or_used && self.volumes.unbound.len() < MAX_UNBOUND {
                self.record_unbound_volume(key, dropped, Unbound::Purged);
            }
        }
    }

    /// Records a volume as unbound data. A copy of unknown content gets no identity.
    pub(super) fn record_unbound_volume(&mut self, job: &JobKey, bound: BoundVolume, reason: Unbound) {
        let location = bound.location();
        let id = self.jobs.get(job).and_then(|record| record.volumes.ids.get(&location).copied());

        let BoundVolume { slot, volume, .. } = bound;
        let reason = if id == Some(UNKNOWN_DATA) { Unbound::Uncertain } else { reason };
        let id = if matches!(reason, Unbound::Incomplete | Unbound::Uncertain) { None } else { id };
        let copy = UnboundVolume { job: job.clone(), slot, volume, reason, id, tag: None };
        self.volumes.unbound.insert(location, Arc::new(copy));
    }

    /// Binds slots that have never run to the nodes on which their volumes were found.
    pub(in crate::state) fn bind_found_volumes(
        &mut self,
        key: &JobKey,
        found: Vec<(Slot, NodeId)>,
        changes: &mut Changes,
    ) {
        for ((group, index), node) in found {
            let Some(record) = self.jobs.get_mut(key) else { return };
            if record.volumes.get(&group, index).is_some() || self.nodes.get(&node).is_none() {
                continue;
            }
            record.volumes.bind(&group, index, node, []);
            self.claim_volumes(key, node);

            let slot = alloc_name(&key.name, &group, index);
            let text =
                format!("{slot} is bound to {}, where its volumes already exist", self.node_name(node));
            self.record(changes, EventDraft::info(EventKind::DataMoved, Subject::job(key), text));
        }
    }

    /// Undoes the release of the slots whose node has returned before they found another one. The scheduler cannot
    /// return several slots of a group to their data, because it does not tell them apart.
    pub(in crate::state) fn rebind_stranded_slots(&mut self, node: NodeId, changes: &mut Changes) {
        for (key, (group, index)) in self.stranded_on(node) {
            let Some(record) = self.jobs.get_mut(&key) else { continue };
            record.volumes.bind(&group, index, node, []);
            self.claim_volumes(&key, node);
            changes.jobs.insert(key.clone());

            let slot = alloc_name(&key.name, &group, index);
            let text = format!(
                "{slot} is bound to {} again, which has returned with its data",
                self.node_name(node)
            );
            self.record(changes, EventDraft::warning(EventKind::DataMoved, Subject::job(&key), text));
        }
    }

    /// Rejects a job that names a Docker volume of another namespace. Docker has one set of names per node, so the
    /// job would keep that volume from moving to its node. Only an operator can share a volume, as an external one.
    pub(in crate::state) fn reject_foreign_volume(&self, job: &Job) -> Option<Rejection> {
        let declared = |job: &Job| -> Vec<Volume> {
            let volumes = job.groups.values().flat_map(|group| group.volumes.values());
            volumes.filter(|volume| volume.is_docker()).cloned().collect()
        };
        let own = declared(job);
        if own.is_empty() {
            return None;
        }

        let mut taken = Vec::new();
        for other in self.jobs.values().filter(|other| other.key.namespace != job.key.namespace) {
            taken.extend(declared(&other.current().job));
            let kept = other.volumes.iter().flat_map(|(group, index, _)| other.volumes.kept(group, index));
            taken.extend(kept.map(|name| Volume::new(VolumeSource::Docker(name.clone()))));
        }
        let copies = self.volumes.unbound.values().filter(|copy| copy.job.namespace != job.key.namespace);
        taken.extend(copies.map(|copy| copy.volume.clone()));

        let conflicts = |own: &Volume, other: &Volume| {
            own.source == other.source && !(own.docker.external && other.docker.external)
        };
        let volume = own.iter().find(|own| taken.iter().any(|other| conflicts(own, other)))?;
        let name = volume.source.name();
        let hint = format!("choose another name, such as `{}-{name}`", job.key.namespace);
        Some(Rejection::refused(format!("volume {name} belongs to another namespace")).hint(hint))
    }

    /// Forgets data that an operator has deleted. A slot that is bound to the volume starts with an empty one.
    pub(in crate::state) fn remove_unbound_volume(
        &mut self,
        name: String,
        node: NodeId,
        changes: &mut Changes,
    ) -> Outcome {
        let location = (name, node);
        self.volumes.unbound.remove(&location);
        for key in self.jobs.keys_where(|record| record.volumes.ids.contains_key(&location)) {
            self.mark_old_copies_replaced(&key);
            if let Some(record) = self.jobs.get_mut(&key) {
                record.volumes.ids.remove(&location);
            }
        }
        changes.freed_nodes.insert(node);
        Outcome::Done
    }

    /// Rejects a rebinding that could start a slot on incomplete data.
    fn reject_if_incomplete(&self, record: &JobRecord, to: Option<NodeId>) -> Option<Rejection> {
        if let Some(rejection) = record.reject_if_transferring() {
            return Some(rejection);
        }

        let mut on_target = self.volumes.unbound.iter().filter(|((_, node), _)| Some(*node) == to);
        let ((name, node), _) = on_target.find(|(_, copy)| {
            copy.job == *record.key && matches!(copy.reason, Unbound::Incomplete | Unbound::Uncertain)
        })?;

        let node = self.node_name(*node);
        let hint = format!("omit `--no-copy`, or delete it with `minijob volume rm {name} --node {node}`");
        Some(Rejection::refused(format!("the copy of {name} on {node} is incomplete")).hint(hint))
    }

    /// Rebinds the selected empty slots to another node, or releases their bindings. This only affects
    /// scheduling; no data is moved or deleted.
    pub(in crate::state) fn rebind_volumes(
        &mut self,
        key: &JobKey,
        group: Option<&str>,
        index: Option<u32>,
        to: Option<NodeId>,
        actor: &str,
        changes: &mut Changes,
    ) -> ApplyResult {
        let record = self.require_job(key)?;
        if let Some(node) = to {
            self.require_node(node)?;
        }
        fail_on(self.reject_if_incomplete(record, to))?;
        changes.freed_nodes.extend(record.holding_nodes());

        let is_selected = |(name, slot, _): &(&str, u32, NodeId)| {
            group.is_none_or(|group| group == *name) && index.is_none_or(|index| index == *slot)
        };
        // The runs of a job share their data, so any run fills all slots of its group.
        let is_filled = |binding: &SlotBinding| {
            let filled = record.filled.get(binding.group.as_str());
            filled
                .is_some_and(|filled| filled.contains_key(&binding.index) || record.current().job.has_runs())
        };
        let selected = record.volumes.iter().filter(is_selected);
        let selected =
            selected.map(|(group, index, node)| SlotBinding { group: group.to_owned(), index, node });
        let (filled, free): (Vec<_>, Vec<_>) = selected.partition(is_filled);

        // Refuse while a selected slot is still stopping. Skipping it would change only some of the bindings,
        // and the operator would not notice until that slot fails to start.
        let is_stopping = |alloc: &Alloc| record.stopped || alloc.desired != Desired::Run;
        let mut occupants =
            filled.iter().filter_map(|binding| self.occupant(record, &binding.group, binding.index));
        if let Some(stopping) = occupants.find(|alloc| is_stopping(alloc)) {
            let message = format!("{} is still stopping: its volumes are in use", stopping.name());
            let hint = format!("try again when `minijob status {key}` shows that it has stopped");
            return Err(Rejection::refused(message).hint(hint));
        }
        if free.is_empty() && !filled.is_empty() {
            let message = format!("the volumes of job `{key}` are in use");
            let stop = format!("stop the job first with `minijob stop {key}`");
            let hint = if to.is_some() {
                stop
            } else if record.spec(&filled[0].group).is_some_and(|spec| spec.primary.is_some()) {
                "only a member whose node is lost needs a release".to_owned()
            } else {
                format!("no allocation waits for a release; to give up the data that the job uses, {stop}")
            };
            return Err(Rejection::refused(message).hint(hint));
        }

        let moved: Vec<_> = free.into_iter().filter(|binding| Some(binding.node) != to).collect();
        if let Some(node) = to {
            let mut after = record.as_ref().clone();
            for binding in &moved {
                after.volumes.bind(&binding.group, binding.index, node, []);
            }
            fail_on(self.reject_if_data_spread(&after))?;
        }

        self.change_bindings(key, &moved, to, actor, changes);
        Ok(self.job_written(key, !moved.is_empty()))
    }

    /// Binds the `moved` slots to `to`, or releases them if it is `None`, and records the data that they
    /// leave behind. `moved` has the bindings as they were before.
    fn change_bindings(
        &mut self,
        key: &JobKey,
        moved: &[SlotBinding],
        to: Option<NodeId>,
        actor: &str,
        changes: &mut Changes,
    ) {
        let before = self.jobs.get(key).map(|record| self.bound_volumes(record)).unwrap_or_default();

        for SlotBinding { group, index, node: from } in moved {
            if let Some(record) = self.jobs.get_mut(key) {
                match to {
                    Some(node) => record.volumes.bind(group, *index, node, None),
                    None => record.volumes.release(group, *index),
                }
            }

            let subject = Subject { group: Some(group.clone()), index: Some(*index), ..Subject::job(key) };
            let slot_name = alloc_name(&key.name, group, *index);
            let from = self.node_name(*from);
            let text = match to.map(|node| self.node_name(node)) {
                Some(node) => format!("{actor} rebound the volumes of {slot_name} from {from} to {node}"),
                None => format!(
                    "{actor} released the volumes of {slot_name} on {from}: it can now start on any node, without that data"
                ),
            };
            self.record(changes, EventDraft::warning(EventKind::DataMoved, subject, text));
        }
        if !moved.is_empty() {
            self.mark_old_copies_replaced(key);
            changes.jobs.insert(key.clone());
        }

        self.leave_volumes(key, before);
        if let Some(to) = to {
            self.move_vacated_pins(key, moved, to);
            self.claim_volumes(key, to);
        }
    }

    /// Moves the pin of each group that has no slot left on its former node.
    fn move_vacated_pins(&mut self, key: &JobKey, moved: &[SlotBinding], to: NodeId) {
        let to_name = self.node_name(to);
        for SlotBinding { group, index, node: from } in moved {
            let from_name = self.node_name(*from);
            let stays = |(other, _, node): (&str, u32, NodeId)| other == group && node == *from;
            if let Some(record) = self.jobs.get_mut(key)
                && !record.volumes.iter().any(stays)
            {
                record.move_pins(&[(group.clone(), *index)].into(), *from, &from_name, &to_name);
            }
        }
    }

    /// Updates the records of the volumes that a job had `before` a rebinding. A volume that no job is bound
    /// to anymore becomes an old copy. This job forgets the identity of each volume that it has left.
    fn leave_volumes(&mut self, key: &JobKey, before: Vec<BoundVolume>) {
        let mut bound_by_any = Vec::new();
        let mut bound_by_job = Vec::new();
        for (job, record) in self.jobs.iter() {
            for bound in self.bound_volumes(record) {
                bound_by_any.push(bound.location());
                if job == key {
                    bound_by_job.push(bound.location());
                }
            }
        }

        // `record_unbound_volume` copies the identity, so it comes first.
        for left in before.iter().filter(|left| !bound_by_any.contains(&left.location())) {
            self.record_unbound_volume(key, left.clone(), Unbound::Replaced);
        }

        let Some(record) = self.jobs.get_mut(key) else { return };
        for left in before.iter().filter(|left| !bound_by_job.contains(&left.location())) {
            record.volumes.ids.remove(&left.location());
        }
    }

    /// Drops the records about a purged node.
    pub(in crate::state) fn forget_volumes_on(&mut self, purged: NodeId) {
        retain(&mut self.volumes.unbound, |(_, node), _| *node != purged);
        self.volumes.evacuations.remove(&purged);

        let is_affected = |record: &JobRecord| {
            record.volumes.iter().any(|(.., node)| node == purged)
                || record.volumes.ids.keys().any(|(_, node)| *node == purged)
        };
        for key in self.jobs.keys_where(is_affected) {
            if let Some(record) = self.jobs.get_mut(&key) {
                record.volumes.release_node(purged);
            }
        }
    }

    /// Rejects purging a node that holds the volumes of a job.
    pub(in crate::state) fn reject_if_volumes_bound(&self, node: NodeId, name: &str) -> Option<Rejection> {
        let is_bound = |record: &JobRecord| {
            let here = |(group, index, bound_node): (&str, u32, NodeId)| {
                bound_node == node && record.bound_node(group, index) == Some(node)
            };
            record.volumes.iter().any(here)
        };
        let jobs = self.jobs.keys_where(is_bound);
        let first = jobs.first()?;

        let named = list_some(&jobs.iter().map(|job| format!("`{job}`")).collect::<Vec<_>>(), JOBS_NAMED);
        let message = format!(
            "node {name} holds volumes of {named}, which would start on another node without that data"
        );
        let hint = format!(
            "run `minijob volume move {first} NODE` or `minijob volume restore {first} --from FILE`, or give up the data with `minijob volume release {first}`"
        );
        Some(Rejection::refused(message).hint(hint))
    }
}
