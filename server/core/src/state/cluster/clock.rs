//! What the steps of the clock have done to the state time.

use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::state::ClockStep;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Clock {
    /// The sum of all clock steps.
    pub offset_ms: i64,
    /// The state time after the last long forward step. See [`State::age_of`](crate::state::State::age_of).
    pub jumped_at: Timestamp,
    /// The records that the last long clock step has moved, if it was a backward step.
    pub moved_back: MovedRecords,
    /// The last long clock steps that have not been undone, oldest first.
    pub steps: Vec<ClockStep>,
}

/// The effect of a clock step on recorded times, such as those of events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedRecords {
    /// Only later records move.
    pub after: Timestamp,
    pub by_ms: i64,
}
