//! Starts, cancels and advances node drains.

use std::time::Duration;

use proto::ids::NodeId;
use proto::model::{Eligibility, EventKind, Severity, StopReason, Subject};
use proto::text::count;
use proto::units::show_duration;

use crate::state::apply::ApplyResult;
use crate::state::history::events::EventDraft;
use crate::state::{Changes, Drain, DrainAction, DrainStep, RolloutReason, State};

impl State {
    /// Applies one drain step. Repeating a step changes nothing.
    pub(in crate::state) fn drain_node(
        &mut self,
        id: NodeId,
        step: DrainStep,
        actor: &str,
        changes: &mut Changes,
    ) -> ApplyResult {
        self.require_node(id)?;
        let changed = match step {
            DrainStep::Begin { deadline, maintenance_timeout, message } => {
                self.cancel_evacuation(id, changes);
                let has_begun = self.begin_drain(id, deadline, message, actor, changes);
                self.extend_maintenance(id, maintenance_timeout, actor, changes) || has_begun
            }
            DrainStep::Cancel => {
                let was_evacuating = self.cancel_evacuation(id, changes);
                if was_evacuating {
                    self.cancel_moves_from(id, changes);
                }
                self.cancel_drain(id, actor, changes) || was_evacuating
            }
            DrainStep::Evacuate(evacuation) => self.begin_evacuation(id, evacuation, changes),
            DrainStep::Evacuated { failure } => return self.end_evacuation(id, failure, changes),
            DrainStep::Advance => self.advance_drain(id, changes),
        };
        Ok(self.written(changed))
    }

    /// Starts a drain. If one is already running, resets its deadline relative to the current time.
    fn begin_drain(
        &mut self,
        id: NodeId,
        deadline: Option<Duration>,
        message: String,
        actor: &str,
        changes: &mut Changes,
    ) -> bool {
        let (now, default_timeout) = (self.now, self.settings.maintenance_timeout);
        let Some(mut node) = self.nodes.get_mut(&id) else { return false };
        let until = deadline.map(|length| now.plus(length));
        let before = node.drain.take();
        let is_complete = before.as_ref().is_some_and(|drain| drain.completed_at.is_some());
        if is_complete || before.as_ref().is_some_and(|drain| drain.deadline == until) {
            node.drain = before;
            return false;
        }
        let deadline_text = match deadline {
            None => "with no deadline".to_owned(),
            Some(Duration::ZERO) => "effective immediately".to_owned(),
            Some(length) => format!("with a deadline of {}", show_duration(length)),
        };
        let text = if message.is_empty() { String::new() } else { format!(": {message}") };
        let verb = if before.is_some() { "updated the drain of" } else { "started draining" };
        let text = format!("{actor} {verb} node {}, {deadline_text}{text}", node.identity.name);
        let was_cordoned =
            before.as_ref().map_or(node.eligibility == Eligibility::Cordoned, |drain| drain.was_cordoned);
        let until_return = before.as_ref().is_some_and(|drain| drain.until_return);
        node.eligibility = Eligibility::Cordoned;
        node.drain = Some(Drain {
            started_at: before.as_ref().map_or(now, |drain| drain.started_at),
            deadline: until,
            maintenance_timeout: before.as_ref().map_or(default_timeout, |drain| drain.maintenance_timeout),
            actor: actor.to_owned(),
            message: before.map(|drain| drain.message).filter(|_| message.is_empty()).unwrap_or(message),
            was_cordoned,
            until_return,
            completed_at: None,
            overdue: false,
            is_forced: deadline == Some(Duration::ZERO),
        });
        node.renew_maintenance(now);
        drop(node);
        self.mark_jobs_of(id, changes);
        self.mark_system_jobs(changes);
        self.record(changes, EventDraft::info(EventKind::NodeDrainStarted, Subject::node(id), text));
        true
    }

    /// Starts the maintenance timeout of a drain again, if the user gives a `timeout` or the old one has passed.
    fn extend_maintenance(
        &mut self,
        id: NodeId,
        timeout: Option<Duration>,
        actor: &str,
        changes: &mut Changes,
    ) -> bool {
        let Some(mut node) = self.nodes.get_mut(&id) else { return false };
        let is_renewed = timeout.is_some() || node.maintenance_until <= Some(self.now);
        let Some(drain) = node.drain.as_mut().filter(|_| is_renewed) else { return false };
        drain.maintenance_timeout = timeout.unwrap_or(drain.maintenance_timeout);
        let timeout = show_duration(drain.maintenance_timeout);
        node.renew_maintenance(self.now);
        let text = format!("{actor} set the maintenance timeout of node {} to {timeout}", node.identity.name);
        drop(node);
        self.record(changes, EventDraft::info(EventKind::NodeDrainStarted, Subject::node(id), text));
        true
    }

    /// Ends the maintenance of a node that is up and no longer drained.
    pub(super) fn sync_maintenance(&mut self, id: NodeId) {
        if let Some(mut node) = self.nodes.get_mut(&id).filter(|node| node.drain.is_none() && node.is_up()) {
            node.end_maintenance(self.now);
        }
    }

    /// Starts a drain when the agent reports that it is shutting down, and cancels that drain when the agent
    /// returns. A drain that an operator started is left alone.
    pub(super) fn sync_shutdown_drain(&mut self, id: NodeId, changes: &mut Changes) {
        let Some(node) = self.nodes.get(&id) else { return };
        let actor = format!("the agent on {}", node.identity.name);
        let until_return = node.drain.as_ref().map(|drain| drain.until_return);
        match (node.identity.leaving, until_return) {
            (Some(deadline), None) => {
                self.begin_drain(id, Some(deadline), "agent is shutting down".to_owned(), &actor, changes);
                if let Some(drain) = self.nodes.get_mut(&id).as_mut().and_then(|node| node.drain.as_mut()) {
                    drain.until_return = true;
                }
            }
            (None, Some(true)) => {
                self.cancel_drain(id, &actor, changes);
            }
            _ => {}
        }
    }

    /// Cancels a drain. The remaining allocations stay, and the node gets its previous eligibility back.
    fn cancel_drain(&mut self, id: NodeId, actor: &str, changes: &mut Changes) -> bool {
        let Some(mut node) = self.nodes.get_mut(&id) else { return false };
        let Some(drain) = node.drain.take() else { return false };
        if !drain.was_cordoned {
            node.eligibility = Eligibility::Eligible;
        }
        let name = node.identity.name.clone();
        drop(node);
        self.sync_maintenance(id);
        self.clear_drain_halts(id);
        self.mark_jobs_of(id, changes);
        self.mark_node_available(id, changes);
        let text = format!("{actor} canceled the drain of node {name}");
        self.record(changes, EventDraft::info(EventKind::NodeDrainCanceled, Subject::node(id), text));
        true
    }

    /// Forgets the failed replacements of the node's allocations, so that a later drain starts afresh.
    fn clear_drain_halts(&mut self, id: NodeId) {
        let Some(node) = self.nodes.get(&id) else { return };
        for alloc in node.allocs.iter().filter_map(|id| self.allocs.get(*id)) {
            let record = self.jobs.get_mut(alloc.job.as_ref());
            if let Some(group) = record.and_then(|record| record.groups.get_mut(alloc.group.as_ref())) {
                group.halts.retain(|halt| (halt.cause, halt.occupant) != (RolloutReason::Drain, alloc.id));
            }
        }
    }

    /// Performs the next drain action. The action is computed again here, because the leader proposed the
    /// step from an older state.
    fn advance_drain(&mut self, id: NodeId, changes: &mut Changes) -> bool {
        match self.next_drain_action(id, self.now) {
            DrainAction::Wait(_) => false,
            DrainAction::Stop { allocs, overdue } => {
                if overdue {
                    let unknown = self.nodes.get(&id).map_or(0, |node| node.unstopped_orphans().count());
                    self.record_drain_deadline(id, allocs.len() + unknown, changes);
                    self.stop_orphans(id, None, "the drain", changes);
                }
                for alloc in allocs {
                    self.request_stop(alloc, StopReason::Drained, changes);
                }
                true
            }
            DrainAction::Complete => {
                let Some(mut node) = self.nodes.get_mut(&id) else { return false };
                let text = format!("drain of node {} is complete", node.identity.name);
                if let Some(drain) = node.drain.as_mut() {
                    drain.completed_at = Some(self.now);
                }
                node.renew_maintenance(self.now);
                drop(node);
                self.refresh_wait_reasons(id, changes);
                self.record(changes, EventDraft::info(EventKind::NodeDrained, Subject::node(id), text));
                true
            }
        }
    }

    fn record_drain_deadline(&mut self, id: NodeId, remaining: usize, changes: &mut Changes) {
        let Some(mut node) = self.nodes.get_mut(&id) else { return };
        let name = node.identity.name.clone();
        let Some(drain) = node.drain.as_mut().filter(|drain| !drain.overdue) else { return };
        drain.overdue = true;
        // An immediate drain is expected to hit its deadline, so that is not a warning.
        let at_once = drain.deadline == Some(drain.started_at);
        drop(node);
        let text =
            format!("drain of node {name} reached its deadline: stopping {}", count(remaining, "allocation"));
        let severity = if at_once { Severity::Info } else { Severity::Warning };
        let draft = EventDraft::info(EventKind::NodeDrainDeadline, Subject::node(id), text);
        self.record(changes, draft.severity(severity));
    }

    /// Marks the jobs of the node's live allocations as dirty.
    pub(super) fn mark_jobs_of(&self, id: NodeId, changes: &mut Changes) {
        let Some(node) = self.nodes.get(&id) else { return };
        let live = self.allocs_on(node).filter(|alloc| !alloc.is_terminal());
        changes.jobs.extend(live.map(|alloc| alloc.job.as_ref().clone()));
    }
}
