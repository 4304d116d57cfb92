//! The scheduler's decisions, as the `ApplyPlan` command carries them.

use proto::ids::{AllocId, Generation, JobKey, JobVersion, LeaderEpoch, NodeId, Revision};
use proto::model::StopReason;
use serde::{Deserialize, Serialize};

use crate::state::Replacement;

/// A set of scheduler decisions. The whole plan is rejected only if it is from another leader epoch or out of
/// order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The leader epoch in which the plan was made.
    pub leader_epoch: LeaderEpoch,
    /// A sequence number that increases within the leader epoch.
    pub seq: u64,
    pub items: Vec<PlanItem>,
    pub stops: Vec<PlanStop>,
    pub steps: Vec<PlanStep>,
    pub updates: Vec<PlanUpdate>,
    /// Groups that became blocked or unblocked.
    pub waits: Vec<PlanWait>,
}

impl Plan {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
            && self.stops.is_empty()
            && self.steps.is_empty()
            && self.updates.is_empty()
            && self.waits.is_empty()
    }
}

/// The placements for one group of one job version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanItem {
    pub job: JobKey,
    /// The job version that was scheduled. All placements are rejected if the job has a newer version.
    pub version: JobVersion,
    pub group: String,
    /// The older version to place instead, while the deployment of `version` is unfinished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallback: Option<JobVersion>,
    /// Set if the placements are replacements for the occupants of their slots. Each range then has one slot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replacement: Option<Replacement>,
    /// The placements, as ranges of consecutive slots.
    pub ranges: Vec<SlotRange>,
}

/// A placement of `count` consecutive slots on one node. It is applied or rejected as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotRange {
    pub node: NodeId,
    /// The node generation that the scheduler saw.
    pub generation: Generation,
    pub first_index: u32,
    pub count: u32,
    /// Why the node was chosen.
    pub reason: PlaceReason,
}

/// Explains to users why a node was chosen. All fields are zero if no reason was recorded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlaceReason {
    /// The number of nodes considered.
    pub nodes: u32,
    pub feasible: u32,
    /// The number of the group's allocations that were already on the node.
    pub anti_affinity: u32,
    /// A user restarted the allocation, so its previous node was preferred.
    pub preferred: bool,
    /// The previous allocation failed on this node, but no other node fits.
    pub same_node: bool,
    /// The slot's volumes are bound to this node.
    pub has_data: bool,
    /// The second-best node, if there was one and it was recorded.
    pub runner_up: Option<RunnerUp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunnerUp {
    pub node: NodeId,
    /// The score on which this node lost.
    pub deciding_score: DecidingScore,
}

/// The first score on which the chosen node beat the runner-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DecidingScore {
    /// The group has recently failed to start on the other node.
    StartFailure,
    /// The node matches the job's affinities better.
    Affinity,
    /// The node's spread value is further below its target.
    Spread,
    /// The node's failure domain has fewer allocations of the group.
    Domain,
    /// The node has fewer allocations of the group.
    AntiAffinity,
    Load,
    BinPack,
    /// All scores were equal, and the node has the lower id.
    Id,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanStop {
    pub alloc: AllocId,
    pub reason: StopReason,
}

/// A step of a job's rollout or deployment. It is dropped if the job has a new version, or if `seen` is before
/// [`crate::state::JobRecord::steps_valid_from`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanStep {
    pub job: JobKey,
    /// The job version that was evaluated.
    pub version: JobVersion,
    /// The revision of the state that was evaluated.
    pub seen: Revision,
    pub step: RolloutStep,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RolloutStep {
    /// This replacement is ready, so the occupant of its slot stops.
    HandOver(AllocId),
    /// This allocation has missed its `healthy_deadline`.
    TimeOut(AllocId),
    /// This allocation has missed its `crash_deadline`.
    CrashLoop(AllocId),
    /// This allocation fails a deployment that is not health-gated.
    FailStart(AllocId),
    Promote,
    Block(crate::state::Blocked),
    Unblock,
    Succeed,
    /// The deployment has missed its `progress_deadline`, for the given reason.
    Fail(String),
    /// The node of the run with this ID has not returned in time, so the run no longer counts as in progress.
    GiveUpRun(u64),
    /// The colocated job stops, and then starts on this node.
    Move(NodeId, crate::state::MoveCause),
    /// The rebalance has replaced this allocation.
    CompleteMove(AllocId),
    /// The remaining moves of the rebalance are canceled, for the given reason.
    FailRebalance(String),
}

/// An in-place update: the allocation moves to a newer job version without a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanUpdate {
    pub alloc: AllocId,
    pub version: JobVersion,
}

/// Reports that a group cannot be placed, once per cause. An empty `message` clears the report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanWait {
    pub job: JobKey,
    /// The job version that was evaluated.
    pub version: JobVersion,
    pub group: String,
    pub count: u32,
    pub message: String,
    /// See [`Waiting::is_for_own_group`](proto::view::Waiting::is_for_own_group).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_for_own_group: bool,
}
