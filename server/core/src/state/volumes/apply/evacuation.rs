//! Begins and ends the moves that precede a drain.

use proto::ids::NodeId;
use proto::model::{EventKind, Subject};
use proto::view::NodeStatus;

use crate::state::apply::ApplyResult;
use crate::state::history::events::EventDraft;
use crate::state::volumes::{Evacuation, Transfer};
use crate::state::{Changes, DrainStep, State};

impl State {
    /// Records an evacuation of the node, replacing any earlier one. Always returns `true`: the state has
    /// changed.
    pub(in crate::state) fn begin_evacuation(
        &mut self,
        node: NodeId,
        evacuation: Evacuation,
        changes: &mut Changes,
    ) -> bool {
        let text =
            format!("{} started moving the volumes off node {}", evacuation.actor, self.node_name(node));
        let was_evacuating = self.cancel_evacuation(node, changes);
        if !was_evacuating {
            self.record(changes, EventDraft::info(EventKind::NodeDrainStarted, Subject::node(node), text));
        }
        self.volumes.evacuations.insert(node, evacuation);
        true
    }

    /// Removes the node's evacuation, and clears the condition of a failed drain. A running move continues.
    /// Returns whether there was an evacuation.
    pub(in crate::state) fn cancel_evacuation(&mut self, node: NodeId, changes: &mut Changes) -> bool {
        self.set_condition(node, NodeStatus::DRAIN_FAILED, None, changes);
        self.volumes.evacuations.remove(&node).is_some()
    }

    pub(in crate::state) fn cancel_moves_from(&mut self, node: NodeId, changes: &mut Changes) {
        let is_leaving = |transfer: &Transfer| transfer.phase.is_move() && transfer.from == node;
        for key in self.jobs.keys_where(|record| record.active_transfer().is_some_and(is_leaving)) {
            self.interrupt_transfer(&key, "the drain was canceled", changes);
        }
    }

    /// Ends an evacuation, and begins the drain. After a `failure`, it raises a node condition instead,
    /// because the user may no longer be watching the command.
    pub(in crate::state) fn end_evacuation(
        &mut self,
        node: NodeId,
        failure: Option<String>,
        changes: &mut Changes,
    ) -> ApplyResult {
        // A slot may have been placed on the node since the leader looked.
        if failure.is_none() && self.volumes_on(node).next().is_some() {
            return Ok(self.written(false));
        }
        let Some(evacuation) = self.volumes.evacuations.remove(&node) else { return Ok(self.written(false)) };

        let Some(cause) = failure else {
            let Evacuation { actor, deadline, maintenance_timeout, message, .. } = evacuation;
            let step = DrainStep::Begin { deadline, maintenance_timeout, message };
            return self.drain_node(node, step, &actor, changes);
        };
        let command = format!("minijob node drain {}", self.node_name(node));
        let message = format!(
            "the node was not drained: {cause}; run `{command} --move-volumes` again, or `{command} --cancel`"
        );
        self.set_condition(node, NodeStatus::DRAIN_FAILED, Some((message, Vec::new())), changes);
        Ok(self.written(true))
    }
}
