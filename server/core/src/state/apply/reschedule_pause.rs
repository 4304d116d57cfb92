//! Starts and ends the reschedule pause.

use std::collections::BTreeSet;

use proto::ids::{JobKey, JobVersion, NodeId};
use proto::model::{EventKind, Severity, Subject};

use crate::state::events::Fact;
use crate::state::{Changes, Outcome, ReschedulePause, State};

/// Number of nodes that an event lists by name.
const NODES_NAMED: usize = 10;

impl State {
    /// Holds what these nodes run, should they be lost. Those that are held already, and nodes that are not known, change nothing.
    pub(super) fn hold_lost(&mut self, nodes: &[NodeId], changes: &mut Changes) -> Outcome {
        let held = self.brake.as_ref().map(|brake| brake.nodes.as_slice()).unwrap_or_default();
        let more: BTreeSet<NodeId> = nodes
            .iter()
            .copied()
            .filter(|node| self.nodes.get(node).is_some() && !held.contains(node))
            .collect();
        if more.is_empty() {
            return Outcome::Done;
        }
        let mut names: Vec<&str> =
            more.iter().filter_map(|id| Some(self.nodes.get(id)?.identity.name.as_str())).collect();
        names.sort_unstable();
        let shown = names.iter().take(NODES_NAMED).copied().collect::<Vec<_>>().join(", ");
        let rest = match names.len().saturating_sub(NODES_NAMED) {
            0 => String::new(),
            rest => format!(" and {rest} more"),
        };
        let of = self.brake.as_ref().map_or(self.nodes.len(), |brake| brake.of);
        let who = match (names.len(), &self.brake) {
            (1, Some(_)) => "1 more node does".to_owned(),
            (more, Some(_)) => format!("{more} more nodes do"),
            (lost, None) => format!("{lost} nodes of {of} do"),
        };
        let said = format!(
            "{who} not answer ({shown}{rest}): what ran there is not replaced for now; `minijob operator brake release` replaces it at once"
        );
        let mut brake = self.brake.as_deref().cloned().unwrap_or(ReschedulePause {
            since: self.now,
            of,
            nodes: Vec::new(),
        });
        brake.nodes.extend(more);
        self.brake = Some(brake.into());
        let fact = Fact::info(EventKind::MassLoss, Subject::default(), said);
        self.record(changes, fact.severity(Severity::Critical));
        Outcome::Done
    }

    /// Lets everything go on that is held. A second time changes nothing.
    pub(super) fn release_lost(&mut self, actor: &str, changes: &mut Changes) -> Outcome {
        let brake = self.brake.take();
        if let Some(brake) = &brake {
            changes.jobs.extend(self.held_jobs(brake));
            let by = if actor.is_empty() { String::new() } else { format!(", by order of {actor}") };
            let lost = match brake.nodes.len() {
                1 => "1 node".to_owned(),
                lost => format!("{lost} nodes"),
            };
            let said = format!("what was lost with {lost} is not held back any more{by}");
            self.record(changes, Fact::info(EventKind::MassLossOver, Subject::default(), said));
        }
        Outcome::Written { changed: brake.is_some(), version: JobVersion(0), revision: self.at() }
    }

    /// The jobs of which something is lost with these nodes.
    fn held_jobs(&self, brake: &ReschedulePause) -> BTreeSet<JobKey> {
        let nodes = brake.nodes.iter().filter_map(|id| self.nodes.get(id));
        let allocs = nodes.flat_map(|node| &node.allocs).filter_map(|id| self.allocs.get(*id));
        allocs.filter(|alloc| alloc.lost).map(|alloc| alloc.job.as_ref().clone()).collect()
    }
}
