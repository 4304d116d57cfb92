//! Applies the decisions of the watchdog. Each is checked again, because a report may have arrived in between.

use proto::ids::{AllocId, NodeId};
use proto::ingress::CopyState;
use proto::model::{Desired, EventKind, RolloutFailure, StopReason};

use super::plans::subject_of;
use crate::state::history::events::EventDraft;
use crate::state::{Alloc, Changes, LinkFault, NO_PROGRESS, Observation, Outcome, State, WatchdogStep};

impl State {
    pub(in crate::state) fn apply_watchdog_steps(
        &mut self,
        steps: Vec<WatchdogStep>,
        changes: &mut Changes,
    ) -> Outcome {
        for step in steps {
            match step {
                WatchdogStep::Observe(id, observation) => self.put_observation(id, observation, changes),
                WatchdogStep::FailDeployment(id, cause) => self.fail_for_requests(id, &cause, changes),
                WatchdogStep::Evict(id) => {
                    if self
                        .allocs
                        .get(id)
                        .is_some_and(|alloc| alloc.is_active() && alloc.running_since.is_none())
                    {
                        self.request_stop(id, StopReason::NodeUnsuitable, changes);
                    }
                }
                WatchdogStep::SetLinkFault(node, fault) => self.set_link_fault(node, fault, changes),
                WatchdogStep::GiveUp(id) => self.give_up(id, changes),
                WatchdogStep::SetStalled(node, is_stalled) => {
                    let message = "the agent sends heartbeats, but does not take up its new allocations; its disk may hang";
                    self.set_condition(
                        node,
                        NO_PROGRESS,
                        is_stalled.then(|| (message.to_owned(), Vec::new())),
                        changes,
                    );
                }
            }
        }
        Outcome::Done
    }

    fn set_link_fault(&mut self, id: NodeId, fault: Option<LinkFault>, changes: &mut Changes) {
        let Some(node) = self.nodes.get(&id).cloned() else { return };
        for kind in LinkFault::ALL {
            let problem = (fault == Some(kind)).then(|| (kind.describe(&node.identity.name), Vec::new()));
            self.set_condition(id, kind.name(), problem, changes);
        }

        let live = self.allocs_on(&node).filter(|alloc| !alloc.is_terminal());
        for job in live.map(|alloc| alloc.job.as_ref().clone()).collect::<Vec<_>>() {
            self.invalidate_steps(&job);
            changes.jobs.insert(job);
        }
    }

    fn put_observation(&mut self, id: AllocId, observation: Option<Observation>, changes: &mut Changes) {
        let Some(alloc) = self.allocs.get_mut(id).filter(|alloc| !alloc.is_terminal()) else { return };
        let before = alloc.clone();
        alloc.observation = observation.map(Box::new);
        let after = alloc.clone();

        self.invalidate_steps(&after.job);
        changes.jobs.insert(after.job.as_ref().clone());
        if let Some(event) = self.observation_event(&before, &after) {
            self.record(changes, event);
        }
    }

    fn observation_event(&self, before: &Alloc, after: &Alloc) -> Option<EventDraft> {
        let (name, subject) = (after.name(), subject_of(after));
        if let Some(problem) = after.request_problem() {
            return Some(EventDraft::warning(EventKind::TaskUnhealthy, subject, format!("{name} {problem}")));
        }
        if !after.lost {
            let text = format!("{name} serves requests again");
            return before.request_problem().map(|_| EventDraft::info(EventKind::TaskHealthy, subject, text));
        }

        // The alert of its node has listed it as serving, so this is a new outage.
        let has_vanished = before.is_seen_as(CopyState::Reachable) && self.stands_in(after);
        let text = format!("{name} is no longer reachable on its lost node");
        has_vanished.then(|| EventDraft::warning(EventKind::TaskUnhealthy, subject, text))
    }

    fn fail_for_requests(&mut self, id: AllocId, cause: &str, changes: &mut Changes) {
        let Some(alloc) = self.allocs.get(id).filter(|alloc| alloc.is_active()).cloned() else { return };
        if self.jobs.get(&alloc.job).is_some_and(|record| record.current().is_gated_by(&alloc)) {
            let (name, node) = (alloc.name(), self.node_name(alloc.node));
            let message = format!("{name} on {node} fails more requests than the old version: {cause}");
            self.fail_deployment(&alloc.job, RolloutFailure { message, tail: String::new() }, changes);
        }
    }

    /// Frees the slot of a stopping allocation. It keeps its resources until its node reports its end.
    pub(super) fn give_up(&mut self, id: AllocId, changes: &mut Changes) {
        let is_stopping =
            |alloc: &&Alloc| alloc.desired != Desired::Run && !alloc.lost && !alloc.is_terminal();
        let Some(node) = self.allocs.get(id).filter(is_stopping).map(|alloc| alloc.node) else { return };

        self.lose_alloc(id, &self.node_name(node), changes);
        self.acquire_resources(id);
    }
}
