//! The deadlines for a node that is up: to take up an allocation, to start it, and to stop it.

use std::time::Duration;

use proto::model::{Desired, JobType, OnLoss, TaskPhase};

use super::{Pass, Symptom};
use crate::scheduler::{fits_elsewhere, stop_time_of};
use crate::state::{Alloc, JobRecord, NO_PROGRESS, NodeRecord, WatchdogStep};

/// An agent reports a new allocation as soon as it has stored it.
const ACKNOWLEDGE_DEADLINE: Duration = Duration::from_secs(15);
/// It counts from the node's condition, which has a delay of its own. Both together cover a restart of Docker.
const START_DEADLINE: Duration = Duration::from_secs(12);
/// The time for the report of a stop, in addition to the time that running tasks may take.
const STOP_DEADLINE: Duration = Duration::from_secs(3);

impl Pass<'_> {
    pub(super) fn watch_progress(&mut self) {
        let state = self.state;
        for node in state.nodes.values().filter(|node| node.is_up() && !state.awaits_report(node)) {
            self.watch_acknowledgments(node);
        }

        for node in state.nodes.impaired().filter(|node| node.is_up()) {
            for alloc in state.allocs_on(node).filter(|alloc| !alloc.is_terminal() && !alloc.lost) {
                if let Some(record) = state.jobs.get(&alloc.job).filter(|record| !record.stopped) {
                    self.watch_blocked(node, record, alloc);
                }
            }
        }
    }

    /// Only the oldest unreported allocation has a timer, so a node that works through a long queue is not stalled.
    fn watch_acknowledgments(&mut self, node: &NodeRecord) {
        let is_unreported = |alloc: &&Alloc| alloc.holds_resources && alloc.reported == Default::default();
        let oldest =
            self.state.allocs_on(node).filter(is_unreported).find(|alloc| !self.state.is_inherited(alloc));

        let was_stalled = node.condition(NO_PROGRESS).is_some();
        let is_stalled = oldest.is_some_and(|alloc| {
            was_stalled || self.lasting(alloc.id, Symptom::Unacknowledged, ACKNOWLEDGE_DEADLINE).is_some()
        });
        if is_stalled != was_stalled {
            self.steps.push(WatchdogStep::SetStalled(node.identity.id, is_stalled));
        }
    }

    fn watch_blocked(&mut self, node: &NodeRecord, record: &JobRecord, alloc: &Alloc) {
        let Some(spec) = record.spec_of(alloc).filter(|spec| node.start_blocker(spec).is_some()) else {
            return;
        };
        if spec.kind.is_per_node()
            || record.is_tied_to_data(alloc)
            || record.colocated_data().next().is_some()
        {
            return;
        }

        let (symptom, deadline, step) = if alloc.desired == Desired::Run {
            // The scheduler itself moves a batch allocation that has not started.
            if alloc.running_since.is_some() || spec.kind != JobType::Service {
                return;
            }
            (Symptom::NotStarting, START_DEADLINE, WatchdogStep::Evict(alloc.id))
        } else {
            if !record.is_stateless(alloc) || spec.on_loss == OnLoss::Wait {
                return;
            }
            let runs = alloc.tasks.iter().any(|task| task.phase == TaskPhase::Running || task.pid != 0);
            let stop_time = if runs { stop_time_of(spec) } else { Duration::ZERO };
            (Symptom::NotStopping, stop_time.saturating_add(STOP_DEADLINE), WatchdogStep::GiveUp(alloc.id))
        };

        // A stop outside the slot delays the group's next rollout.
        let helps = |state| !alloc.is_occupant() || fits_elsewhere(state, record, alloc);
        if self.lasting(alloc.id, symptom, deadline).is_some() && helps(self.state) {
            self.steps.push(step);
        }
    }
}
