//! The result of simulating the loss of nodes.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Waiting;
use crate::ids::Revision;

/// The predicted effect of losing some nodes. The simulation changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LossView {
    /// The names of the lost nodes.
    pub nodes: Vec<String>,
    /// Whether all currently placed allocations could still be placed.
    pub fits: bool,
    /// Number of allocations that would be rescheduled.
    pub moves: u32,
    /// Number of jobs with allocations that would be rescheduled.
    pub jobs_moved: u32,
    /// Number of allocations that could not be placed, excluding those that are already unplaced.
    pub unplaced: u32,
    /// Number of jobs with allocations that could not be placed.
    pub jobs_unplaced: u32,
    /// The affected jobs. Jobs that the token may not see are omitted here but included in the counts.
    pub jobs: Vec<JobLoss>,
    /// The state revision that the simulation is based on.
    pub revision: Revision,
}

/// The predicted effect on one job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobLoss {
    pub namespace: String,
    pub name: String,
    /// The affected groups by name.
    pub groups: BTreeMap<String, GroupLossView>,
}

/// The predicted effect on one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GroupLossView {
    /// Allocations that would be rescheduled.
    pub moves: Vec<Move>,
    /// Allocations that could not be placed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<Waiting>,
}

/// Allocations that would be rescheduled from one node to another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Move {
    /// The name of the current node.
    pub from: String,
    /// The name of the new node.
    pub to: String,
    pub count: u32,
}
