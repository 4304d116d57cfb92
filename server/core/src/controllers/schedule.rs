//! Finds the scheduled times that have passed, and decides which of them run.

use std::time::Duration;

use jobspec::schedule::Timetable;
use proto::model::IfMissed;
use proto::time::Timestamp;

use super::{Controller, Step};
use crate::state::{Cursor, JobRecord, Kind, Next, RUNS_KEPT, ScheduleStep, State};

/// With `if_missed: skip`, a run may still start this late, so that a leader election does not cost a run.
const GRACE: Duration = Duration::from_secs(10);
/// Limits the size of a command. A job counts 1, and 1 more for every 10 missed times.
const BATCH: usize = 200;

/// Advances the schedules of periodic jobs. The cost does not depend on the number of jobs that are not due.
pub struct ScheduleController;

impl Controller for ScheduleController {
    fn decide(&self, state: &State, now: Timestamp) -> Step {
        let due = state.job_indexes.due_schedules.iter().take_while(|(due, _)| *due <= now);
        let mut size = 0;
        let steps = due.filter_map(|(_, key)| advance(state.jobs.get(key)?, now)).take_while(|step| {
            size += 1 + step.missed.len() / 10;
            size <= BATCH
        });
        let steps: Vec<ScheduleStep> = steps.collect();
        let proposals = if steps.is_empty() { Vec::new() } else { vec![Kind::AdvanceSchedules(steps)] };
        Step { proposals, wake_at: state.job_indexes.due_schedules.get_min().map(|(due, _)| *due) }
    }

    fn is_punctual(&self) -> bool {
        true
    }
}

fn advance(record: &JobRecord, now: Timestamp) -> Option<ScheduleStep> {
    let (from, current) = (record.runs.cursor?, record.current());
    let schedule = current.job.schedule.as_ref()?;
    // The schedule was validated, so it fails only if an upgrade has removed its time zone.
    let timetable = Timetable::new(&schedule.times).ok();
    let next_after = |time: Timestamp| {
        let next = timetable.as_ref()?.next_after(time)?;
        match from.covered {
            Some((since, until)) if since < next && next <= until => timetable.as_ref()?.next_after(until),
            _ => Some(next),
        }
    };
    let mut missed = passed_times(&from, now, &next_after);
    let next = next_after(missed.last().copied().unwrap_or(from.at));
    let run = missed.pop_if(|at| {
        let grace = next.map_or(GRACE, |next| GRACE.min(next.since(*at) / 2));
        schedule.if_missed == IfMissed::RunOnce || now.since(*at) <= grace
    });
    let (key, next) = (record.key.as_ref().clone(), next.map_or(Next::Never, Next::At));
    Some(ScheduleStep { key, version: current.version, from, missed, run, next })
}

/// Returns the last [`RUNS_KEPT`] scheduled times after the cursor and up to `now`. Earlier ones would be dropped
/// at once. The search widens from `now`, so a clock that has jumped by years costs no more than a short outage.
fn passed_times(
    cursor: &Cursor,
    now: Timestamp,
    next_after: &impl Fn(Timestamp) -> Option<Timestamp>,
) -> Vec<Timestamp> {
    let mut window_ms: i64 = 128_000;
    loop {
        let start = cursor.at.max(now.shifted(-window_ms));
        let times = std::iter::successors(next_after(start), |time| next_after(*time));
        let mut times: Vec<Timestamp> = times.take_while(|time| *time <= now).collect();
        if start == cursor.at || times.len() >= RUNS_KEPT {
            return times.split_off(times.len().saturating_sub(RUNS_KEPT));
        }
        window_ms = window_ms.saturating_mul(4);
    }
}
