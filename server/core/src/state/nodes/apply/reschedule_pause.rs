//! Starts and ends the reschedule pause.

use std::collections::BTreeSet;

use proto::ids::NodeId;
use proto::model::{EventKind, Subject};
use proto::text::count;

use crate::state::history::events::{EventDraft, list_some};
use crate::state::{Changes, Outcome, ReschedulePause, State};

/// Number of nodes that an event lists by name.
const NODES_NAMED: usize = 10;

impl State {
    /// Adds nodes to the reschedule pause, starting one if needed. Unknown nodes and nodes that are already
    /// covered are skipped.
    pub(in crate::state) fn pause_rescheduling(
        &mut self,
        nodes: &[NodeId],
        changes: &mut Changes,
    ) -> Outcome {
        let covered = self.reschedule_pause.as_ref().map(|pause| pause.nodes.as_slice()).unwrap_or_default();
        let is_new = |node: &NodeId| self.nodes.get(node).is_some() && !covered.contains(node);
        let added: BTreeSet<NodeId> = nodes.iter().copied().filter(is_new).collect();
        if added.is_empty() {
            return Outcome::Done;
        }
        let mut names: Vec<&str> =
            added.iter().filter_map(|id| Some(self.nodes.get(id)?.identity.name.as_str())).collect();
        names.sort_unstable();
        let shown = list_some(&names, NODES_NAMED);
        let total_nodes = self.reschedule_pause.as_ref().map_or(self.nodes.len(), |pause| pause.total_nodes);
        let nodes_text = match (names.len(), &self.reschedule_pause) {
            (1, Some(_)) => "1 more node is".to_owned(),
            (added, Some(_)) => format!("{added} more nodes are"),
            (lost, None) => format!("{lost} of {total_nodes} nodes are"),
        };
        let text = format!(
            "{nodes_text} not responding ({shown}): rescheduling is paused; resume it with `minijob operator reschedule resume`"
        );
        let new = ReschedulePause { since: self.now, total_nodes, nodes: Vec::new() };
        let mut pause = self.reschedule_pause.as_deref().cloned().unwrap_or(new);
        pause.nodes.extend(added);
        self.reschedule_pause = Some(pause.into());
        self.record(changes, EventDraft::critical(EventKind::MassLoss, Subject::default(), text));
        Outcome::Done
    }

    /// Ends the reschedule pause. Does nothing if there is none.
    pub(in crate::state) fn resume_rescheduling(&mut self, actor: &str, changes: &mut Changes) -> Outcome {
        let pause = self.reschedule_pause.take();
        if let Some(pause) = &pause {
            let nodes = pause.nodes.iter().filter_map(|id| self.nodes.get(id));
            let allocs = nodes.flat_map(|node| self.allocs_on(node)).filter(|alloc| alloc.lost);
            changes.jobs.extend(allocs.map(|alloc| alloc.job.as_ref().clone()));
            let by = if actor.is_empty() { String::new() } else { format!(", as requested by {actor}") };
            let lost = count(pause.nodes.len(), "node");
            let text = format!("rescheduling resumed after the loss of {lost}{by}");
            self.record(changes, EventDraft::info(EventKind::RescheduleResumed, Subject::default(), text));
        }
        self.written(pause.is_some())
    }
}
