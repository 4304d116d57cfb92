//! The aggregated health check result of a task.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::named::named_enum;
use crate::time::Timestamp;

/// The combined result of all health checks of one task attempt, as reported by the agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CheckResult {
    pub status: CheckStatus,
    /// When the status last changed, by the node's clock.
    pub since: Timestamp,
    /// Explains why the checks are not passing. Empty if they pass.
    pub message: String,
}

named_enum! {
    /// The combined status of a task's health checks.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
    pub enum CheckStatus {
        /// At least one check has reached its failure threshold.
        Failing = "failing",
        /// The attempt has not passed all checks yet.
        Starting = "starting",
        /// The agent has only just resumed the checks. The previous result for this attempt still applies.
        Unknown = "unknown",
        /// All checks pass.
        Passing = "passing",
    }
}

impl CheckResult {
    #[must_use]
    pub fn is_passing(&self) -> bool {
        self.status == CheckStatus::Passing
    }

    #[must_use]
    pub fn is_failing(&self) -> bool {
        self.status == CheckStatus::Failing
    }
}
