//! Moves the cursors of periodic jobs, so that each scheduled time gets exactly one record.

use std::sync::Arc;
use std::time::Duration;

use proto::ids::JobKey;
use proto::model::{Job, Reason, Run, RunStatus};
use proto::time::Timestamp;

use crate::state::{Changes, ClockStep, Cursor, JobRecord, Next, Outcome, Runs, ScheduleStep, State};

/// A shorter clock step is never treated as a clock error or as its correction. Leaders may differ by that much.
const CLOCK_ERROR_MS: u64 = 10_000;
/// A run that a wrong clock has started less early than this counts for its scheduled time, and is not repeated.
const SLIGHTLY_EARLY: Duration = Duration::from_secs(600);
/// The number of clock steps that are remembered, to recognize their corrections.
const CLOCK_STEPS_KEPT: usize = 8;
/// A step is no longer undone after this many times its own size. The downtime of all servers is a forward step too,
/// and an unrelated backward step of the same size must not repeat runs months later.
const CORRECTED_WITHIN: u32 = 25;

impl State {
    pub(in crate::state) fn advance_schedules(
        &mut self,
        steps: Vec<ScheduleStep>,
        changes: &mut Changes,
    ) -> Outcome {
        for ScheduleStep { key, version, from, missed, run, next } in steps {
            let at = run.or_else(|| missed.last().copied());
            let record = self.jobs.get(&key).filter(|record| record.current().version == version);
            // The clock may have been stepped back since the leader decided.
            if record.is_none_or(|record| record.runs.cursor != Some(from)) || at > Some(self.now) {
                continue;
            }
            let at = at.unwrap_or(from.at);
            self.set_cursor(&key, Some(Cursor { at, next, ..from }));
            self.record_missed(&key, &missed, changes);
            run.into_iter().for_each(|at| self.start_scheduled_run(&key, at, changes));
            changes.jobs.insert(key);
        }
        Outcome::Done
    }

    /// Records missed times, with one event for all of them.
    fn record_missed(&mut self, key: &JobKey, times: &[Timestamp], changes: &mut Changes) {
        let (now, mut last) = (self.now, None);
        let cause = match self.epochs.restored.filter(|restored| times.last() <= Some(&restored.at)) {
            Some(_) => "the restored state has no record of that time, so it may have run",
            None => "the cluster had no leader at that time, or its clock jumped forward",
        };
        for at in times {
            let id = self.add_run(key, Run { scheduled_at: Some(*at), ..Run::default() });
            let result = (RunStatus::Missed, Reason::Missed, cause.to_owned());
            last = self.jobs.get_mut(key).and_then(|record| record.runs.close(id, result, now));
        }
        let Some(mut last) = last.map(Arc::unwrap_or_clone) else { return };
        if times.len() > 1 {
            last.message = format!("{cause}; {} earlier times were missed too", times.len() - 1);
        }
        self.record_run_event(key, &last, changes);
    }

    /// Starts, ends or keeps a job's cursor after a submit, start or stop. `previous` is the job before that change.
    pub(in crate::state) fn sync_cursor(&mut self, key: &JobKey, previous: Option<&Job>) {
        let Some(record) = self.jobs.get(key) else { return };
        let times = |job: &Job| job.schedule.as_ref().map(|schedule| schedule.times.clone());
        let current = times(&record.current().job).filter(|_| !record.stopped);
        let cursor = match record.runs.cursor {
            _ if current.is_none() => None,
            None => Some(Cursor::new(self.now)),
            Some(cursor) if current == previous.and_then(times) => Some(cursor),
            Some(cursor) => {
                // The new times apply from now on. A time that is due at this moment is not lost if they include it.
                let until = cursor.due().map_or(self.now, |due| due.shifted(-1).min(self.now));
                Some(Cursor { at: cursor.at.max(until), next: Next::Unknown, ..cursor })
            }
        };
        self.set_cursor(key, cursor);
    }

    fn set_cursor(&mut self, key: &JobKey, cursor: Option<Cursor>) {
        let Some(record) = self.jobs.get_mut(key) else { return };
        let old = std::mem::replace(&mut record.runs.cursor, cursor);
        if old.is_some() != cursor.is_some() && record.runs.has_times_after(self.now) {
            record.runs.last_id_before_cursor = record.runs.last_id;
        }
        if let Some(due) = old.and_then(|old| old.due()) {
            self.job_indexes.due_schedules.remove(&(due, key.clone()));
        }
        self.job_indexes.due_schedules.extend(cursor.and_then(|new| new.due()).map(|due| (due, key.clone())));
    }

    /// Adapts the cursors to a clock step to `to` that is about to be applied.
    ///
    /// Only a step that undoes an earlier one shows which of the two clocks was wrong.
    pub(in crate::state) fn step_schedules(&mut self, to: Timestamp) {
        let by_ms = to.offset_from(self.now);
        let offset_ms = self.clock.offset_ms.saturating_add(by_ms);
        let mut wrong_since = None;
        if by_ms.unsigned_abs() >= CLOCK_ERROR_MS {
            let is_undone = |step: &ClockStep| {
                step.offset_ms.abs_diff(offset_ms) <= by_ms.unsigned_abs() / 4
                    && self.now.since(step.from)
                        <= Duration::from_millis(by_ms.unsigned_abs()) * CORRECTED_WITHIN
            };
            if let Some(undone) = self.clock.steps.iter().rposition(is_undone) {
                wrong_since = self.clock.steps.drain(undone..).next().map(|step| step.from);
            } else {
                self.clock.steps.push(ClockStep { from: self.now, offset_ms: self.clock.offset_ms });
                self.clock.steps.drain(..self.clock.steps.len().saturating_sub(CLOCK_STEPS_KEPT));
            }
        }
        self.move_cursors(to, wrong_since);
    }

    /// Adapts the cursors to the time `to`. `wrong_since` is set if that corrects a clock that has been wrong since then.
    pub(in crate::state) fn move_cursors(&mut self, to: Timestamp, wrong_since: Option<Timestamp>) {
        let is_back = to < self.now;
        let jobs = self
            .jobs
            .iter()
            .filter(|(_, record)| record.runs.cursor.is_some() || record.runs.has_times_after(to));
        for key in jobs.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            let Some(JobRecord { runs, created_at, .. }) = self.jobs.get_mut(&key) else { continue };
            let Some(cursor) = runs.cursor else {
                runs.last_id_before_cursor = runs.last_id;
                continue;
            };

            // The job may have had runs before it was last stopped.
            let first = cursor.since.min(*created_at);
            let moved = match (wrong_since, cursor.covered_ahead()) {
                // The clock was ahead, so the times that it reached early are still to come.
                (Some(wrong_since), covered) if is_back && cursor.at > to => {
                    let since = cursor.since.min(to);
                    let covered = covered.filter(|_| since == cursor.since);
                    let is_slight = covered.is_none() && self.now.since(to) < SLIGHTLY_EARLY;
                    // The records from the first run that was slightly early on stay valid.
                    let kept = runs.first_handled_after(to).filter(|_| is_slight);

                    // The missed times of a long step may have displaced the records of a covered period.
                    let begun = cursor.covered.filter(|(start, _)| *start < to);
                    let right_until = begun.map_or(wrong_since, |(_, until)| until.max(wrong_since));
                    let at = runs.retract(right_until.clamp(since, to), to, kept);
                    let covered = kept.map(|first| (first.shifted(-1), cursor.at)).or(covered);
                    Cursor { since, at, covered, next: Next::Unknown }
                }
                // The clock was behind, and the schedule did not exist yet at the times that are now passed over.
                (Some(_), Some((since, at))) if !is_back && to >= since => {
                    Cursor { at, ..Cursor::new(since) }
                }
                // A job that was started again while the clock was behind has records from before that start.
                (Some(_), None) if !is_back => {
                    let recorded = runs.iter().filter_map(|run| run.scheduled_at).filter(|at| *at <= to);
                    Cursor { at: recorded.fold(cursor.at, Timestamp::max), next: Next::Unknown, ..cursor }
                }
                // The job has no records yet for the times before its creation.
                (_, covered) if is_back && to < first => {
                    let until = covered.map_or(cursor.at, |(_, until)| until);
                    Cursor { covered: Some((first, until)), ..Cursor::new(to) }
                }
                _ => continue,
            };
            self.set_cursor(&key, Some(moved));
        }
    }
}

impl Runs {
    /// Returns the records that were run or skipped.
    fn handled(&self) -> impl Iterator<Item = &Arc<Run>> {
        self.iter().filter(|run| run.status != RunStatus::Missed)
    }

    fn has_times_after(&self, now: Timestamp) -> bool {
        self.iter().any(|run| run.scheduled_at > Some(now))
    }

    /// Returns the first time after `now` that was run or skipped, and that no stop of the job has released.
    fn first_handled_after(&self, now: Timestamp) -> Option<Timestamp> {
        let current = self.handled().filter(|run| run.id > self.last_id_before_cursor);
        current.filter_map(|run| run.scheduled_at).filter(|at| *at > now).min()
    }

    /// Withdraws the records that only a wrong clock has produced, and returns the new position of the cursor. The
    /// clock was right until `right_until`, and is now corrected to `now`. Runs that exist keep their records, but
    /// no longer stand for a scheduled time. The records from the time `kept` on are not withdrawn.
    fn retract(&mut self, right_until: Timestamp, now: Timestamp, kept: Option<Timestamp>) -> Timestamp {
        let handled = self.handled().filter_map(|run| run.scheduled_at);
        let at = handled.filter(|at| *at <= now).fold(right_until, Timestamp::max);
        let is_early = |run: &Run| run.scheduled_at > Some(at) && (kept.is_none() || run.scheduled_at < kept);
        let is_void = |run: &mut Arc<Run>| {
            is_early(run) && matches!(run.status, RunStatus::Missed | RunStatus::Skipped)
        };
        for run in self.ended.extract_if(.., is_void) {
            self.totals.entry(run.status).and_modify(|total| *total = total.saturating_sub(1));
        }
        let open = self.open.values_mut().map(|open| &mut open.run);
        for run in open.chain(&mut self.ended).chain(&mut self.last_result).filter(|run| is_early(run)) {
            Arc::make_mut(run).scheduled_at = None;
        }
        at
    }
}
