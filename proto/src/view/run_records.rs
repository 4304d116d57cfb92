//! The documents of `minijob runs` and `trigger`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{List, Waiting};
use crate::ids::Revision;
use crate::model::Run;
use crate::time::Timestamp;

/// The kept runs of a job, newest first.
pub type RunList = List<Run>;

/// One run of a job.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RunView {
    #[serde(flatten)]
    pub run: Run,
    /// Why a pending run cannot be placed.
    pub waiting: Option<Waiting>,
    /// When the run is placed again after a failure.
    pub retry_at: Option<Timestamp>,
    /// The state revision that this document reflects.
    pub revision: Revision,
}

/// The result of a request to start a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StartedRun {
    pub id: u64,
    /// False if an earlier request with the same idempotency key started the run.
    pub is_new: bool,
}
