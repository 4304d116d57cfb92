//! Reconstructs an allocation's current series of task exits from the job's events.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::ids::AllocId;
use proto::model::{AllocState, EventKind, Reason};
use proto::time::Timestamp;

use crate::state::{JobRecord, MIN_HEALTHY_TIME, State};

/// After a single exit, a run of this length is a recovery, so that the next exit is a separate incident.
const SEPARATING_RUN: Duration = Duration::from_secs(10);

/// Consecutive task exits without a stable run between them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExitSeries {
    /// The time of the first exit after the last stable run.
    pub since: Timestamp,
    /// The exit times, oldest first.
    pub exits: Vec<Timestamp>,
    /// The longest run that was too short to count as stable. `None` if the only exit followed a stable run.
    longest: Option<Duration>,
    /// A run of this length always counts as stable, because it resets the restart policy.
    stable_after: Duration,
    /// When the attempt that followed the last exit started, if it has.
    pub restarted_at: Option<Timestamp>,
}

impl ExitSeries {
    /// Returns how long the next attempt must run to count as recovered: longer than any run in the series,
    /// but at most `stable_after`. Returns `None` after a single exit that followed a stable run.
    pub fn recovery_time(&self) -> Option<Duration> {
        self.longest.map(|longest| self.stable_after.min(longest.saturating_add(MIN_HEALTHY_TIME)))
    }

    /// Describes the number of exits if there were several, such as `3 exits in the last minute`.
    pub fn describe_count(&self, now: Timestamp) -> Option<String> {
        let recent = self.exits.iter().filter(|at| now.since(**at) < Duration::from_secs(60)).count();
        match (recent, self.exits.len()) {
            (_, 0 | 1) => None,
            (0 | 1, all) => Some(format!("{all} exits in a row")),
            (recent, _) => Some(format!("{recent} exits in the last minute")),
        }
    }

    fn begin(at: Timestamp, stable_after: Duration) -> Self {
        Self { since: at, exits: Vec::new(), longest: None, stable_after, restarted_at: None }
    }

    fn record_exit(&mut self, at: Timestamp, run_time: Option<Duration>) {
        self.exits.push(at);
        self.longest = self.longest.max(run_time.filter(|run_time| *run_time < self.stable_after));
    }

    /// Returns whether a run of this length counts as a recovery, so that its exit starts a new series.
    fn is_ended_by(&self, run_time: Duration) -> bool {
        run_time >= self.recovery_time().unwrap_or(self.stable_after.min(SEPARATING_RUN))
    }
}

/// Returns an allocation and the failed allocations that it was rescheduled from. Lost, stopped and outdated
/// allocations of the same slot are not among them, so their exits never count into a later incident.
fn with_failed_predecessors(state: &State, id: AllocId) -> Vec<AllocId> {
    let predecessor = |id: &AllocId| {
        let previous = state.allocs.get(*id).filter(|alloc| alloc.replacements > 0)?.previous?;
        let has_failed =
            state.allocs.get(previous).is_none_or(|it| it.state == AllocState::Failed && !it.lost);
        has_failed.then_some(previous)
    };
    std::iter::successors(Some(id), predecessor).collect()
}

/// Returns the current exit series of an allocation of `group`, or of one task in it. Returns `None` if the
/// retained events contain no such exit.
pub fn exit_series(
    state: &State,
    record: &JobRecord,
    (group, alloc): (&str, AllocId),
    task: Option<&str>,
) -> Option<ExitSeries> {
    let stable_after =
        record.current().job.groups.get(group).map_or(Duration::MAX, |group| group.restart.max_delay);
    let allocs = with_failed_predecessors(state, alloc);
    let mut started: BTreeMap<(AllocId, &str), Timestamp> = BTreeMap::new();
    let mut current: Option<ExitSeries> = None;
    // A node that returns reports exits of an unknown age. Such an exit is a series by itself.
    let (mut found_at, mut is_late) = (None, false);
    for event in record.events.iter() {
        let Some(id) = event.subject.alloc.filter(|id| allocs.contains(id)) else { continue };
        let name = event.subject.task.as_deref().unwrap_or_default();
        let of_task = task.is_none_or(|task| task == name);
        match event.kind {
            EventKind::AllocFound => {
                started.clear();
                (current, found_at) = (None, Some(event.revision));
            }
            EventKind::TaskStarted if of_task => {
                started.insert((id, name), event.time);
            }
            EventKind::TaskExited if of_task => {
                let run_time = started.remove(&(id, name)).map(|started| event.time.since(started));
                if event.reason == Reason::Stopped {
                    continue;
                }
                let before = current.take().filter(|before| {
                    !is_late && !run_time.is_some_and(|run_time| before.is_ended_by(run_time))
                });
                let series =
                    current.insert(before.unwrap_or_else(|| ExitSeries::begin(event.time, stable_after)));
                series.record_exit(event.time, run_time);
                is_late = found_at == Some(event.revision);
            }
            EventKind::AllocFailed => {
                current.get_or_insert_with(|| ExitSeries::begin(event.time, stable_after));
            }
            _ => {}
        }
    }
    let restarted_at = task.and_then(|task| started.get(&(alloc, task)).copied());
    current.map(|series| ExitSeries { restarted_at, ..series })
}
