//! The state of a group's slots that outlives their allocations.

use imbl::OrdSet;
use proto::ids::{AllocId, NodeId};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::state::codec::rows;
use crate::state::{Halt, NodeSlots};

/// The state of a group that must survive the garbage collection of its allocations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupState {
    /// Batch slots that completed successfully.
    #[serde(with = "rows")]
    pub done: OrdSet<u32>,
    /// Failed slots that await rescheduling or have exhausted their attempts.
    #[serde(with = "rows")]
    pub failed: imbl::OrdMap<u32, FailedSlot>,
    /// Slots that a user restarted and that have no new allocation yet.
    #[serde(with = "rows")]
    pub restarts: imbl::OrdMap<u32, Restarting>,
    /// For a system group, the slot assigned to each node.
    #[serde(with = "rows")]
    pub node_slots: NodeSlots,
    /// Set while some allocations of the group cannot be placed.
    pub wait: Option<Wait>,
    /// The rollouts whose last replacement failed, at most one per cause. See [`crate::state::State::halts`].
    pub halts: Vec<Halt>,
    /// `None` if there has been none since the job was started.
    pub disruption: Option<crate::state::Disruption>,
    /// Present if the group has, or has had, a `primary` check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub roles: Option<Box<crate::state::Roles>>,
}

impl GroupState {
    /// Returns whether an allocation may be placed in the slot. This is false if the slot completed,
    /// exhausted its attempts, or is waiting for its reschedule delay.
    #[must_use]
    pub fn can_place(&self, index: u32, now: Timestamp) -> bool {
        let waits = self.failed.get(&index).is_some_and(|slot| slot.due.is_none_or(|due| due > now));
        !waits && !self.done.contains(&index)
    }

    /// Returns whether a system batch group has completed on every node it was placed on and has no pending
    /// placements.
    pub(in crate::state) fn is_complete(&self, filled: usize) -> bool {
        !self.done.is_empty() && filled == 0 && self.failed.is_empty() && self.wait.is_none()
    }

    /// Removes all state about a node, including that of its slot.
    pub(in crate::state) fn remove_node(&mut self, node: NodeId) {
        if let Some(slot) = self.node_slots.remove(node) {
            self.done.remove(&slot);
            self.failed.remove(&slot);
            self.restarts.remove(&slot);
        }
    }

    /// Resets the group for a new spec version. Nodes keep their slots.
    pub(in crate::state) fn reset(&mut self) {
        let node_slots = std::mem::take(&mut self.node_slots);
        *self = Self { node_slots, disruption: self.disruption, roles: self.roles.take(), ..Self::default() };
    }

    /// Drops slot state after a scale-down, so that stale entries do not count toward `count`. Failed slots
    /// are dropped, highest index first, until the completed, filled and failed slots fit in `count`.
    pub(in crate::state) fn shrink(&mut self, count: u32, filled: usize) {
        self.done = self.done.iter().copied().filter(|index| *index < count).collect();
        self.restarts = self.restarts.range(..count).map(|(index, interval)| (*index, *interval)).collect();
        let desired = (count as usize).saturating_sub(self.done.len() + filled);
        self.failed = self.failed.iter().take(desired).map(|(index, slot)| (*index, *slot)).collect();
    }
}

/// The reschedule state of a slot whose allocation failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedSlot {
    pub last: AllocId,
    pub node: NodeId,
    /// How many times the slot has been rescheduled after a failure.
    pub replacements: u32,
    pub failed_at: Timestamp,
    /// When the slot is rescheduled. `None` if its attempts are exhausted.
    pub due: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restarting {
    /// The allocation that is being replaced.
    pub last: AllocId,
    /// The node of that allocation, which is preferred for the replacement.
    pub node: NodeId,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wait {
    pub count: u32,
    pub message: String,
    /// See [`Waiting::is_for_own_group`](proto::view::Waiting::is_for_own_group).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_for_own_group: bool,
    pub since: Timestamp,
}
