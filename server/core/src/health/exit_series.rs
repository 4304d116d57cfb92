//! Reconstructs a slot's current series of task exits from the job's events.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::model::{Event, EventKind};
use proto::time::Timestamp;

use crate::state::JobRecord;
use crate::state::MIN_HEALTHY_TIME;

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
        Self { since: at, exits: Vec::new(), longest: None, stable_after }
    }

    fn record_exit(&mut self, at: Timestamp, run_time: Option<Duration>) {
        self.exits.push(at);
        self.longest = self.longest.max(run_time.filter(|run_time| *run_time < self.stable_after));
    }

    /// Returns whether a run of this length counts as a recovery, so that its exit starts a new series.
    fn is_ended_by(&self, run_time: Duration) -> bool {
        run_time >= self.recovery_time().unwrap_or(self.stable_after)
    }
}

/// Returns the current exit series of a slot, or of one task in it. Returns `None` if the retained events
/// contain no such exit.
pub fn exit_series(record: &JobRecord, group: &str, index: u32, task: Option<&str>) -> Option<ExitSeries> {
    let stable_after =
        record.current().job.groups.get(group).map_or(Duration::MAX, |group| group.restart.max_delay);
    let of_slot =
        |event: &Event| event.subject.group.as_deref() == Some(group) && event.subject.index == Some(index);
    let mut started: BTreeMap<&str, Timestamp> = BTreeMap::new();
    let mut current: Option<ExitSeries> = None;
    for event in record.events.iter() {
        let name = event.subject.task.as_deref().unwrap_or_default();
        let of_task = of_slot(event) && task.is_none_or(|task| task == name);
        match event.kind {
            // The exits of a version that was rolled back say nothing about its successor.
            EventKind::JobUpdated if event.reason == "rolled_back" => current = None,
            EventKind::JobSubmitted => {
                started.clear();
                current = None;
            }
            EventKind::TaskStarted if of_task => {
                started.insert(name, event.time);
            }
            EventKind::TaskExited if of_task => {
                let run_time = started.remove(name).map(|started| event.time.since(started));
                if event.reason == "stopped" {
                    continue;
                }
                let before = current
                    .take()
                    .filter(|before| !run_time.is_some_and(|run_time| before.is_ended_by(run_time)));
                let series =
                    current.insert(before.unwrap_or_else(|| ExitSeries::begin(event.time, stable_after)));
                series.record_exit(event.time, run_time);
            }
            EventKind::AllocFailed if of_slot(event) => {
                current.get_or_insert_with(|| ExitSeries::begin(event.time, stable_after));
            }
            _ => {}
        }
    }
    current
}
