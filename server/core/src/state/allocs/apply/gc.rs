//! Removes terminal allocations and purged jobs.

use std::collections::BTreeSet;

use proto::ids::{AllocId, JobKey};
use proto::model::{EventKind, Subject};

use crate::state::history::events::EventDraft;
use crate::state::{Alloc, Changes, Gc, Outcome, State};

impl State {
    pub(in crate::state) fn collect_garbage(&mut self, gc: &Gc, changes: &mut Changes) -> Outcome {
        for id in &gc.allocs {
            let Some(alloc) = self.allocs.get(*id) else { continue };
            if alloc.is_terminal() {
                self.remove_alloc(*id, changes);
            } else if alloc.lost && !alloc.holds_resources {
                let job = alloc.job.clone();
                self.remove_alloc(*id, changes);
                // This may have been the last allocation that delayed the job's purge.
                self.purge_if_stopped(&job, changes);
            }
        }
        self.release_removed_jobs();
        Outcome::Done
    }

    /// Removes a job that is marked for purging once all its allocations have stopped. Lost allocations
    /// without a fence do not delay the purge: if their node returns, they are handled as unknown
    /// allocations.
    pub(in crate::state) fn purge_if_stopped(&mut self, key: &JobKey, changes: &mut Changes) {
        let Some(record) = self.jobs.get(key) else { return };
        // A fenced allocation may still be running, and must not overlap with a new job of the same name.
        let is_gone = |alloc: &Alloc| alloc.lost && !alloc.holds_resources && alloc.fence.is_none();
        let gone = |id: &AllocId| self.allocs.get(*id).is_none_or(is_gone);
        if !(record.stopped && record.purge && record.live.iter().all(gone)) {
            return;
        }
        self.job_indexes.dependents.replace(Some(&record.current().job), None);
        self.free_ingress_ports(&record.current().job, changes);
        let lost: BTreeSet<String> =
            self.live_allocs(record).map(|alloc| self.node_name(alloc.node)).collect();
        let all: Vec<AllocId> = record.terminal.iter().chain(&record.live).copied().collect();
        for id in all {
            self.remove_alloc(id, changes);
        }
        self.unbind_purged_volumes(key);
        self.jobs.remove(key);
        self.addresses.release(key);
        self.sync_job_indexes(key);
        self.unmute_job(key);
        let mut text = format!("job `{key}` and its history were removed");
        if !lost.is_empty() {
            let nodes = lost.into_iter().collect::<Vec<_>>().join(", ");
            text +=
                &format!("; allocations that may still be running on {nodes} stop when their node returns");
        }
        self.record(changes, EventDraft::info(EventKind::JobPurged, Subject::job(key), text));
    }

    /// Removes an allocation of a purged node. If the allocation was lost, its job is reevaluated.
    pub(in crate::state) fn remove_purged_node_alloc(&mut self, id: AllocId, changes: &mut Changes) {
        let Some(alloc) = self.allocs.get(id).cloned() else { return };
        self.retire_fenced_predecessors(&alloc, changes);

        if alloc.is_terminal() {
            self.remove_alloc(id, changes);
            return;
        }
        self.fail_if_interrupted(&alloc, &alloc, changes);
        self.remove_alloc(id, changes);
        changes.jobs.insert(alloc.job.as_ref().clone());
        self.purge_if_stopped(&alloc.job, changes);
    }

    /// Removes an allocation from the state and notifies its agent, which can then delete it too.
    fn remove_alloc(&mut self, id: AllocId, changes: &mut Changes) {
        let Some(alloc) = self.allocs.remove(id) else { return };
        self.forget_lost_run(&alloc, changes);
        if let Some(record) = self.jobs.get_mut(alloc.job.as_ref()) {
            record.remove_alloc(&alloc);
        }
        if let Some(mut node) = self.nodes.get_mut(&alloc.node) {
            node.allocs.remove(&id);
            changes.nodes.alloc(alloc.node, id);
        }
    }
}
