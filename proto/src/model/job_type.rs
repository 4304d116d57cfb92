//! Job types: service, batch, system and sysbatch.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::named::named_enum;

named_enum! {
    /// Determines whether a group runs indefinitely or to completion, and whether it runs `count` times or once
    /// on every eligible node.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
    pub enum JobType {
        /// Runs indefinitely. Tasks are restarted even after exit code 0.
        Service = "service",
        /// Runs until it exits with code 0.
        Batch = "batch",
        /// Runs indefinitely on every eligible node.
        System = "system",
        /// Runs on every eligible node until it exits with code 0.
        SysBatch = "sysbatch",
    }
}

impl JobType {
    /// Returns whether exit code 0 completes the group.
    #[must_use]
    pub const fn is_batch(self) -> bool {
        matches!(self, Self::Batch | Self::SysBatch)
    }

    /// Returns whether the group runs once per eligible node instead of `count` times.
    #[must_use]
    pub const fn is_per_node(self) -> bool {
        matches!(self, Self::System | Self::SysBatch)
    }
}
