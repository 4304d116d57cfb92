//! Cordons, uncordons and purges nodes.

use std::sync::Arc;

use proto::ids::NodeId;
use proto::model::{Eligibility, EventKind, Subject};
use proto::time::Timestamp;

use crate::state::apply::{ApplyResult, fail_on};
use crate::state::history::events::EventDraft;
use crate::state::{Changes, JobRecord, NodeRecord, Rejection, State};

impl State {
    /// Cordons or uncordons a node. Setting the current value changes nothing.
    pub(in crate::state) fn set_node_eligibility(
        &mut self,
        id: NodeId,
        eligibility: Eligibility,
        actor: &str,
        changes: &mut Changes,
    ) -> ApplyResult {
        let node = self.require_node(id)?;
        let name = node.identity.name.clone();
        if eligibility == Eligibility::Eligible && node.is_draining() {
            let message = format!("node {name} is being drained");
            let hint = format!("cancel the drain with `minijob node drain {name} --cancel`");
            return Err(Rejection::refused(message).hint(hint));
        }
        if node.eligibility == eligibility {
            return Ok(self.written(false));
        }
        if let Some(mut node) = self.nodes.get_mut(&id) {
            node.eligibility = eligibility;
            // A completed drain no longer describes the node.
            node.drain = None;
        }
        self.sync_maintenance(id);
        let (kind, word) = match eligibility {
            Eligibility::Cordoned => (EventKind::NodeCordoned, "cordoned"),
            Eligibility::Eligible => (EventKind::NodeUncordoned, "uncordoned"),
        };
        match eligibility {
            Eligibility::Eligible => self.mark_node_available(id, changes),
            Eligibility::Cordoned => self.mark_system_jobs(changes),
        }
        let text = format!("node {name} was {word} by {actor}");
        self.record(changes, EventDraft::info(kind, Subject::node(id), text));
        Ok(self.written(true))
    }

    /// Removes a node that is down, along with its allocations, and ends its enrollment. If its agent returns,
    /// it receives stops for those allocations.
    pub(in crate::state) fn purge_node(
        &mut self,
        id: NodeId,
        actor: &str,
        changes: &mut Changes,
    ) -> ApplyResult {
        let node = self.require_node(id)?.clone();
        fail_on(self.reject_purge(&node, self.now))?;
        self.remove_node(id, changes);
        let name = &node.identity.name;
        let effect = if self.credentials.authority.is_some() {
            "; its agent needs a new join token to return"
        } else {
            ""
        };
        let text = format!("node {name} ({id}) was purged by {actor}{effect}");
        self.record(changes, EventDraft::info(EventKind::NodePurged, Subject::default(), text));
        Ok(self.written(true))
    }

    /// Returns the reason why a node cannot be purged now, if there is one.
    pub(super) fn reject_purge(&self, node: &NodeRecord, now: Timestamp) -> Option<Rejection> {
        let name = &node.identity.name;
        if node.is_up() {
            let message = format!("node {name} is up: only a node that is down can be purged");
            let hint = "stop its agent first; the node is marked down when its lease expires";
            return Some(Rejection::refused(message).hint(hint));
        }
        if let Some(expires_at) = node.allocs.iter().filter_map(|id| self.fenced_until(*id, now)).max() {
            let message = format!("fenced allocations on node {name} may keep running until {expires_at}");
            let hint = "try again after that time; purging the node earlier could run them twice";
            return Some(Rejection::refused(message).hint(hint));
        }
        self.reject_if_volumes_bound(node.identity.id, name)
    }

    pub(in crate::state) fn remove_node(&mut self, id: NodeId, changes: &mut Changes) {
        let allocs = self.nodes.get(&id).map(|node| node.allocs.clone()).unwrap_or_default();
        for alloc in allocs {
            self.remove_purged_node_alloc(alloc, changes);
        }
        self.sync_orphans(id, changes);
        self.end_enrollment(id);
        self.nodes.remove(&id);
        self.events.remove_node(id);
        self.forget_volumes_on(id);
        let is_affected =
            |record: &JobRecord| record.groups.values().any(|group| group.node_slots.slot_of(id).is_some());
        for key in self.jobs.keys_where(is_affected) {
            let Some(record) = self.jobs.get_mut(&key) else { continue };
            record.groups.values_mut().for_each(|group| group.remove_node(id));
        }
    }

    pub(in crate::state) fn require_node(&self, id: NodeId) -> Result<&Arc<NodeRecord>, Rejection> {
        self.nodes.get(&id).ok_or_else(|| Rejection::not_found(format!("node {id} not found")))
    }

    /// Records that a node became schedulable or may fit more allocations.
    pub(super) fn mark_node_available(&self, id: NodeId, changes: &mut Changes) {
        changes.freed_nodes.insert(id);
        self.mark_system_jobs(changes);
        self.refresh_wait_reasons(id, changes);
    }

    /// Marks the blocked jobs as dirty if the node is cordoned. Its state then changes without an effect on any
    /// allocation, but the jobs that wait for the node name that state.
    pub(super) fn refresh_wait_reasons(&self, id: NodeId, changes: &mut Changes) {
        if self.nodes.get(&id).is_some_and(|node| node.eligibility == Eligibility::Cordoned) {
            changes.jobs.extend(self.blocked_jobs());
        }
    }

    /// Marks all system jobs as dirty, including blocked ones, after the set of schedulable nodes changed.
    pub(super) fn mark_system_jobs(&self, changes: &mut Changes) {
        changes.jobs.extend(self.job_indexes.system.iter().cloned());
    }
}
