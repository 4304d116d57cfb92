//! The result of a scheduler run: the plan, the wake-up times and the reasons for each placement.

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::{JobKey, NodeId};
use proto::time::Timestamp;

use crate::state::{DecidingScore, PlaceReason, Plan, RunnerUp};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// The changes to apply. The leader epoch and sequence number are unset.
    pub plan: Plan,
    /// The time by which each job must be reevaluated even if nothing changes.
    pub wake_at: BTreeMap<JobKey, Timestamp>,
    /// Jobs with unplaced allocations. They are reevaluated when a node gains capacity.
    pub blocked: BTreeSet<JobKey>,
    pub has_reservations: bool,
    /// The explanation of each placement.
    pub placements: Vec<PlacementInfo>,
}

impl Decision {
    /// Reevaluates `job` at `due`, unless an earlier time is set.
    pub(super) fn wake_by(&mut self, job: JobKey, due: Timestamp) {
        let at = self.wake_at.entry(job).or_insert(due);
        *at = due.min(*at);
    }
}

/// One placement, with the reasons for choosing its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlacementInfo {
    pub job: JobKey,
    pub group: String,
    pub index: u32,
    pub node: NodeId,
    pub feasible: usize,
    /// The number of the group's allocations that were already on the node.
    pub anti_affinity: u32,
    /// The node's CPU utilization after the placement, in thousandths.
    pub cpu_permille: u32,
    /// The node's memory utilization after the placement, in thousandths.
    pub memory_permille: u32,
    /// The previous allocation failed on this node, but no other node fits.
    pub same_node: bool,
    /// The allocation was restarted on its previous node.
    pub preferred: bool,
    /// The slot's volumes are bound to this node.
    pub has_data: bool,
    pub runner_up: Option<RunnerUp>,
    /// The three best nodes with their scores, starting with the chosen one. Empty unless scores were
    /// requested.
    pub scores: Vec<NodeScore>,
}

/// A node's scores for one allocation, in the order in which they are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeScore {
    pub node: NodeId,
    /// The sum of the weights of the matching affinities.
    pub affinity: i64,
    /// The spread cost of one more allocation, in thousandths of the spread weights.
    pub spread_cost: i64,
    /// The number of the group's allocations in the node's failure domain, or on the node if it has no
    /// domain.
    pub in_domain: u32,
    /// The number of the group's allocations on the node.
    pub anti_affinity: u32,
    /// The CPU utilization after the placement, in thousandths.
    pub cpu_permille: u32,
    /// The memory utilization after the placement, in thousandths.
    pub memory_permille: u32,
    /// The score on which this node lost to the best node. `None` for the best node.
    pub lost_on: Option<DecidingScore>,
}

impl PlacementInfo {
    /// Returns the part of the explanation that is stored with the allocation.
    pub(super) fn reason(&self, nodes: usize) -> PlaceReason {
        let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        PlaceReason {
            nodes: count(nodes),
            feasible: count(self.feasible),
            anti_affinity: self.anti_affinity,
            preferred: self.preferred,
            same_node: self.same_node,
            has_data: self.has_data,
            runner_up: self.runner_up,
        }
    }
}
