//! The drain record of a node, the drain steps that are due, and the maintenance that a drain begins.

use std::time::Duration;

use proto::ids::{AllocId, NodeId};
use proto::model::{Desired, Liveness};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::state::{Alloc, NodeRecord, State};

/// A node drain. The record stays after completion until an operator uncordons the node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    pub started_at: Timestamp,
    /// When the remaining allocations are stopped. `None` means no deadline.
    pub deadline: Option<Timestamp>,
    pub actor: String,
    pub message: String,
    /// The node was cordoned before the drain, and stays cordoned if the drain is canceled.
    pub was_cordoned: bool,
    /// The agent requested the drain at shutdown. The drain ends when the agent registers again.
    pub until_return: bool,
    /// When the last allocation left the node. `None` while allocations remain.
    pub completed_at: Option<Timestamp>,
    /// The deadline has passed, and the remaining allocations were asked to stop.
    pub overdue: bool,
    /// The user has asked to stop everything at once, even the replicas that a database needs.
    #[serde(default)]
    pub is_forced: bool,
    /// How long the maintenance lasts after the drain.
    #[serde(with = "proto::encoding::millis")]
    pub maintenance_timeout: Duration,
}

impl NodeRecord {
    /// Returns the time until which the node is expected to be unavailable, or `None` if it is not in maintenance.
    /// The time is in the past if the maintenance is overdue.
    #[must_use]
    pub fn planned_until(&self, now: Timestamp) -> Option<Timestamp> {
        self.maintenance_until.filter(|until| *until > now || self.drain.is_some())
    }

    /// Starts the maintenance timeout again. While allocations can still leave, it counts from the drain's deadline.
    pub(super) fn renew_maintenance(&mut self, now: Timestamp) {
        let Some(drain) = &self.drain else { return };
        let deadline = drain.deadline.filter(|_| self.is_draining() && self.liveness == Liveness::Up);
        self.maintenance_until = Some(deadline.unwrap_or(now).max(now).plus(drain.maintenance_timeout));
    }

    pub(super) fn end_maintenance(&mut self, now: Timestamp) {
        self.maintenance_until = self.maintenance_until.map(|until| until.min(now));
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DrainAction {
    /// Stop these allocations, listed in id order. Either the deadline has passed or none of the remaining
    /// allocations can migrate. After the deadline, also stop the allocations that the state does not have.
    Stop {
        allocs: Vec<AllocId>,
        overdue: bool,
    },
    Complete,
    /// No action is needed before this time unless the state changes. `None` means no timer is needed.
    Wait(Option<Timestamp>),
}

impl State {
    /// Returns whether it is planned work if the node stops responding now. It is a failure if the drain has not yet
    /// stopped all allocations, unless the agent has announced its shutdown.
    #[must_use]
    pub fn is_absence_planned(&self, node: &NodeRecord, now: Timestamp) -> bool {
        let is_announced = node.drain.as_ref().is_some_and(|drain| drain.until_return);
        node.maintenance_until > Some(now) && (is_announced || !self.allocs_on(node).any(Alloc::is_active))
    }

    /// Returns the next action for a draining node.
    ///
    /// The scheduler migrates the allocations that can move. This function handles the deadline, the
    /// allocations that stop last (system allocations and those with local volumes), and completion. A node
    /// that is down is skipped until it returns. The cost is linear in the node's allocations.
    #[must_use]
    pub fn next_drain_action(&self, node: NodeId, now: Timestamp) -> DrainAction {
        let record = self.nodes.get(&node).filter(|it| it.is_up() && it.is_draining());
        let Some(record) = record else { return DrainAction::Wait(None) };
        let Some(drain) = &record.drain else { return DrainAction::Wait(None) };
        if record.alloc_count == 0 && record.orphans.is_empty() {
            return DrainAction::Complete;
        }
        let mut remaining: Vec<&Alloc> =
            self.allocs_on(record).filter(|alloc| alloc.holds_resources).collect();
        let overdue = drain.deadline.is_some_and(|at| at <= now);
        if !overdue && !remaining.iter().all(|alloc| self.drains_last(alloc)) {
            return DrainAction::Wait(drain.deadline);
        }

        // A deadline must not take a database's quorum at a time when nobody is watching.
        let may_wait = !drain.is_forced && !drain.until_return;
        if may_wait && remaining.iter().any(|alloc| !self.awaited_replicas(alloc).is_empty()) {
            remaining.retain(|alloc| !self.drains_last(alloc));
        }

        let desired = remaining.iter().filter(|alloc| alloc.desired == Desired::Run && !alloc.is_terminal());
        let allocs: Vec<AllocId> = desired.map(|alloc| alloc.id).collect();
        // The user decides about an unknown allocation, because its end can start an older version.
        let has_unknown = record.unstopped_orphans().next().is_some();
        if !allocs.is_empty() || (overdue && has_unknown) {
            return DrainAction::Stop { allocs, overdue };
        }
        DrainAction::Wait(drain.deadline.filter(|_| has_unknown))
    }

    /// Returns whether an allocation stops last in a drain, after its consumers have left. This applies to
    /// system allocations and to services that cannot migrate, because they or their colocated job have local
    /// volumes.
    #[must_use]
    pub fn drains_last(&self, alloc: &Alloc) -> bool {
        let Some(record) = self.jobs.get(&alloc.job) else { return false };
        record.spec_of(alloc).is_some_and(|group| {
            let has_data = record.is_tied_to_data(alloc) || !record.data_nodes().is_empty();
            group.kind.is_per_node() || (has_data && !group.kind.is_batch())
        })
    }
}
