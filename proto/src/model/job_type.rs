//! Job types: service, batch, system and sysbatch.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Determines whether a group runs indefinitely or to completion, and whether it runs `count` times or once
/// on every eligible node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum JobType {
    /// Runs indefinitely. Tasks are restarted even after exit code 0.
    Service,
    /// Runs until it exits with code 0.
    Batch,
    /// Runs indefinitely on every eligible node.
    System,
    /// Runs on every eligible node until it exits with code 0.
    SysBatch,
}

impl JobType {
    pub const ALL: [Self; 4] = [Self::Service, Self::Batch, Self::System, Self::SysBatch];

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

    /// Returns the name used in job files and JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Service => "service",
            Self::Batch => "batch",
            Self::System => "system",
            Self::SysBatch => "sysbatch",
        }
    }
}

impl fmt::Display for JobType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
