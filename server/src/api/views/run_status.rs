//! The parts of the job list, the job status and `why` that describe runs.

use std::collections::BTreeMap;

use jobspec::schedule::describe;
use proto::model::{Run, RunStatus};
use proto::view::{ExplanationLine, RunsSummary};
use server_core::health::{describe_run, next_run_at};
use server_core::state::{JobRecord, State};

const OPEN_RUNS_SHOWN: usize = 20;
const ENDED_RUNS_SHOWN: usize = 5;

pub(super) fn summary(record: &JobRecord) -> Option<RunsSummary> {
    let (job, runs) = (&record.current().job, &record.runs);
    let queued = runs.in_progress().filter(|open| open.run.status == RunStatus::Queued);
    job.has_runs().then(|| RunsSummary {
        schedule: job.schedule.as_deref().map(describe),
        next_at: next_run_at(record),
        last_status: runs.last_result.as_ref().map(|run| run.status),
        last_ended_at: runs.last_result.as_ref().and_then(|run| run.ended_at),
        last_success_at: runs.last_success_at,
        queued: u32::try_from(queued.count()).unwrap_or(u32::MAX),
    })
}

/// Returns the runs for the job status. Skipped runs cannot displace the last result.
pub(super) fn recent(record: &JobRecord) -> Vec<Run> {
    let runs = &record.runs;
    let open = runs.open.values().map(|open| &open.run).take(OPEN_RUNS_SHOWN);
    let all = runs.last_result.iter().chain(runs.ended.iter().rev().take(ENDED_RUNS_SHOWN)).chain(open);
    let by_id: BTreeMap<u64, &Run> = all.map(|run| (run.id, &**run)).collect();
    by_id.into_values().rev().cloned().collect()
}

/// Explains the schedule, the last result and the runs in progress.
pub(super) fn present(record: &JobRecord) -> Vec<ExplanationLine> {
    let schedule = record.current().job.schedule.as_deref();
    let schedule = schedule.map(|it| ExplanationLine::new(None, format!("the job runs {}", describe(it))));
    let open = record.runs.in_progress().map(|open| &open.run).take(OPEN_RUNS_SHOWN);
    let runs = record.runs.last_result.iter().chain(open).map(|run| ExplanationLine {
        at: run.ended_at.or(run.started_at).or(Some(run.created_at)),
        text: describe_run(run),
        tail: run.tail.clone(),
    });
    schedule.into_iter().chain(runs).collect()
}

/// Explains when the job runs next.
pub(super) fn next(state: &State, record: &JobRecord) -> Vec<ExplanationLine> {
    let key = &record.key;
    let retries = record.runs.in_progress().filter_map(|open| {
        Some(ExplanationLine::new(Some(open.retry_at?), format!("run {} is retried", open.run.id)))
    });
    let losses = record.runs.unreachable().map(|open| {
        let text = format!("run {} is given up as lost, unless its node returns", open.run.id);
        ExplanationLine::new(state.run_given_up_at(open), text)
    });
    let text = match record.current().job.schedule {
        Some(_) => format!("the next scheduled run; `minijob trigger {key}` starts a run now"),
        None => format!("the job runs on request: `minijob trigger {key}`"),
    };
    retries.chain(losses).chain([ExplanationLine::new(next_run_at(record), text)]).collect()
}
