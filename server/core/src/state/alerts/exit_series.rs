//! The current series of task exits of each allocation, from which a job's health recognizes a crash loop.

use std::sync::Arc;
use std::time::Duration;

use proto::encoding::{millis, optional_millis};
use proto::ids::{AllocId, Revision};
use proto::model::{AllocState, Reason, TaskPhase};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::state::{Alloc, JobRecord, MIN_HEALTHY_TIME, State};

/// A task that exits again within this time has a recurring fault, such as a memory leak, however well it runs in between.
const RECURRENCE: Duration = Duration::from_secs(300);
/// After a single exit, a run of this length is a recovery.
const SEPARATING_RUN: Duration = Duration::from_secs(10);
/// The period for which messages count the exits.
const RECENT: Duration = Duration::from_secs(60);
/// The maximum number of exit times that a series keeps.
const MAX_RECENT: usize = 100;

/// Consecutive task exits without a stable run between them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitSeries {
    /// The time of the first exit after the last stable run.
    pub since: Timestamp,
    pub exits: usize,
    /// The time of the last exit and of those in the minute before it, oldest first.
    recent: Vec<Timestamp>,
    /// The longest run that was too short to count as stable. `None` if the only exit followed a stable run.
    #[serde(with = "optional_millis")]
    longest: Option<Duration>,
    /// A run of this length always counts as stable, because it resets the restart policy.
    #[serde(with = "millis")]
    stable_after: Duration,
    /// The last run between two exits, if it was long enough to look like a recovery.
    #[serde(default, with = "optional_millis")]
    period: Option<Duration>,
    /// A node that returns reports exits of an unknown age. Such an exit is a series by itself.
    is_late: bool,
}

/// The exits of an allocation, and of the failed allocations that it was rescheduled from. Lost, stopped and
/// outdated allocations of the same slot are not among them, so their exits never count into a later incident.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitHistory {
    tasks: Vec<TaskHistory>,
    /// The series of the exits of all tasks together.
    all: Option<ExitSeries>,
    /// The revision at which the allocation was found after the loss of its node.
    found: Option<Revision>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct TaskHistory {
    name: String,
    /// When the running attempt started, if that is known.
    started_at: Option<Timestamp>,
    series: Option<ExitSeries>,
}

/// One unrequested exit of a task.
#[derive(Clone, Copy)]
struct Exit {
    at: Timestamp,
    /// `None` if the start of the attempt was never reported.
    run_time: Option<Duration>,
    stable_after: Duration,
    is_late: bool,
}

impl ExitSeries {
    #[must_use]
    pub fn last_exit_at(&self) -> Option<Timestamp> {
        self.recent.last().copied()
    }

    /// Returns how long the next attempt must run to count as recovered: longer than any run in the series,
    /// but at most `stable_after`, and clearly longer than the period of a recurring fault.
    /// Returns `None` after a single exit that followed a stable run.
    #[must_use]
    pub fn recovery_time(&self) -> Option<Duration> {
        let after_loop =
            self.longest.map(|longest| self.stable_after.min(longest.saturating_add(MIN_HEALTHY_TIME)));
        after_loop.max(self.period.map(|period| period.saturating_add(period / 2)))
    }

    /// Describes the number of exits if there were several, such as `3 exits in the last minute`.
    #[must_use]
    pub fn describe_count(&self, noun: &str, now: Timestamp) -> Option<String> {
        let recent = self.recent.iter().filter(|at| now.since(**at) < RECENT).count();
        match (recent, self.exits) {
            (_, 0 | 1) => None,
            (0 | 1, all) => Some(format!("{all} {noun} in a row")),
            (recent, _) => Some(format!("{recent} {noun} in the last minute")),
        }
    }

    /// Adds an exit to `current`, or begins a new series if the run before it was a recovery.
    fn add(current: &mut Option<Self>, exit: Exit) {
        let has_exited = current.as_ref().is_some_and(|series| series.exits > 0 && !series.is_late);
        let period = exit.run_time.filter(|time| has_exited && (SEPARATING_RUN..RECURRENCE).contains(time));
        current.take_if(|series| {
            let recovery = series.recovery_time().unwrap_or(exit.stable_after.min(SEPARATING_RUN));
            series.is_late || exit.run_time.is_some_and(|run_time| run_time >= recovery)
        });
        let series = current.get_or_insert(Self { since: exit.at, ..Self::default() });
        series.exits = series.exits.saturating_add(1);
        series.recent.retain(|at| exit.at.since(*at) < RECENT);
        if series.recent.len() >= MAX_RECENT {
            series.recent.remove(0);
        }
        series.recent.push(exit.at);
        series.longest = series.longest.max(exit.run_time.filter(|run_time| *run_time < exit.stable_after));
        series.period = period.or(series.period);
        series.stable_after = exit.stable_after;
        series.is_late = exit.is_late;
    }
}

impl ExitHistory {
    /// Begins the history of an allocation in which no task has exited yet.
    fn new(alloc: &Alloc) -> Self {
        let running = alloc.tasks.iter().filter(|task| task.phase == TaskPhase::Running);
        let tasks = running.map(|task| TaskHistory {
            name: task.name.clone(),
            started_at: alloc.running_since.or(task.started_at),
            series: None,
        });
        Self { tasks: tasks.collect(), ..Self::default() }
    }

    fn task_mut(&mut self, name: &str) -> &mut TaskHistory {
        let index = self.tasks.iter().position(|task| task.name == name).unwrap_or_else(|| {
            self.tasks.push(TaskHistory { name: name.to_owned(), ..TaskHistory::default() });
            self.tasks.len() - 1
        });
        &mut self.tasks[index]
    }

    pub(in crate::state) fn for_each_time(&mut self, visit: &mut impl FnMut(&mut Timestamp)) {
        self.tasks.iter_mut().filter_map(|task| task.started_at.as_mut()).for_each(&mut *visit);
        for series in self.tasks.iter_mut().filter_map(|task| task.series.as_mut()).chain(&mut self.all) {
            visit(&mut series.since);
            series.recent.iter_mut().for_each(&mut *visit);
        }
    }
}

impl JobRecord {
    fn task_history(&self, alloc: AllocId, name: &str) -> Option<&TaskHistory> {
        self.exits.get(&alloc)?.tasks.iter().find(|task| task.name == name)
    }

    /// Returns the current exit series of an allocation, or of one task in it.
    #[must_use]
    pub fn exit_series(&self, alloc: AllocId, task: Option<&str>) -> Option<&ExitSeries> {
        match task {
            Some(name) => self.task_history(alloc, name)?.series.as_ref(),
            None => self.exits.get(&alloc)?.all.as_ref(),
        }
    }

    /// Returns when the attempt that followed the last exit of a task started, if it has.
    #[must_use]
    pub fn restarted_at(&self, alloc: AllocId, task: &str) -> Option<Timestamp> {
        self.task_history(alloc, task)?.started_at
    }

    fn exits_mut(&mut self, alloc: &Alloc) -> &mut ExitHistory {
        Arc::make_mut(self.exits.entry(alloc.id).or_insert_with(|| Arc::new(ExitHistory::new(alloc))))
    }
}

impl State {
    /// Adds the exit of a task to its series. `before` is the allocation before the report of the exit.
    pub(in crate::state) fn track_exit(&mut self, before: &Alloc, task: &str, reason: Reason) {
        let Some(record) = self.jobs.get_mut(&before.job) else { return };
        let group = record.spec(&before.group);
        let stable_after = group.map_or(Duration::from_millis(u64::MAX), |group| group.restart.max_delay);
        let history = record.exits_mut(before);
        let run_time = history.task_mut(task).started_at.take().map(|at| self.now.since(at));
        if !matches!(reason, Reason::Stopped | Reason::NodeRebooted | Reason::DockerRestarted) {
            let exit =
                Exit { at: self.now, run_time, stable_after, is_late: history.found == Some(self.revision) };
            ExitSeries::add(&mut history.task_mut(task).series, exit);
            ExitSeries::add(&mut history.all, exit);
        }
    }

    pub(in crate::state) fn track_start(&mut self, alloc: &Alloc, task: &str) {
        // Most allocations never have an exit, and then need no history.
        if let Some(history) = self.jobs.get_mut(&alloc.job).and_then(|job| job.exits.get_mut(&alloc.id)) {
            Arc::make_mut(history).task_mut(task).started_at = Some(self.now);
        }
    }

    /// Begins a series for each task of a failed allocation that has none. Forgets the history of an allocation
    /// that has ended otherwise.
    pub(in crate::state) fn track_end(&mut self, alloc: &Alloc) {
        let Some(record) = self.jobs.get_mut(&alloc.job) else { return };
        if alloc.state != AllocState::Failed {
            record.exits.remove(&alloc.id);
            return;
        }
        let history = record.exits_mut(alloc);
        let empty = ExitSeries { since: self.now, ..ExitSeries::default() };
        for task in alloc.tasks.iter() {
            history.task_mut(&task.name).series.get_or_insert_with(|| empty.clone());
        }
        history.tasks.iter_mut().for_each(|task| task.started_at = None);
        history.all.get_or_insert(empty);
    }

    /// Forgets the exits and starts from before the loss of an allocation's node.
    pub(in crate::state) fn track_return(&mut self, alloc: &Alloc) {
        if let Some(record) = self.jobs.get_mut(&alloc.job) {
            let history = ExitHistory { found: Some(self.revision), ..ExitHistory::default() };
            record.exits.insert(alloc.id, Arc::new(history));
        }
    }

    /// Lets a rescheduled allocation continue the series of its failed predecessor.
    pub(in crate::state) fn inherit_exits(&mut self, alloc: &Alloc) {
        let previous = alloc.previous.filter(|_| alloc.replacements > 0).and_then(|id| self.allocs.get(id));
        if let Some(previous) = previous.filter(|it| it.state == AllocState::Failed && !it.lost)
            && let Some(record) = self.jobs.get_mut(&alloc.job)
            && let Some(history) = record.exits.get(&previous.id).cloned()
        {
            record.exits.insert(alloc.id, history);
        }
    }
}
