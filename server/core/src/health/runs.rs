//! The health of a periodic or parameterized job. A run in progress does not change it, unless its tasks keep failing.

use std::collections::BTreeMap;
use std::time::Duration;

use jobspec::schedule::Timetable;
use proto::model::{AlertKind, AllocState, Run, RunStatus};
use proto::time::Timestamp;
use proto::units::show_duration;
use proto::view::Health;

use super::{GroupCounts, JobProblem, failures, waits};
use crate::format::one_line;
use crate::state::{Alloc, JobRecord, Next, RunProblem, State};

/// A schedule that a clock step holds for longer than this is reported.
const LONG_HOLD: Duration = Duration::from_secs(60);
/// The time that a run without `max_run` may take to start its main tasks before that is reported.
const START_LIMIT: Duration = Duration::from_hours(1);
/// Leaves time for an image pull, even if `max_run` is short.
const MIN_START_LIMIT: Duration = Duration::from_secs(300);

/// Returns the problems of a job with runs. Missed and skipped runs raise alerts, but do not affect its health.
pub(super) fn causes(
    state: &State,
    record: &JobRecord,
    counts_by_group: &BTreeMap<&str, GroupCounts>,
    now: Timestamp,
) -> Vec<JobProblem> {
    let failed = record.runs.problems.lasting().filter(|it| it.kind == AlertKind::RunFailed).map(|it| {
        JobProblem { kind: it.kind, ..JobProblem::new(Health::Failing, Some(it.since), describe_problem(it)) }
    });
    // The result of a run reports a failed attempt, but a run that is restarted without a limit has no result.
    let is_lasting =
        |cause: &JobProblem| matches!(cause.kind, AlertKind::CrashLoop | AlertKind::CheckFailing);
    let lasting = failures(state, record, now).into_iter().filter(is_lasting);
    let overdue = starting_runs(state, record).filter_map(|alloc| start_overdue(state, record, alloc, now));
    let waiting = waits(state, record, counts_by_group);
    failed.chain(lasting).chain(waiting).chain(held(record, now)).chain(overdue).collect()
}

/// Returns the allocations of runs whose main tasks have not all started.
pub(crate) fn starting_runs<'s>(state: &'s State, record: &'s JobRecord) -> impl Iterator<Item = &'s Alloc> {
    let allocs = record.runs.admitted().filter_map(|(_, open)| state.allocs.get(open.run.alloc?));
    allocs.filter(|alloc| alloc.is_active() && alloc.state < AllocState::Running)
}

/// `max_run` counts only from the start of a main task, so it does not end a download or a prestart task that hangs.
fn start_overdue(state: &State, record: &JobRecord, alloc: &Alloc, now: Timestamp) -> Option<JobProblem> {
    let limit = record.spec_of(alloc)?.max_run.unwrap_or(START_LIMIT).max(MIN_START_LIMIT);
    let (run, node) =
        (alloc.run.filter(|_| now.since(alloc.awaited_since) >= limit)?, state.node_name(alloc.node));
    let text = format!("run {run} on {node} has not started its main task within {}", show_duration(limit));
    let cause = JobProblem::new(Health::Waiting, Some(alloc.awaited_since.plus(limit)), text);
    Some(JobProblem { kind: AlertKind::StartOverdue, id: format!("run {run}"), ..cause })
}

fn held(record: &JobRecord, now: Timestamp) -> Option<JobProblem> {
    let until = record.runs.cursor?.held_until(now).filter(|until| until.since(now) > LONG_HOLD)?;
    let text =
        format!("no run starts before {until}, because the clock went back and would repeat scheduled times");
    let key = &record.key;
    let next = format!("; if the clock is correct now, run `minijob stop {key}` and `minijob start {key}`");
    Some(JobProblem { kind: AlertKind::ScheduleHeld, next, ..JobProblem::new(Health::Waiting, None, text) })
}

/// Describes the missed and skipped runs since the last success.
pub(super) fn omitted_runs(record: &JobRecord) -> String {
    record.runs.problems.lasting().map(describe_problem).collect::<Vec<_>>().join("; ")
}

pub(crate) fn describe_problem(problem: &RunProblem) -> String {
    let text = describe_run(&problem.run);
    if problem.count == 1 { text } else { format!("{text} ({} times without a success)", problem.count) }
}

/// Describes a run in one line, such as `run 17 failed on n1: exit code 1`.
#[must_use]
pub fn describe_run(run: &Run) -> String {
    let verb = match run.status {
        RunStatus::Succeeded | RunStatus::Failed => "",
        status if status.is_in_progress() => "is ",
        _ => "was ",
    };
    let node = run.node_name.as_ref().map_or(String::new(), |node| format!(" on {node}"));
    let colon = if run.message.is_empty() { "" } else { ": " };
    one_line(&format!("run {} {verb}{}{node}{colon}{}", run.id, run.status.as_str(), run.message))
}

/// Returns the next scheduled time, or `None` if the job is stopped or has no schedule.
#[must_use]
pub fn next_run_at(record: &JobRecord) -> Option<Timestamp> {
    let cursor = record.runs.cursor?;
    match cursor.next {
        Next::At(at) => Some(at),
        Next::Never => None,
        Next::Unknown => {
            Timetable::new(&record.current().job.schedule.as_ref()?.times).ok()?.next_after(cursor.at)
        }
    }
}
