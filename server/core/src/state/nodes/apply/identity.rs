//! Handles duplicate agents and reinstalled machines.

use std::sync::Arc;

use proto::ids::{AllocId, JobKey, NodeId};
use proto::model::{
    BlockedStarts, Eligibility, EventKind, MonitoredKind, MonitoredResource, MonitoredState, NodeIdentity,
    OnLoss, Reason, Subject,
};
use proto::time::Timestamp;

use crate::state::admission::{DUPLICATE_AGENT, REPLACED_BY};
use crate::state::apply::{ApplyResult, fail_on};
use crate::state::history::events::EventDraft;
use crate::state::{Alloc, Changes, JobRecord, NO_PROGRESS, NodeRecord, Outcome, Rejection, State};

impl State {
    /// Raises or clears the condition that reports a duplicate agent.
    pub(in crate::state) fn report_duplicate(
        &mut self,
        node: NodeId,
        message: Option<String>,
        changes: &mut Changes,
    ) -> Outcome {
        self.set_condition(node, DUPLICATE_AGENT, message.map(|message| (message, Vec::new())), changes);
        Outcome::Done
    }

    pub(in crate::state) fn set_condition(
        &mut self,
        node: NodeId,
        name: &str,
        problem: Option<(String, Vec<AllocId>)>,
        changes: &mut Changes,
    ) {
        let Some(record) = self.nodes.get(&node).cloned() else { return };
        let before = record.condition(name);
        let after = problem.map(|(message, allocs)| {
            let (since, state) = (before.map_or(self.now, |before| before.since), MonitoredState::Down);
            MonitoredResource {
                allocs,
                blocks: (name == NO_PROGRESS).then_some(BlockedStarts::All),
                ..MonitoredResource::new(MonitoredKind::Agent, name.to_owned(), state, message, since)
            }
        });
        if before != after.as_ref() {
            let others = record.monitored.iter().filter(|resource| Some(*resource) != before).cloned();
            self.replace_monitored(node, others.chain(after).collect(), changes);
        }
    }

    /// Updates and returns [`NodeRecord::inherited`] before a registration is applied. A reboot looks the same
    /// as a clone whose original still runs, so the new agent's reports prove nothing about fenced tasks.
    pub(super) fn inherit_fenced(&mut self, identity: &NodeIdentity, changes: &mut Changes) -> Vec<AllocId> {
        let Some(record) = self.nodes.get(&identity.id).cloned() else { return Vec::new() };
        let mut inherited = record.inherited.clone();
        if !record.identity.has_executor_of(identity) {
            let is_fenced = |id: &AllocId| self.allocs.get(*id).is_some_and(|alloc| alloc.fence.is_some());
            inherited = record.allocs.iter().copied().filter(is_fenced).collect();
            inherited.iter().for_each(|id| self.lose_alloc(*id, &identity.name, changes));
        }
        inherited.retain(|id| self.fenced_until(*id, self.now).is_some());
        if let Some(mut record) = self.nodes.get_mut(&identity.id) {
            record.inherited.clone_from(&inherited);
        }
        inherited
    }

    /// Gives a newly registered node the name of any other node, which is down. The old node is removed if
    /// nothing depends on it, and renamed otherwise.
    pub(super) fn take_over_name(&mut self, id: NodeId, name: &str, changes: &mut Changes) {
        let others: Vec<Arc<NodeRecord>> =
            self.nodes.named(name).filter(|other| other.identity.id != id).cloned().collect();
        for old in others {
            let old_id = old.identity.id;
            let mut text = format!("node {name} ({id}) replaces the earlier node of that name ({old_id})");
            // The cordon of an agent that drained at shutdown would have ended with its restart.
            if old.eligibility == Eligibility::Cordoned && old.identity.leaving.is_none() {
                if let Some(mut record) = self.nodes.get_mut(&id) {
                    record.eligibility = Eligibility::Cordoned;
                    (record.drain, record.maintenance_until) = (old.drain.clone(), old.maintenance_until);
                }
                text.push_str(&format!("; it stays cordoned until `minijob node uncordon {name}`"));
            }
            self.pass_on_roles(&old, id, changes);
            if self.is_node_disposable(&old, self.now) {
                self.remove_node(old_id, changes);
            } else {
                let short: String = old_id.to_string().chars().take(4).collect();
                let mut identity =
                    NodeIdentity { name: format!("{name}-old-{short}"), ..(*old.identity).clone() };
                identity.attributes.insert(REPLACED_BY.to_owned(), id.to_string());
                text += &format!("; the earlier node is listed as {} while jobs depend on it", identity.name);
                if self.reject_if_volumes_bound(old_id, name).is_some() {
                    text.push_str(&format!(
                        "; jobs with volumes on it wait: run `minijob volume move JOB {name} --no-copy` if the data is still \
                         there, `minijob volume restore JOB --from FILE` to restore a backup, or `minijob volume release JOB` to \
                         start without it"
                    ));
                }
                let identity = Arc::new(identity);
                self.nodes
                    .insert(old_id, NodeRecord { identity, monitored: Arc::default(), ..(*old).clone() });
            }
            let draft = EventDraft::warning(EventKind::NodeRegistered, Subject::node(id), text);
            self.record(changes, draft.reason(Reason::Replaced));
        }
    }

    /// Returns the reason why `new` cannot replace `old`, if there is one.
    #[must_use]
    pub fn reject_replacement(&self, old: NodeId, new: NodeId) -> Option<Rejection> {
        let [old_name, new_name] = [old, new].map(|node| self.node_name(node));
        if self.nodes.is_up(old) {
            let hint = format!(
                "run `minijob node drain {old_name} --move-volumes`, and `minijob down` on that host"
            );
            return Some(Rejection::refused(format!("node {old_name} is still up")).hint(hint));
        }
        let hint = "run `minijob up` on the new host first";
        (!self.nodes.is_up(new)).then(|| Rejection::refused(format!("node {new_name} is down")).hint(hint))
    }

    /// Lets a node with another name succeed one that is down. That one is purged once no job depends on it.
    pub(in crate::state) fn replace_node(
        &mut self,
        old: NodeId,
        new: NodeId,
        actor: &str,
        changes: &mut Changes,
    ) -> ApplyResult {
        let record = self.require_node(old)?.clone();
        fail_on(self.reject_replacement(old, new))?;
        self.pass_on_roles(&record, new, changes);

        let text = format!("{actor} replaced node {} with {}", record.identity.name, self.node_name(new));
        let draft = EventDraft::info(EventKind::NodeRegistered, Subject::node(new), text);
        self.record(changes, draft.reason(Reason::Replaced));

        if self.is_node_disposable(&record, self.now) {
            self.remove_node(old, changes);
        } else {
            let mut identity = (*record.identity).clone();
            identity.attributes.insert(REPLACED_BY.to_owned(), new.to_string());
            self.nodes.insert(old, NodeRecord { identity: Arc::new(identity), ..(*record).clone() });
        }
        Ok(self.written(true))
    }

    /// Returns the jobs whose current version pins a group to a node.
    #[must_use]
    pub fn jobs_pinned_to(&self, node: &NodeRecord) -> Vec<JobKey> {
        self.jobs.keys_where(|record: &JobRecord| {
            let mut pins =
                record.current().job.groups.values().filter_map(|group| group.placement.node.as_ref());
            pins.any(|pin| *pin == node.identity.name || pin.parse() == Ok(node.identity.id))
        })
    }

    /// Gives the successor of a node its ingress and its pinned jobs.
    fn pass_on_roles(&mut self, old: &NodeRecord, new: NodeId, changes: &mut Changes) {
        let NodeIdentity { id, name, .. } = &*old.identity;
        if self.ingress.settings.nodes.contains(id) {
            let nodes = &mut Arc::make_mut(&mut self.ingress.settings).nodes;
            nodes.remove(id);
            nodes.insert(new);
        }

        // The runs on the old node can be given up now.
        self.mark_jobs_of(*id, changes);

        let new_name = self.node_name(new);
        for key in self.jobs_pinned_to(old) {
            let Some(record) = self.jobs.get_mut(&key) else { continue };
            let groups = record.current().job.groups.keys().map(|group| (group.clone(), 0)).collect();
            record.move_pins(&groups, *id, name, &new_name);
            changes.jobs.insert(key);
        }
    }

    /// Returns whether a node can be purged without an operator's decision: no fence is pending, no volume is
    /// bound to it, and no slot waits for it to return.
    #[must_use]
    pub fn is_node_disposable(&self, node: &NodeRecord, now: Timestamp) -> bool {
        let is_awaited = |alloc: &Alloc| {
            !alloc.is_terminal() && self.spec_of(alloc).is_some_and(|group| group.on_loss == OnLoss::Wait)
        };
        self.reject_purge(node, now).is_none() && !self.allocs_on(node).any(is_awaited)
    }
}
