//! The runs of a periodic or parameterized job. `docs/design/runs.md` explains the rules.

mod apply;
pub(super) mod problems;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proto::ids::{JobKey, JobVersion, NodeId};
use proto::model::{Run, RunStatus};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::{Alloc, JobRecord, State};
use crate::fence::fence_wait;

/// The number of ended runs that a job keeps. It keeps as many records of skipped and missed times.
pub const RUNS_KEPT: usize = 100;

/// The runs of one job. It is empty for a job that has never had a schedule or parameters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Runs {
    pub last_id: u64,
    /// The runs that are in progress, and the lost ones whose node may still return, by ID.
    pub open: BTreeMap<u64, OpenRun>,
    /// The last runs that have ended, in the order in which they ended. See [`RUNS_KEPT`].
    pub ended: Vec<Arc<Run>>,
    /// The newest run that has succeeded, failed or was lost.
    pub last_result: Option<Arc<Run>>,
    pub last_success_at: Option<Timestamp>,
    /// The number of ended runs by status, since the job was created.
    pub totals: BTreeMap<RunStatus, u64>,
    /// What went wrong since the last success or the last stop.
    pub problems: super::RunProblems,
    /// Present while the job has a schedule and is not stopped.
    pub cursor: Option<Cursor>,
    /// The value of `last_id` when the job was last stopped while the clock was before the time of a record. Such a stop
    /// releases the times of these records, so that they can run again.
    pub last_id_before_cursor: u64,
}

/// A run that can still change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenRun {
    pub run: Arc<Run>,
    /// The slot of the run's allocations. `None` while the run is queued.
    pub slot: Option<u32>,
    /// How many times the run has been rescheduled after a failure.
    pub retries: u32,
    /// When the run is placed again after a failure.
    pub retry_at: Option<Timestamp>,
    /// The newer run for which this one is being stopped.
    pub replaced_by: Option<u64>,
    /// The run's node is lost, but the run may still be running. It stays in progress and is not placed again. See
    /// [`State::run_given_up_at`].
    pub is_unreachable: bool,
}

/// The position of a job in its schedule. All times are wall-clock times, which no clock step moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// When the schedule took effect.
    pub since: Timestamp,
    /// Every scheduled time after `since` and up to this time has its record.
    pub at: Timestamp,
    /// The first scheduled time after `at` that needs a record.
    pub next: Next,
    /// A period whose scheduled times got their records before the clock was set back. It stays after the cursor has
    /// passed it, because a later correction of the clock may move the cursor back again.
    pub covered: Option<(Timestamp, Timestamp)>,
}

/// The next scheduled time. The leader computes it, because `State::apply` must not depend on a time zone database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Next {
    /// The leader has not computed it yet.
    Unknown,
    At(Timestamp),
    /// The schedule has no further time.
    Never,
}

/// Moves the cursor of a job over the scheduled times that have passed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleStep {
    pub key: JobKey,
    /// The version and the cursor that the leader saw. The step is dropped if either has changed since.
    pub version: JobVersion,
    pub from: Cursor,
    /// The times to record as missed, oldest first.
    pub missed: Vec<Timestamp>,
    /// The time to run, which is after those in `missed`.
    pub run: Option<Timestamp>,
    pub next: Next,
}

/// A long clock step that no later step has undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockStep {
    /// The state time before the step.
    pub from: Timestamp,
    /// The sum of all steps before this one.
    pub offset_ms: i64,
}

impl Cursor {
    pub(super) const fn new(now: Timestamp) -> Self {
        Self { since: now, at: now, next: Next::Unknown, covered: None }
    }

    /// Returns `covered` unless the cursor has passed it.
    fn covered_ahead(&self) -> Option<(Timestamp, Timestamp)> {
        self.covered.filter(|(_, until)| *until > self.at)
    }

    /// Returns when the leader must look at the schedule again.
    #[must_use]
    pub const fn due(&self) -> Option<Timestamp> {
        match self.next {
            Next::Unknown => Some(Timestamp(0)),
            Next::At(at) => Some(at),
            Next::Never => None,
        }
    }

    /// Returns the time until which no run starts, if the clock was set back and repeats times that have records.
    #[must_use]
    pub fn held_until(&self, now: Timestamp) -> Option<Timestamp> {
        let covered = self.covered.filter(|(since, _)| *since <= now).map(|(_, until)| until);
        covered.max(Some(self.at)).filter(|until| *until > now)
    }
}

impl Runs {
    /// Returns whether the clock was set back, and has yet to pass scheduled times that already have records.
    #[must_use]
    pub fn repeats_times(&self, now: Timestamp) -> bool {
        self.cursor.and_then(|cursor| cursor.covered_ahead()).is_some_and(|(_, until)| until > now)
    }

    /// Returns the open and the ended runs, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Run>> {
        self.open.values().map(|open| &open.run).chain(&self.ended)
    }

    #[must_use]
    pub fn get(&self, id: u64) -> Option<&Arc<Run>> {
        self.open.get(&id).map(|open| &open.run).or_else(|| self.ended.iter().rfind(|run| run.id == id))
    }

    /// Returns the queued, pending and running runs, oldest first.
    pub fn in_progress(&self) -> impl Iterator<Item = &OpenRun> {
        self.open.values().filter(|open| open.run.status.is_in_progress())
    }

    /// Returns the pending and running runs, oldest first, with their slots.
    pub fn admitted(&self) -> impl Iterator<Item = (u32, &OpenRun)> {
        self.in_progress().filter_map(|open| Some((open.slot?, open)))
    }

    /// Returns the admitted runs whose node is lost and has not been given up.
    pub fn unreachable(&self) -> impl Iterator<Item = &OpenRun> {
        self.open.values().filter(|open| open.is_unreachable)
    }
}

impl JobRecord {
    /// Returns the open run whose latest allocation is `alloc`.
    #[must_use]
    pub fn run_of(&self, alloc: &Alloc) -> Option<&OpenRun> {
        self.runs.open.get(&alloc.run?).filter(|open| open.run.alloc == Some(alloc.id))
    }

    /// Returns the number of allocations that are neither terminal nor lost, without replacements.
    pub(crate) fn occupant_count(&self) -> usize {
        self.filled.values().map(imbl::OrdMap::len).sum()
    }

    /// Returns the slot whose volume binding applies to slot `index`. All runs of a job use the same data.
    pub(super) fn data_slot(&self, index: u32) -> u32 {
        if self.current().job.has_runs() { 0 } else { index }
    }
}

impl State {
    /// Returns when an unreachable run becomes `lost`, unless its node returns: when its fence has expired, or else
    /// after `lost_run_timeout`. Returns `None` for other runs.
    #[must_use]
    pub fn run_given_up_at(&self, open: &OpenRun) -> Option<Timestamp> {
        let alloc = self.allocs.get(open.run.alloc.filter(|_| open.is_unreachable)?)?;

        // A replaced node does not return. Its run would delay the first backup after a recovery.
        let is_replaced = self.nodes.get(&alloc.node).is_some_and(|node| node.is_replaced());
        let timeout = if is_replaced { Duration::ZERO } else { self.settings.lost_run_timeout };
        Some(alloc.lost_at?.plus(alloc.fence.map_or(timeout, fence_wait)))
    }

    /// Returns the node to which the data of a job with runs is bound, and the nodes of the runs that use local data.
    /// All of them are the same node.
    pub fn run_data_nodes<'s>(&'s self, record: &'s JobRecord) -> impl Iterator<Item = NodeId> + 's {
        let bound = record.current().job.groups.keys().filter_map(|group| record.bound_node(group, 0));
        let live = self.live_allocs(record);
        bound.chain(live.filter(|alloc| !alloc.lost && record.is_tied_to_data(alloc)).map(|alloc| alloc.node))
    }
}
