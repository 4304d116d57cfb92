//! Records the identities that agents report, and those that an operator accepts.

use proto::ids::{AllocId, JobKey, NodeId};
use proto::model::{AllocState, DataIds, EventKind, StopReason, Subject};

use crate::state::apply::{ApplyResult, fail_on};
use crate::state::history::events::EventDraft;
use crate::state::table::retain;
use crate::state::{Alloc, Changes, State};

impl State {
    /// Applies what a status report says about the volumes of an allocation.
    pub(in crate::state) fn observe_volumes(
        &mut self,
        before: &Alloc,
        after: &Alloc,
        data: DataIds,
        changes: &mut Changes,
    ) {
        let has_just_started = !before.has_started() && after.has_started();
        if has_just_started || before.kept_volumes().ne(after.kept_volumes()) {
            self.bind_volumes(after.id);
        }
        self.observe_data(after.id, data, changes);
        self.note_restore_result(after.id);
    }

    /// Records the identities of the volumes that an allocation has used for the first time, and forgets
    /// those of the anonymous volumes that it no longer uses. A report never replaces a known identity.
    fn observe_data(&mut self, id: AllocId, mut reported: DataIds, changes: &mut Changes) {
        if reported.is_empty() {
            return;
        }
        let Some(alloc) = self.allocs.get(id).filter(|alloc| !alloc.lost) else { return };
        let Some(record) = self.jobs.get(&alloc.job) else { return };
        let Some(spec) = record.spec_of(alloc) else { return };

        let is_kept = |name: &String| alloc.kept_volumes().any(|kept| kept == name);
        reported.retain(|name, _| {
            let is_declared = spec.data_volumes().any(|volume| volume.source.name() == name);
            (is_declared || is_kept(name)) && record.volumes.id(name, alloc.node).is_none()
        });

        // A new image may have dropped a `VOLUME`, which the operator is then free to delete.
        let mut dropped: Vec<String> = Vec::new();
        if alloc.state == AllocState::Running {
            dropped.extend(
                record.volumes.kept(&alloc.group, alloc.index).filter(|name| !is_kept(name)).cloned(),
            );
            dropped.retain(|name| spec.data_volumes().all(|volume| volume.source.name() != name));
        }

        if reported.is_empty() && dropped.is_empty() {
            return;
        }

        // The other allocations with these volumes must verify them too.
        changes.nodes.node(alloc.node);
        let Some(record) = self.jobs.get_mut(&alloc.job) else { return };
        record.volumes.set_ids(alloc.node, reported);
        for name in dropped {
            record.volumes.ids.remove(&(name, alloc.node));
        }
    }

    /// Makes the data that an operator has put on a node the data of the job.
    pub(in crate::state) fn accept_data(
        &mut self,
        key: &JobKey,
        node: NodeId,
        ids: DataIds,
        actor: &str,
        changes: &mut Changes,
    ) -> ApplyResult {
        fail_on(self.require_job(key)?.reject_if_transferring())?;
        let node_name = &self.require_node(node)?.identity.name;

        let names = Vec::from_iter(ids.keys().map(String::as_str)).join(", ");
        let text = format!("{actor} accepted the data in {names} on {node_name} for job `{key}`");
        self.record(changes, EventDraft::warning(EventKind::DataMoved, Subject::job(key), text));

        if let Some(record) = self.jobs.get_mut(key) {
            record.volumes.set_ids(node, ids);
        }
        self.mark_old_copies_replaced(key);
        self.retry_slots(key, |alloc| alloc.node == node && alloc.lacks_data(), changes);
        changes.nodes.node(node);
        Ok(self.job_written(key, true))
    }

    /// Restarts the selected allocations' slots without the backoff from their failures on the previous data.
    /// Also clears the halts of all groups of the job.
    pub(super) fn retry_slots(
        &mut self,
        key: &JobKey,
        is_selected: impl Fn(&Alloc) -> bool,
        changes: &mut Changes,
    ) {
        let selected: Vec<Alloc> = self.allocs_of(key).filter(|alloc| is_selected(alloc)).cloned().collect();
        self.retry_ungated(key, changes);
        for alloc in selected.iter().filter(|alloc| alloc.is_active()) {
            self.request_stop(alloc.id, StopReason::Restarted, changes);
        }

        let groups = self.jobs.get_mut(key).into_iter().flat_map(|record| record.groups.values_mut());
        for group in groups {
            group.halts.clear();
            retain(&mut group.failed, |_, slot| selected.iter().all(|alloc| alloc.id != slot.last));
        }
        changes.jobs.insert(key.clone());
    }
}
