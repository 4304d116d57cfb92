//! The indexes that are derived from the job records.

use proto::ids::JobKey;
use proto::time::Timestamp;

use crate::state::Dependents;

#[derive(Clone, Debug, Default)]
pub struct JobIndexes {
    /// The jobs that have a system group. They are reevaluated whenever a node becomes schedulable.
    pub system: imbl::OrdSet<JobKey>,
    /// The jobs whose current version sets `colocate`.
    pub colocated: imbl::OrdSet<JobKey>,
    /// The jobs that may be tied to a node: the colocated ones, and those whose current version can have data.
    pub bindable: imbl::OrdSet<JobKey>,
    /// The jobs that have a route in one of their retained versions.
    pub routed: imbl::OrdSet<JobKey>,
    /// The periodic jobs, ordered by [`Cursor::due`](crate::state::Cursor::due).
    pub due_schedules: imbl::OrdSet<(Timestamp, JobKey)>,
    pub dependents: Dependents,
}
