//! The aggregated health check result of a task.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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

/// The combined status of a task's health checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum CheckStatus {
    /// At least one check has reached its failure threshold.
    Failing,
    /// The attempt has not passed all checks yet.
    Starting,
    /// The agent has only just resumed the checks. The previous result for this attempt still applies.
    Unknown,
    /// All checks pass.
    Passing,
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

impl CheckStatus {
    /// Returns the name used in JSON and tables.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Failing => "failing",
            Self::Starting => "starting",
            Self::Unknown => "unknown",
            Self::Passing => "passing",
        }
    }
}
