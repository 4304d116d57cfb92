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
        /// A check that last passed is overdue, and the message says why. An agent reports this status without a
        /// message when it has only just resumed the checks. The previous result then still applies.
        Unknown = "unknown",
        /// All checks pass.
        Passing = "passing",
    }
}

impl CheckResult {
    /// Returns whether the output of a check says that it got no answer in time. The second text is Docker's.
    #[must_use]
    pub fn is_timeout(message: &str) -> bool {
        message.contains("timed out after") || message.contains("Health check exceeded timeout")
    }

    #[must_use]
    pub fn is_passing(&self) -> bool {
        self.status == CheckStatus::Passing
    }

    /// Returns whether the checks last passed, but cannot run now. The task still receives traffic.
    #[must_use]
    pub fn is_overdue(&self) -> bool {
        self.status == CheckStatus::Unknown && !self.message.is_empty()
    }

    /// Returns whether the last result of every check was a success, even if it is overdue.
    #[must_use]
    pub fn last_passed(&self) -> bool {
        self.is_passing() || self.is_overdue()
    }

    #[must_use]
    pub fn is_failing(&self) -> bool {
        self.status == CheckStatus::Failing
    }
}
