//! The plan and the progress of a rebalance.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::{AllocId, Revision};

/// The moves of a rebalance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RebalanceView {
    pub moves: Vec<MoveView>,
    /// One allocation of each group that should move but cannot. Only the response to a request has them.
    pub left: Vec<LeftAlloc>,
    /// The state revision that this document reflects.
    pub revision: Revision,
}

/// The move of one allocation to another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MoveView {
    /// The allocation that is replaced.
    pub alloc: AllocId,
    /// The allocation's name. It starts with the namespace, unless that is the default one.
    pub name: String,
    /// The name of the old node.
    pub from: String,
    /// The name of the new node.
    pub to: String,
    /// Whether the move interrupts the service.
    pub downtime: bool,
    pub status: MoveStatus,
    /// Why the move has failed, or what a planned move waits for.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
}

/// How far a move is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MoveStatus {
    /// The move has not begun.
    Planned,
    Moving,
    Done,
    /// This move or another one of its job has failed, or the job has changed.
    Failed,
}

impl MoveStatus {
    #[must_use]
    pub const fn is_pending(self) -> bool {
        matches!(self, Self::Planned | Self::Moving)
    }
}

/// An allocation that a rebalance leaves on its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LeftAlloc {
    /// The allocation's name. It starts with the namespace, unless that is the default one.
    pub name: String,
    pub node: String,
    /// The reason and the next step.
    pub reason: String,
}
