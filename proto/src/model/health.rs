//! The overall health of a job and its history.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::named::named_enum;
use crate::time::Timestamp;

named_enum! {
    /// The overall health of a job.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
    pub enum Health {
        /// An allocation failed and has no running replacement, or a task is in a crash loop.
        Failing = "failing",
        /// An allocation cannot be placed.
        Waiting = "waiting",
        /// A health check that last passed is overdue, or no ingress node is known to serve the job's routes.
        Unknown = "unknown",
        /// Allocations are being placed, started or replaced.
        Pending = "pending",
        /// All desired allocations are running and healthy. For a job with runs: no run has failed since the last success.
        Healthy = "healthy",
        /// The batch job has completed.
        Complete = "complete",
        /// An operator stopped the job.
        Stopped = "stopped",
    }
}

impl Health {
    /// Returns whether the job needs an operator's attention.
    #[must_use]
    pub const fn is_down(self) -> bool {
        matches!(self, Self::Failing | Self::Waiting)
    }

    /// Returns whether the job is supposed to be running.
    #[must_use]
    pub const fn should_run(self) -> bool {
        !matches!(self, Self::Complete | Self::Stopped)
    }
}

/// A period during which a job had the same health. It lasts until the next interval starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HealthInterval {
    pub health: Health,
    /// The start of the interval.
    pub since: Timestamp,
    /// One-line cause, or empty. If several occurrences were merged, this is the most recent cause.
    pub message: String,
    /// Number of occurrences. Failures that are separated by only a short recovery are merged into one
    /// interval.
    pub times: u32,
    /// Total duration of the short recoveries within the interval.
    pub breaks_ms: u64,
}
