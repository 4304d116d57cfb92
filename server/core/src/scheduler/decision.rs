//! The result of a scheduler run: the plan, the wake-up times and the reasons for each placement.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use proto::ids::{JobKey, NodeId};
use proto::time::Timestamp;

use super::reconcile::SlotRequest;
use super::score::Selection;
use crate::state::{DecidingScore, PlaceReason, Plan, RunnerUp};

/// The result of one scheduler run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// The changes to apply. The leader epoch and sequence number are unset.
    pub plan: Plan,
    /// The time by which each job must be reevaluated even if nothing changes.
    pub wake_at: BTreeMap<JobKey, Timestamp>,
    /// Jobs with unplaced allocations. They are reevaluated when a node gains capacity.
    pub blocked: BTreeSet<JobKey>,
    /// Whether any node is reserved after this decision.
    pub has_reservations: bool,
    /// The explanation of each placement.
    pub placements: Vec<PlacementInfo>,
}

/// One placement, with the reasons for choosing its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlacementInfo {
    pub job: JobKey,
    pub group: String,
    pub index: u32,
    pub node: NodeId,
    /// The number of feasible nodes.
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
    /// The second-best node.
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
    pub(super) fn new(
        job: &JobKey,
        group: &str,
        slot_request: &SlotRequest,
        taken: &Selection,
        use_permille: (u32, u32),
        feasible: usize,
    ) -> Self {
        let choice = &taken.choice;
        Self {
            job: job.clone(),
            group: group.to_owned(),
            index: slot_request.index,
            node: choice.node,
            feasible,
            anti_affinity: choice.anti_affinity,
            cpu_permille: use_permille.0,
            memory_permille: use_permille.1,
            same_node: slot_request.avoid == Some(choice.node) && slot_request.only.is_none(),
            preferred: slot_request.prefer == Some(choice.node),
            has_data: slot_request.has_data,
            runner_up: taken.runner_up,
            scores: Vec::new(),
        }
    }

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

impl fmt::Display for PlacementInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "place {} on {}: best of {} feasible nodes; {} of the group already there; {}% cpu and {}% memory in use afterwards",
            proto::names::alloc_name(&self.job.to_string(), &self.group, self.index),
            self.node,
            self.feasible,
            self.anti_affinity,
            self.cpu_permille / 10,
            self.memory_permille / 10
        )?;
        if self.preferred {
            f.write_str("; restarted on the same node")?;
        }
        if self.has_data {
            f.write_str("; its volumes are on this node")?;
        }
        if self.same_node {
            f.write_str("; it failed on this node, but no other node fits")?;
        }
        Ok(())
    }
}
