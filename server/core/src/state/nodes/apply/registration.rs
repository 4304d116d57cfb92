//! Registers nodes and changes their liveness.

use std::sync::Arc;

use proto::ids::{AllocId, ClusterEpoch, Generation, NodeId, Revision};
use proto::model::{
    AllocState, AllocStatus, Desired, Eligibility, EventKind, Liveness, NodeIdentity, Reason, Resources,
    Severity, StopReason, Subject,
};

use crate::state::allocs::apply::plans::subject_of;
use crate::state::apply::{ApplyResult, fail_on};
use crate::state::history::events::EventDraft;
use crate::state::{
    Alloc, Changes, FLAP_WINDOW, LivenessChange, NodeRecord, Outcome, Rejection, Role, State,
};

type ReportedAlloc = (ClusterEpoch, AllocStatus, Resources);

impl State {
    /// Starts a node session. The command includes the agent's allocations, so the node's usage is known
    /// before anything is placed on it.
    pub(in crate::state) fn register_node(
        &mut self,
        identity: NodeIdentity,
        reported: Vec<ReportedAlloc>,
        seen: Option<Revision>,
        changes: &mut Changes,
    ) -> ApplyResult {
        fail_on(self.reject_stale_registration(&identity, seen))?;
        fail_on(self.reject_identity_conflict(&identity))?;
        fail_on(self.reject_name_takeover(&identity))?;
        fail_on(self.reject_ended_enrollment(identity.id, &identity.name))?;
        if self.credentials.authority.is_some() {
            fail_on(self.reject_ambiguous_member(identity.id.0, &identity.name, &[]))?;
        }
        let (id, name) = (identity.id, identity.name.clone());
        let earlier = self.nodes.get(&id).filter(|node| !self.awaits_report(node)).cloned();
        let has_same_records =
            self.nodes.get(&id).is_none_or(|node| has_same_data_dir(&node.identity, &identity));
        self.track_boot(&identity);
        let inherited = self.inherit_fenced(&identity, changes);
        self.sync_orphans(id, changes);
        let generation = self.open_session(identity, changes);
        self.take_over_name(id, &name, changes);
        self.end_name_takeover(id);
        inherited.iter().for_each(|alloc| self.acquire_resources(*alloc));
        let of_this_epoch = reported.iter().filter(|(epoch, ..)| self.epochs.current == Some(*epoch));
        self.reclaim_colocated(id, &of_this_epoch.map(|(_, status, _)| status).collect::<Vec<_>>(), changes);
        let (mut known_ids, mut unknown_ids) = (inherited.clone(), Vec::new());
        for (cluster_epoch, status, resources) in reported {
            if inherited.contains(&status.id) {
                continue;
            }
            let ours = (self.epochs.current == Some(cluster_epoch) || self.descends_from(cluster_epoch))
                && self.allocs.get(status.id).is_some_and(|alloc| alloc.node == id);
            if ours {
                known_ids.push(status.id);
                self.reconcile_reported(&status, changes);
                self.observe(id, generation, status, changes);
            } else if !status.state.is_terminal() {
                let is_removed = self.has_removed(cluster_epoch, status.id);
                if !is_removed {
                    unknown_ids.push(status.id);
                }
                self.add_orphan(id, status, resources, is_removed, earlier.as_deref(), changes);
            }
        }
        self.report_unknown(id, unknown_ids, changes);
        self.repeat_lost_handovers(&known_ids, changes);
        self.reconcile_missing(id, &known_ids, has_same_records, changes);
        if let Some(mut record) = self.nodes.get_mut(&id) {
            (record.usage_at_register, record.registered) = (record.used, self.revision);
            let NodeRecord { orphans, orphans_to_stop, .. } = &mut *record;
            orphans_to_stop.retain(|id| orphans.contains_key(id));
        }
        self.sync_orphans(id, changes);
        self.stop_held_starts(id, changes);
        self.rebind_stranded_slots(id, changes);
        self.sync_shutdown_drain(id, changes);
        self.sync_maintenance(id);
        changes.nodes.node(id);
        self.mark_node_available(id, changes);
        Ok(Outcome::Registered { generation })
    }

    /// Rejects a delayed registration. Its list is stale and may omit allocations that have started since.
    fn reject_stale_registration(
        &self,
        identity: &NodeIdentity,
        seen: Option<Revision>,
    ) -> Option<Rejection> {
        let record = self.nodes.get(&identity.id)?;
        let message = || format!("stale registration: node {} has registered again", identity.name);
        (seen? < record.registered).then(|| Rejection::conflict(message()))
    }

    fn reject_identity_conflict(&self, identity: &NodeIdentity) -> Option<Rejection> {
        let record = self.nodes.get(&identity.id);
        if record.is_some_and(|record| record.identity.machine_id != identity.machine_id) {
            let message = format!(
                "node id {} belongs to another host: is this a cloned VM? Delete `node_id` in its data directory and restart the agent",
                identity.id
            );
            return Some(Rejection::conflict(message));
        }
        let is_other_live_node = |other: &&Arc<NodeRecord>| other.identity.id != identity.id && other.is_up();
        let other = self.nodes.named(&identity.name).find(is_other_live_node)?;
        let message = format!(
            "the name `{}` is taken by the live node {}: start this agent with another --name",
            identity.name, other.identity.id
        );
        Some(Rejection::conflict(message))
    }

    fn open_session(&mut self, identity: NodeIdentity, changes: &mut Changes) -> Generation {
        let (id, now) = (identity.id, self.now);
        let name = identity.name.clone();
        let before = self.nodes.get(&id).map(|record| (record.liveness, record.generation));
        let has_rebooted = self.nodes.get(&id).is_some_and(|it| it.identity.boot_id != identity.boot_id);
        let is_shutting_down = identity.is_shutting_down();
        let record = match self.nodes.get(&id) {
            Some(record) => NodeRecord { identity: Arc::new(identity), ..record.as_ref().clone() },
            None => new_node(identity, now),
        };
        self.nodes.insert(id, record);
        if let Some(mut record) = self.nodes.get_mut(&id) {
            if record.liveness == Liveness::Down {
                record.since = now;
            }
            record.liveness = Liveness::Up;
            record.generation = record.generation.next();
            let orphans = std::mem::take(&mut record.orphans);
            let taken = orphans.values().map(|it| it.resources).fold(Resources::default(), Resources::plus);
            record.used = record.used.minus(taken).unwrap_or_default();
        }
        let (kind, change) = match before {
            None => (EventKind::NodeRegistered, "registered"),
            Some(_) if is_shutting_down => (EventKind::NodeReturned, "is shutting down"),
            Some(_) if has_rebooted => (EventKind::NodeReturned, "is back after a reboot"),
            Some((Liveness::Down, _)) => (EventKind::NodeReturned, "is back"),
            Some(_) => (EventKind::NodeReturned, "registered again"),
        };
        self.record(changes, EventDraft::info(kind, Subject::node(id), format!("node {name} {change}")));
        before.map_or(Generation(1), |(_, generation)| generation.next())
    }

    /// Terminates the allocations that the agent did not report. Pending allocations that should still run
    /// are kept, because the agent has yet to receive them.
    ///
    /// An agent with another data directory cannot prove that, so work that may run at most once counts as begun.
    fn reconcile_missing(
        &mut self,
        node: NodeId,
        reported: &[AllocId],
        has_same_records: bool,
        changes: &mut Changes,
    ) {
        let Some(allocs) = self.nodes.get(&node).map(|record| record.allocs.clone()) else { return };
        for id in allocs.into_iter().filter(|id| !reported.contains(id)) {
            let Some(mut alloc) = self.allocs.get(id).cloned() else { continue };
            let spec = self.jobs.get(&alloc.job).and_then(|record| record.spec_of(&alloc));
            if !has_same_records && !alloc.is_held() && spec.is_some_and(|spec| spec.runs_at_most_once()) {
                alloc.state = alloc.state.max(AllocState::Starting);
            }

            let is_undelivered =
                alloc.state == AllocState::Pending && !alloc.lost && alloc.desired == Desired::Run;
            if !alloc.is_terminal() && !is_undelivered {
                self.terminate_missing(alloc, changes);
            }
        }
    }

    pub(super) fn terminate_missing(&mut self, before: Alloc, changes: &mut Changes) {
        let was_desired = before.desired == Desired::Run && !before.lost;
        // Mark it lost instead of failed, so that its replacement does not use a reschedule attempt.
        let after = Alloc { lost: true, state: AllocState::Stopped, ..before.clone() };
        self.stop_stabilizing(&before);
        if let Some(alloc) = self.allocs.get_mut(before.id) {
            (alloc.state, alloc.lost) = (after.state, true);
            (alloc.running_since, alloc.passing_since) = (None, None);
        }
        if was_desired {
            self.record_regression(&before);
            self.track_downtime(&before.job, &before.group);
            let text = format!("{} is missing from its node", before.name());
            let draft = EventDraft::critical(EventKind::AllocLost, subject_of(&before), text);
            self.record(changes, draft.reason(Reason::Missing));
        }
        self.finish_alloc(&before, after, changes);
    }

    pub(in crate::state) fn node_liveness(
        &mut self,
        list: &[LivenessChange],
        changes: &mut Changes,
    ) -> Outcome {
        for change in list {
            let is_current = self.is_current(change.node, change.generation) && self.nodes.is_up(change.node);
            // Only the transition to down is applied here. A node comes back up by registering, which also
            // reports its allocations.
            if is_current && change.liveness == Liveness::Down {
                self.lose_node(change.node, changes);
            }
        }
        Outcome::Done
    }

    fn lose_node(&mut self, id: NodeId, changes: &mut Changes) {
        let now = self.now;
        let is_planned = self.nodes.get(&id).is_some_and(|node| self.is_absence_planned(node, now));
        let Some(mut node) = self.nodes.get_mut(&id) else { return };
        let earlier_losses = if now.since(node.since) < FLAP_WINDOW { node.losses } else { 0 };
        node.losses = if is_planned { 0 } else { earlier_losses.saturating_add(1) };
        (node.liveness, node.since) = (Liveness::Down, now);
        if !is_planned {
            node.end_maintenance(now);
        } else if node.is_draining() {
            node.renew_maintenance(now);
        }
        changes.nodes.node(id);
        let name = node.identity.name.clone();
        let allocs: Vec<AllocId> = node.allocs.iter().copied().collect();
        drop(node);
        let (severity, text) = match is_planned {
            true => (Severity::Info, format!("node {name} is down for maintenance")),
            false => (Severity::Critical, format!("node {name} is not responding")),
        };
        let event = EventDraft::info(EventKind::NodeLost, Subject::node(id), text);
        self.record(changes, event.severity(severity));
        for alloc in allocs {
            self.lose_alloc(alloc, &name, changes);
        }
        for job in &changes.jobs.clone() {
            self.purge_if_stopped(job, changes);
        }
        self.sync_orphans(id, changes);
        self.mark_system_jobs(changes);
        self.refresh_wait_reasons(id, changes);
    }

    pub(in crate::state) fn lose_alloc(&mut self, id: AllocId, node_name: &str, changes: &mut Changes) {
        let Some(before) = self.allocs.get(id).filter(|alloc| !alloc.is_terminal()).cloned() else { return };
        self.release_resources(id, changes);
        changes.freed_nodes.remove(&before.node);
        changes.jobs.insert(before.job.as_ref().clone());
        if before.lost {
            return;
        }
        self.stop_stabilizing(&before);
        if let Some(alloc) = self.allocs.get_mut(id) {
            (alloc.lost, alloc.lost_at, alloc.healthy) = (true, Some(self.now), false);
            (alloc.running_since, alloc.passing_since) = (None, None);
            // The rollout begins another replacement, so this one stops if its node returns.
            if alloc.replacement().is_some() {
                (alloc.role, alloc.desired) = (Role::Leaving, Desired::Stop(StopReason::NodeLost));
            }
        }
        self.sync_slot(id);
        self.record_departure(&before);
        self.record_regression(&before);
        self.track_downtime(&before.job, &before.group);
        let text = format!("{} was lost with node {node_name}", before.name());
        let draft = EventDraft::critical(EventKind::AllocLost, subject_of(&before), text);
        self.record(changes, draft.reason(Reason::NodeLost));
        self.sync_run(id, changes);
    }
}

fn has_same_data_dir(earlier: &NodeIdentity, now: &NodeIdentity) -> bool {
    earlier.attributes.get(NodeIdentity::EXECUTOR) == now.attributes.get(NodeIdentity::EXECUTOR)
}

fn new_node(identity: NodeIdentity, now: proto::time::Timestamp) -> NodeRecord {
    NodeRecord {
        identity: Arc::new(identity),
        generation: Generation(0),
        liveness: Liveness::Up,
        eligibility: Eligibility::Eligible,
        since: now,
        losses: 0,
        registered_at: now,
        alloc_count: 0,
        used: Resources::default(),
        ports: Default::default(),
        allocs: Default::default(),
        orphans: Default::default(),
        orphans_to_stop: Vec::new(),
        inherited: Vec::new(),
        usage_at_register: Resources::default(),
        registered: Revision(0),
        drain: None,
        maintenance_until: None,
        interruption: None,
        monitored: Default::default(),
    }
}
