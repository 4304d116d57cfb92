//! Records, reports and stops the allocations that the servers do not know.

use proto::ids::{AllocId, JobKey, NodeId};
use proto::model::{
    AllocOrigin, AllocStatus, EventKind, Liveness, Reason, Resources, StopReason, Subject, TaskPhase,
};

use crate::state::admission::UNKNOWN_ALLOCS;
use crate::state::apply::ApplyResult;
use crate::state::history::events::EventDraft;
use crate::state::{Alloc, Changes, NodeRecord, Orphan, Rejection, State};

/// Maximum number of allocations in the message of a condition.
const ALLOCS_NAMED: usize = 5;

impl State {
    /// Records an allocation of a registration. With `is_removed`, the state once had it, and stops it. `earlier` is
    /// the node's record from its previous registration in this cluster epoch.
    pub(in crate::state) fn add_orphan(
        &mut self,
        node: NodeId,
        status: AllocStatus,
        resources: Resources,
        is_removed: bool,
        earlier: Option<&NodeRecord>,
        changes: &mut Changes,
    ) {
        let AllocStatus { id, tasks, origin, .. } = status;
        let name = origin.as_ref().map(|origin| format!(" of job `{}`", origin.job)).unwrap_or_default();
        let kept_volumes = tasks.iter().flat_map(|task| task.kept_volumes.clone()).collect();
        let is_trusted = earlier.is_none_or(|record| {
            let mut trusted = record.trusted_unknown_allocs();
            trusted
                .any(|known| known.id == id && origin.as_ref().is_some_and(|it| it.job == known.origin.job))
        });
        let orphan = Orphan { resources, origin: origin.map(|it| *it), kept_volumes, is_trusted };
        if let Some(mut record) = self.nodes.get_mut(&node) {
            // An id that is reported twice, for example from two clusters, is counted once.
            let before = record.orphans.insert(id, orphan);
            let before = before.map(|orphan| orphan.resources).unwrap_or_default();
            record.used = record.used.minus(before).unwrap_or_default().plus(resources);
            if is_removed && !record.orphans_to_stop.contains(&id) {
                record.orphans_to_stop.push(id);
            }
        }
        let running = tasks.iter().filter(|task| task.pid != 0);
        let tasks: String = running.map(|task| format!(" (task {}, pid {})", task.name, task.pid)).collect();
        let fate = if is_removed {
            "was removed in the meantime and is being stopped"
        } else {
            "is unknown to the servers"
        };
        let text =
            format!("node {} reported allocation {id}{name}{tasks}, which {fate}", self.node_name(node));
        let subject = Subject { alloc: Some(id), ..Subject::node(node) };
        self.record(changes, EventDraft::warning(EventKind::AllocUnknown, subject, text));
    }

    /// Applies a report about an allocation that the state does not have.
    pub(super) fn observe_orphan(&mut self, node: NodeId, status: &AllocStatus, changes: &mut Changes) {
        if !status.state.is_terminal() {
            return;
        }
        self.sync_orphans(node, changes);
        let Some(mut record) = self.nodes.get_mut(&node) else { return };
        if let Some(orphan) = record.orphans.remove(&status.id) {
            record.used = record.used.minus(orphan.resources).unwrap_or_default();
            changes.freed_nodes.insert(node);
        }
        record.orphans_to_stop.retain(|id| *id != status.id);
        let unknown = record.condition(UNKNOWN_ALLOCS).map(|it| it.allocs.clone());
        drop(record);
        if let Some(unknown) = unknown {
            self.report_unknown(node, unknown, changes);
        }
        changes.nodes.alloc(node, status.id);
    }

    /// Has the scheduler evaluate the jobs whose slots may wait for an unknown allocation of `node`. Binds each such
    /// slot to the node, because the newest data is there.
    pub(in crate::state) fn sync_orphans(&mut self, node: NodeId, changes: &mut Changes) {
        let Some(record) = self.nodes.get(&node).filter(|it| !it.orphans.is_empty()).cloned() else { return };
        for Orphan { origin, kept_volumes, .. } in record.orphans.values() {
            let Some(AllocOrigin { job, group, index, volumes, .. }) = origin else { continue };
            changes.jobs.extend(self.jobs.keys_where(|other| {
                other.current().job.groups.keys().any(|group| other.may_write_on(group, node, volumes))
            }));
            let Some(job) = self.jobs.get_mut(job) else { continue };
            changes.jobs.insert(job.key.as_ref().clone());
            let has_data = job.spec(group).is_some_and(|spec| {
                let keeps = !kept_volumes.is_empty() && spec.keeps_anonymous_volumes();
                spec.has_local_data() || (keeps && !spec.kind.is_per_node())
            });
            if has_data && job.occupant_of(group, *index).is_none() {
                let slot = job.data_slot(*index);
                job.volumes.bind(group, slot, node, kept_volumes);
            }
        }
    }

    /// Stops the allocations that are about to start in a slot that must stay empty. The backup may have them as
    /// pending or on hold, or a node may have rebooted with them. Must be called after each registration, before its
    /// agent receives assignments.
    pub(in crate::state) fn stop_held_starts(&mut self, node: NodeId, changes: &mut Changes) {
        if self.epochs.restored.is_none() && self.nodes.with_orphans().next().is_none() {
            return;
        }
        let here = self.nodes.get(&node).into_iter().flat_map(|record| &record.allocs);
        let of_jobs = changes.jobs.iter().filter_map(|job| self.jobs.get(job)).flat_map(|it| &it.live);
        let is_held = |alloc: &&Alloc| {
            let hold = |record| self.slot_hold(record, &alloc.group, Some(alloc.node), self.now);
            alloc.is_active()
                && alloc.is_occupant()
                && alloc.run.is_none()
                && alloc.tasks.iter().all(|task| task.phase != TaskPhase::Running)
                && self.nodes.get(&alloc.node).is_some_and(|node| !self.awaits_report(node))
                && self.jobs.get(&alloc.job).map(AsRef::as_ref).and_then(hold).is_some()
        };
        let held = here.chain(of_jobs).filter_map(|id| self.allocs.get(*id)).filter(is_held);
        let held: Vec<AllocId> = held.map(|alloc| alloc.id).collect();
        held.into_iter().for_each(|id| self.request_stop(id, StopReason::Restored, changes));
    }

    /// Raises, updates or clears the condition that lists the node's unknown allocations. IDs that are no
    /// longer orphans are dropped.
    pub(in crate::state) fn report_unknown(
        &mut self,
        node: NodeId,
        mut ids: Vec<AllocId>,
        changes: &mut Changes,
    ) {
        let Some(record) = self.nodes.get(&node) else { return };
        ids.retain(|id| record.orphans.contains_key(id));
        let name = |id: &AllocId| match &record.orphans[id].origin {
            Some(origin) => format!("{} (version {})", origin.name(), origin.version),
            None => id.to_string(),
        };
        let named: Vec<String> = ids.iter().take(ALLOCS_NAMED).map(name).collect();
        let message = format!(
            "{} running, but unknown to the servers: {}{}; submit the job files that the restored state lacks, \
             and then run `minijob node stop-unknown {}`",
            ids.len(),
            named.join(", "),
            if ids.len() > ALLOCS_NAMED { " and more" } else { "" },
            record.identity.name
        );
        self.set_condition(node, UNKNOWN_ALLOCS, (!ids.is_empty()).then_some((message, ids)), changes);
    }

    /// Asks the node's agent to stop the allocations that the servers do not know, or only those of `job`.
    pub(in crate::state) fn stop_unknown(
        &mut self,
        id: NodeId,
        job: Option<&JobKey>,
        actor: &str,
        changes: &mut Changes,
    ) -> ApplyResult {
        let record = self.require_node(id)?;
        let name = &record.identity.name;
        if record.liveness == Liveness::Down {
            let message = format!("node {name} is down, so its allocations cannot be stopped");
            return Err(Rejection::refused(message).hint("start its agent first"));
        }
        if self.awaits_report(record) {
            let message = format!("node {name} has not reported its allocations since the restore");
            return Err(Rejection::refused(message).hint("try again when its agent has reconnected"));
        }
        if let Some(job) = job.filter(|job| !record.orphans.values().any(|it| it.belongs_to(job))) {
            let message = format!("node {name} runs no unknown allocation of job `{job}`");
            let hint = format!("list its unknown allocations with `minijob node status {name}`");
            return Err(Rejection::not_found(message).hint(hint));
        }
        let changed = self.stop_orphans(id, job, actor, changes);
        Ok(self.written(changed))
    }

    /// Stops the unknown allocations of a job on all nodes. Returns whether any was not stopping yet.
    pub(in crate::state) fn stop_unknown_of(
        &mut self,
        job: &JobKey,
        actor: &str,
        changes: &mut Changes,
    ) -> bool {
        let nodes: Vec<NodeId> = self.nodes.with_orphans().map(|node| node.identity.id).collect();
        let mut changed = false;
        for node in nodes {
            changed |= self.stop_orphans(node, Some(job), actor, changes);
        }
        changed
    }

    pub(in crate::state) fn stop_orphans(
        &mut self,
        id: NodeId,
        job: Option<&JobKey>,
        actor: &str,
        changes: &mut Changes,
    ) -> bool {
        let Some(record) = self.nodes.get(&id).cloned() else { return false };
        let selected = record.unstopped_orphans().filter(|(_, it)| job.is_none_or(|job| it.belongs_to(job)));
        let allocs: Vec<AllocId> = selected.map(|(id, _)| *id).collect();
        for alloc in &allocs {
            changes.nodes.alloc(id, *alloc);
            let text = format!("{actor} stopped the unknown allocation {alloc} on {}", record.identity.name);
            let subject = Subject { alloc: Some(*alloc), ..Subject::node(id) };
            let event = EventDraft::info(EventKind::AllocUnknown, subject, text);
            self.record(changes, event.reason(Reason::Stopped));
        }
        if let Some(mut record) = self.nodes.get_mut(&id) {
            record.orphans_to_stop.extend(&allocs);
        }
        self.sync_orphans(id, changes);
        !allocs.is_empty()
    }
}
