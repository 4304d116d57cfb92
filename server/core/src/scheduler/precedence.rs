//! Scheduling order: the higher priority first, then the older job.

use proto::ids::Revision;

use crate::state::JobRecord;

/// A job's sort key in the scheduler's queues. Lower values come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Precedence {
    below_highest: u8,
    created: Revision,
}

impl Precedence {
    /// The key of a deleted job. Processing it costs nothing and removes it from the queue.
    pub const FIRST: Self = Self { below_highest: 0, created: Revision(0) };

    #[must_use]
    pub fn of(record: &JobRecord) -> Self {
        Self { below_highest: u8::MAX - record.current().job.priority, created: record.created }
    }

    /// Returns the key that comes before all jobs of the same priority.
    pub(super) const fn first_of_priority(self) -> Self {
        Self { created: Revision(0), ..self }
    }
}
