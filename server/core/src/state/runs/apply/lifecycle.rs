//! Creates runs, applies the overlap policy, and gives each run a slot when its turn comes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jobspec::validate::PARAMETER_BYTES;
use proto::ids::JobKey;
use proto::model::{EventKind, Job, Overlap, Reason, Run, RunStatus, Severity, StopReason, Subject};
use proto::time::Timestamp;

use crate::state::apply::ApplyResult;
use crate::state::history::events::EventDraft;
use crate::state::{Changes, JobRecord, OpenRun, Outcome, RUNS_KEPT, Rejection, Runs, State};

/// The number of runs that may wait in the queue of a job without a schedule.
const MAX_QUEUED: usize = 100;
const IDEMPOTENCY_KEY_BYTES: usize = 256;
/// How long after a maintenance a run that it has delayed may still cause skipped runs without an alert.
const CATCH_UP_TIME: Duration = Duration::from_secs(300);

impl State {
    /// Creates a run for `trigger`, unless a kept run has the same idempotency key.
    pub(in crate::state) fn start_run(
        &mut self,
        key: &JobKey,
        parameters: BTreeMap<String, String>,
        idempotency_key: Option<String>,
        actor: String,
        changes: &mut Changes,
    ) -> ApplyResult {
        let record = self.require_job(key)?;
        if idempotency_key.is_some()
            && let Some(earlier) = record.runs.iter().find(|run| run.idempotency_key == idempotency_key)
        {
            let id = earlier.id;
            // The defaults may have changed since, so only the given values are compared.
            if parameters.iter().all(|(name, value)| earlier.parameters.get(name) == Some(value)) {
                return Ok(Outcome::Run { id, is_new: false });
            }
            let message =
                format!("run {id} of job `{key}` has the same idempotency key, but other parameters");
            return Err(Rejection::conflict(message).hint("use a new key for a new run"));
        }
        check_request(record, idempotency_key.as_deref())?;
        let parameters = with_defaults(&record.current().job, parameters)?;
        let run = Run { requested_by: Some(actor), parameters, idempotency_key, ..Run::default() };
        Ok(Outcome::Run { id: self.enqueue_run(key, run, changes), is_new: true })
    }

    /// Creates the run of a scheduled time, or records that the overlap policy skips it.
    pub(super) fn start_scheduled_run(&mut self, key: &JobKey, at: Timestamp, changes: &mut Changes) {
        let Some(record) = self.jobs.get(key) else { return };
        let run = Run { scheduled_at: Some(at), ..Run::default() };
        match overlap_obstacle(record) {
            Some(obstacle) => {
                let id = self.add_run(key, run);
                self.end_run(key, id, (RunStatus::Skipped, Reason::Overlap, obstacle), changes);
            }
            None => {
                // Validation ensures that all parameters of a periodic job have defaults.
                let parameters = with_defaults(&record.current().job, BTreeMap::new()).unwrap_or_default();
                self.enqueue_run(key, Run { parameters, ..run }, changes);
            }
        }
    }

    /// Stores `run` as a queued run with the next ID, and returns that ID.
    pub(super) fn add_run(&mut self, key: &JobKey, run: Run) -> u64 {
        let Some(record) = self.jobs.get_mut(key) else { return 0 };
        record.runs.last_id += 1;
        let id = record.runs.last_id;
        let run = Arc::new(Run { id, status: RunStatus::Queued, created_at: self.now, ..run });
        let open =
            OpenRun { run, slot: None, retries: 0, retry_at: None, replaced_by: None, is_unreachable: false };
        record.runs.open.insert(id, open);
        id
    }

    fn enqueue_run(&mut self, key: &JobKey, run: Run, changes: &mut Changes) -> u64 {
        let id = self.add_run(key, run);
        let Some(record) = self.jobs.get(key) else { return id };
        if record.current().job.schedule.as_ref().is_some_and(|schedule| schedule.overlap == Overlap::Replace)
        {
            // This includes the lost runs, which must stop if their node returns.
            let older: Vec<u64> = record.runs.open.keys().copied().filter(|it| *it != id).collect();
            older.into_iter().for_each(|old| self.replace_run(key, old, id, changes));
        }
        self.admit_runs(key, changes);
        id
    }

    /// Ends the run `old` for the run `new`. A run with an allocation keeps its slot until that has exited.
    fn replace_run(&mut self, key: &JobKey, old: u64, new: u64, changes: &mut Changes) {
        let Some(open) = self.open_run_mut(key, old) else { return };
        open.replaced_by = Some(new);
        match self.live_alloc_of_run(key, old) {
            Some(alloc) => self.mark_stopping(alloc, StopReason::Replaced, changes),
            None => self.end_run(key, old, replaced_by(new), changes),
        }
    }

    /// Cancels the runs of a stopped job that have no allocation, and gives up the unreachable ones. The others end when
    /// their allocation has exited. Forgets the job's problems, so that the next start begins without an alert.
    pub(in crate::state) fn cancel_waiting_runs(&mut self, key: &JobKey, changes: &mut Changes) {
        if let Some(record) = self.jobs.get_mut(key) {
            record.runs.problems = Default::default();
        }
        let runs = self.jobs.get(key).into_iter().flat_map(|record| record.runs.in_progress());
        let waiting = runs.map(|it| it.run.id).filter(|id| self.live_alloc_of_run(key, *id).is_none());
        for id in waiting.collect::<Vec<_>>() {
            self.end_run(key, id, job_was_stopped(), changes);
        }
        let unreachable = self.jobs.get(key).into_iter().flat_map(|record| record.runs.unreachable());
        for id in unreachable.map(|it| it.run.id).collect::<Vec<_>>() {
            self.give_up_run(key, id, changes);
        }
    }

    /// Fails the runs that were waiting when a restored backup was taken, because they may have run since.
    pub(in crate::state) fn fail_restored_runs(&mut self, changes: &mut Changes) {
        let open =
            self.jobs.iter().flat_map(|(key, job)| job.runs.in_progress().map(move |it| (key, it.run.id)));
        let waiting = open.filter(|(key, id)| self.live_alloc_of_run(key, *id).is_none());
        for (key, id) in waiting.map(|(key, id)| (key.clone(), id)).collect::<Vec<_>>() {
            let message =
                "it was waiting when the restored snapshot was taken, so it may have run since".to_owned();
            self.end_run(&key, id, (RunStatus::Failed, Reason::Restored, message), changes);
        }
    }

    /// Gives slots to the oldest queued runs, up to the job's limit.
    pub(in crate::state) fn admit_runs(&mut self, key: &JobKey, changes: &mut Changes) {
        let Some(record) = self.jobs.get_mut(key) else { return };
        let available =
            (record.current().job.run_limit() as usize).saturating_sub(record.runs.admitted().count());
        // The slot of a lost allocation stays unused, so that it can continue if its node returns.
        let mut used: BTreeSet<u32> = record.runs.open.values().filter_map(|open| open.slot).collect();
        used.extend(record.lost.iter().map(|(_, index, _)| *index));
        used.extend(record.filled.values().flat_map(imbl::OrdMap::keys));
        let queued = record.runs.open.values_mut().filter(|open| open.slot.is_none()).take(available);
        for (open, slot) in queued.zip((0..).filter(|slot| !used.contains(slot))) {
            open.slot = Some(slot);
            Arc::make_mut(&mut open.run).status = RunStatus::Pending;
        }
        changes.jobs.insert(key.clone());
    }

    pub(super) fn open_run_mut(&mut self, key: &JobKey, id: u64) -> Option<&mut OpenRun> {
        self.jobs.get_mut(key)?.runs.open.get_mut(&id)
    }

    /// Returns the allocation from which a run expects its result, or `None` if the run waits to be placed.
    fn live_alloc_of_run(&self, key: &JobKey, id: u64) -> Option<proto::ids::AllocId> {
        let open = self.jobs.get(key)?.runs.open.get(&id)?;
        let alloc = self.allocs.get(open.run.alloc?).filter(|alloc| !alloc.is_terminal())?;
        (!alloc.lost || open.is_unreachable || open.run.status == RunStatus::Lost).then_some(alloc.id)
    }

    /// Ends an open run and records its event. The caller admits the next run.
    pub(super) fn end_run(&mut self, key: &JobKey, id: u64, result: RunResult, changes: &mut Changes) {
        if let Some(run) = self.jobs.get_mut(key).and_then(|record| record.runs.close(id, result, self.now)) {
            self.record_run_event(key, &run, changes);
        }
    }

    pub(super) fn record_run_event(&mut self, key: &JobKey, run: &Run, changes: &mut Changes) {
        if !self.is_omitted_for_maintenance(key, run)
            && let Some(runs) = self.jobs.get_mut(key).filter(|record| !record.stopped).map(|record| &mut record.runs)
            // The final loss of a run is no new problem after a later run's result.
            && (run.status != RunStatus::Lost || runs.last_result.as_ref().is_some_and(|last| last.id == run.id))
        {
            runs.problems.record(run, self.now);
        }
        let (verb, severity) = match run.status {
            RunStatus::Succeeded => ("succeeded".to_owned(), Severity::Info),
            RunStatus::Failed => ("failed".to_owned(), Severity::Critical),
            RunStatus::Lost => ("was lost".to_owned(), Severity::Critical),
            other => (format!("was {}", other.as_str()), Severity::Warning),
        };
        let cause = if run.message.is_empty() { String::new() } else { format!(": {}", run.message) };
        let text = format!("run {} of job `{key}` {verb}{cause}", run.id);
        let draft = EventDraft::info(EventKind::RunEnded, Subject::job(key), text);
        self.record(changes, draft.severity(severity).reason(run.status));
        changes.jobs.insert(key.clone());
    }

    /// Returns whether `run` did not start because, around the maintenance of a node, the job could not be placed or
    /// was placed late. That is no problem of its own: `unplaceable` reports a wait that the maintenance does not explain.
    fn is_omitted_for_maintenance(&self, key: &JobKey, run: &Run) -> bool {
        let is_omitted =
            matches!(run.status, RunStatus::Skipped | RunStatus::Canceled) && run.alloc.is_none();
        let Some(record) = self.jobs.get(key).filter(|_| is_omitted) else { return false };
        let waits = record.filled.is_empty() && record.groups.values().any(|group| group.wait.is_some());
        let was_placed_late = |end: Timestamp| {
            record.runs.admitted().any(|(_, open)| {
                let alloc = open.run.alloc.and_then(|id| self.allocs.get(id));
                open.run.created_at < end && alloc.is_some_and(|alloc| alloc.created_at >= end)
            })
        };
        let mut ends = self.nodes.values().filter_map(|node| node.maintenance_until);
        ends.any(|end| self.now < end.plus(CATCH_UP_TIME) && (waits || was_placed_late(end)))
    }

    /// Returns whether a run in progress may get an allocation of a later version.
    fn may_be_placed(&self, record: &JobRecord, open: &OpenRun) -> bool {
        let alloc = open.run.alloc.filter(|_| open.run.status == RunStatus::Running);
        let spec = alloc.and_then(|id| record.spec_of(self.allocs.get(id)?));
        !record.stopped && spec.is_none_or(|spec| !spec.runs_at_most_once() || open.has_retry(spec))
    }

    /// Rejects a version that would add runs to a job or remove them while that is not safe, or that requires a
    /// parameter for which a run has no value.
    pub(in crate::state) fn reject_change_of_runs(&self, record: &JobRecord, job: &Job) -> Option<Rejection> {
        let (old, key) = (&record.current().job, &record.key);
        if old.has_runs() == job.has_runs() {
            let mut runs = record.runs.in_progress().filter(|open| self.may_be_placed(record, open));
            let (id, name) = runs.find_map(|open| Some((open.run.id, open.run.missing_parameter(job)?)))?;
            let message = format!(
                "job `{key}` cannot require `{name}`: run {id} has no value for it, and may still be placed"
            );
            let hint = format!(
                "give `{name}` a default, or wait until `minijob runs {key}` shows no run in progress"
            );
            return Some(Rejection::refused(message).hint(hint));
        }
        let change =
            if job.has_runs() { "get a schedule or parameters" } else { "lose its schedule or parameters" };
        let (problem, hint) = if !old.is_batch() || !job.is_batch() {
            let hint = format!("remove it with `minijob stop --purge {key}`");
            ("change between a service and a batch job", hint)
        } else if !record.filled.is_empty() || record.runs.in_progress().next().is_some() {
            ("keep its work in progress", format!("wait until it has ended, or run `minijob stop {key}`"))
        } else {
            return None;
        };
        let message = format!("job `{key}` cannot {change} and {problem}");
        Some(Rejection::refused(message).hint(format!("{hint}, and then submit it again")))
    }
}

/// The status, reason and message with which a run ends.
pub(in crate::state) type RunResult = (RunStatus, Reason, String);

pub(in crate::state) fn replaced_by(new: u64) -> RunResult {
    (RunStatus::Canceled, Reason::Replaced, format!("it had not ended when run {new} replaced it"))
}

pub(super) fn job_was_stopped() -> RunResult {
    (RunStatus::Canceled, Reason::JobStopped, "the job was stopped".to_owned())
}

impl Runs {
    /// Moves an open run to the ended runs, and returns it.
    pub(in crate::state) fn close(
        &mut self,
        id: u64,
        (status, reason, message): RunResult,
        now: Timestamp,
    ) -> Option<Arc<Run>> {
        let open = Arc::unwrap_or_clone(self.open.remove(&id)?.run);
        let ended_at = open.ended_at.or(Some(now));
        let is_newest = self.last_result.as_ref().is_none_or(|last| last.id <= id);
        let run = Arc::new(Run { status, reason, message, ended_at, ..open });
        if is_newest && matches!(status, RunStatus::Succeeded | RunStatus::Failed | RunStatus::Lost) {
            self.last_result = Some(run.clone());
        }
        if status == RunStatus::Succeeded {
            self.last_success_at = self.last_success_at.max(ended_at);
        }
        *self.totals.entry(status).or_default() += 1;
        self.ended.push(run.clone());
        // Skipped and missed times have their own limit, so that an outage does not erase the real runs.
        let is_omitted = |run: &Run| matches!(run.status, RunStatus::Skipped | RunStatus::Missed);
        let alike = |other: &Run| is_omitted(other) == is_omitted(&run);
        if self.ended.iter().filter(|other| alike(other)).count() > RUNS_KEPT {
            let oldest = self.ended.iter().position(|other| alike(other))?;
            self.ended.drain(if is_omitted(&run) { oldest } else { 0 }..=oldest);
        }
        Some(run)
    }
}

/// Returns why the job accepts no further run now.
fn overlap_obstacle(record: &JobRecord) -> Option<String> {
    let job = &record.current().job;
    let limit = job.run_limit() as usize;
    let overlap = job.schedule.as_ref().map(|schedule| schedule.overlap);
    let capacity = match overlap {
        Some(Overlap::Skip | Overlap::Allow) => limit,
        Some(Overlap::Queue) => limit + 1,
        Some(Overlap::Replace) => return None,
        None => limit + MAX_QUEUED,
    };
    let count = record.runs.in_progress().count();
    let open = record.runs.in_progress().next().filter(|_| count >= capacity)?;
    let oldest = &open.run;
    let state = if open.is_unreachable {
        let node = oldest.node_name.as_deref().unwrap_or_default();
        format!("may still be running on unreachable node {node}")
    } else if oldest.status == RunStatus::Running {
        "is still running".to_owned()
    } else {
        "has not started yet".to_owned()
    };
    Some(match overlap {
        None => format!("its queue of {MAX_QUEUED} runs is full"),
        Some(Overlap::Queue) => format!("run {} {state}, and another run is already queued", oldest.id),
        _ if count == 1 => format!("run {} {state}", oldest.id),
        _ => format!("run {} {state}, and {count} runs in progress are the limit", oldest.id),
    })
}

fn check_request(record: &JobRecord, idempotency_key: Option<&str>) -> Result<(), Rejection> {
    let key = &record.key;
    let refuse = |message: String, hint: String| Err(Rejection::refused(message).hint(hint));
    if !record.current().job.has_runs() {
        let hint = format!("add one of them to its file, or run the job again with `minijob restart {key}`");
        return refuse(format!("job `{key}` has neither `schedule` nor `parameters`"), hint);
    }
    if record.stopped {
        return refuse(format!("job `{key}` is stopped"), format!("start it with `minijob start {key}`"));
    }
    if idempotency_key.is_some_and(|it| it.is_empty() || it.len() > IDEMPOTENCY_KEY_BYTES) {
        let message = format!("an idempotency key must have 1 to {IDEMPOTENCY_KEY_BYTES} bytes");
        return Err(Rejection::invalid(message));
    }
    let Some(obstacle) = overlap_obstacle(record) else { return Ok(()) };
    let hint = if record.runs.unreachable().next().is_some() {
        format!("`minijob why {key}` shows when the run is given up; `minijob stop {key}` gives it up now")
    } else {
        format!("try again when `minijob runs {key}` shows that a run has ended")
    };
    refuse(format!("cannot start a run of job `{key}`: {obstacle}"), hint)
}

/// Checks the given parameter values against the job, and adds the defaults.
fn with_defaults(
    job: &Job,
    mut given: BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, Rejection> {
    let declared = job.parameters.clone().unwrap_or_default();
    let invalid = Rejection::invalid;
    let key = &job.key;
    if given.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > PARAMETER_BYTES {
        let message = format!("the parameters of a run may have at most {PARAMETER_BYTES} bytes");
        return Err(invalid(message).hint("pass a path or a URL instead of the data"));
    }
    if let Some(name) = given.keys().find(|name| !declared.contains_key(*name)) {
        let names = declared.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
        let hint = if names.is_empty() {
            "it has no parameters".to_owned()
        } else {
            format!("its parameters: {names}")
        };
        return Err(invalid(format!("job `{key}` has no parameter `{name}`")).hint(hint));
    }
    if let Some((name, _)) = given.iter().find(|(_, value)| value.contains('\0')) {
        return Err(invalid(format!("the value of parameter `{name}` contains a NUL byte")));
    }
    let missing = declared.iter().filter(|(name, it)| it.default.is_none() && !given.contains_key(*name));
    let missing: Vec<&str> = missing.map(|(name, _)| name.as_str()).collect();
    if !missing.is_empty() {
        let hint = format!("run `minijob trigger {key} {}=VALUE`", missing.join("=VALUE "));
        return Err(invalid(format!("job `{key}` needs a value for `{}`", missing.join("`, `"))).hint(hint));
    }
    for (name, parameter) in declared {
        given.entry(name).or_insert_with(|| parameter.default.unwrap_or_default());
    }
    Ok(given)
}
