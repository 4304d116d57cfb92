//! The settings that turn a batch job into a series of runs: its schedule and its parameters.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::named::named_enum;
use crate::encoding::{is_default, millis};

/// When a periodic job runs. `jobspec::schedule` computes the times.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    pub times: Times,
    #[serde(default, skip_serializing_if = "is_default")]
    pub overlap: Overlap,
    #[serde(default, skip_serializing_if = "is_default")]
    pub if_missed: IfMissed,
}

/// The set of scheduled times.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Times {
    /// The times that match any of the cron expressions in an IANA time zone.
    Cron { expressions: Vec<String>, timezone: String },
    /// The multiples of this interval since 1970-01-01 UTC. It is a whole number of seconds, at least one.
    Every(#[serde(with = "millis")] Duration),
}

named_enum! {
    /// What happens at a scheduled time while an earlier run has not ended.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
    pub enum Overlap {
        /// The new run is recorded as skipped.
        #[default]
        Skip = "skip",
        /// The new run waits. Further runs are skipped while one is waiting.
        Queue = "queue",
        /// The new run starts too, up to [`super::Job::run_limit`].
        Allow = "allow",
        /// The earlier run is stopped, and the new run starts when it has exited.
        Replace = "replace",
    }
}

named_enum! {
    /// What happens after scheduled times have passed without a leader.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
    pub enum IfMissed {
        /// The latest of those times runs late, and the others are recorded as missed.
        #[default]
        RunOnce = "run_once",
        /// All of them are recorded as missed.
        Skip = "skip",
    }
}

/// A value that `minijob trigger` passes to a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parameter {
    /// The parameter is required if it has no default.
    #[serde(default, skip_serializing_if = "is_default")]
    pub default: Option<String>,
}
