//! Derives the status of a run from its allocation, and decides whether the run is placed again.

use std::sync::Arc;

use proto::ids::{AllocId, JobKey};
use proto::model::{AllocState, Desired, ExitReason, Group, OnExhausted, Reason, Run, RunStatus, StopReason};
use proto::time::Timestamp;

use super::lifecycle::{RunResult, job_was_stopped, replaced_by};
use crate::state::allocs::apply::lost::is_interrupted;
use crate::state::allocs::apply::plans::stop_reason_text;
use crate::state::allocs::apply::statuses::failed_task;
use crate::state::{Alloc, Changes, JobRecord, OpenRun, State, truncate_tail};

/// What follows when the allocation of a run has ended or is lost.
enum Sequel {
    End(RunResult),
    /// The run is placed again. A time is set for a retry after a failure.
    Again(Option<Timestamp>),
}

impl State {
    /// Updates a run after its allocation was placed, reported, lost or found. Does nothing for other allocations.
    pub(in crate::state) fn sync_run(&mut self, id: AllocId, changes: &mut Changes) {
        let alloc = self.allocs.get(id).filter(|it| it.run.is_some() && !it.is_terminal());
        let Some(alloc) = alloc.cloned() else { return };
        if alloc.lost {
            return self.lose_run(&alloc, changes);
        }
        let node_name = self.node_name(alloc.node);
        let started_at = alloc.tasks.iter().filter_map(|task| task.started_at).min();
        let open =
            alloc.run.filter(|_| alloc.is_occupant()).and_then(|run| self.open_run_mut(&alloc.job, run));
        let Some(open) = open else { return };
        open.retry_at = None;
        open.is_unreachable = false;
        let run = Arc::make_mut(&mut open.run);
        let status = if alloc.has_started() { RunStatus::Running } else { RunStatus::Pending };
        (run.status, run.started_at, run.ended_at) = (status, run.started_at.or(started_at), None);
        (run.alloc, run.version) = (Some(id), Some(alloc.version));
        (run.node, run.node_name) = (Some(alloc.node), Some(node_name));
        (run.task, run.exit_code, run.reason, run.message, run.tail) = Default::default();
        let run = open.run.id;
        if let Some(record) = self.jobs.get_mut(&alloc.job) {
            record.runs.last_result.take_if(|last| last.id == run);
        }
    }

    /// Lets the run of an allocation whose node has returned continue, even beside later runs. It is stopped only if it
    /// was placed again, if its data is now on another node, or if its fence forbids the overlap.
    pub(in crate::state) fn find_run(&mut self, id: AllocId, changes: &mut Changes) {
        self.sync_run(id, changes);
        let Some(alloc) = self.allocs.get(id).filter(|it| it.run.is_some()) else { return };
        let Some(record) = self.jobs.get(&alloc.job) else { return };
        let may_continue = record.run_of(alloc).is_some_and(|open| open.replaced_by.is_none())
            && (alloc.fence.is_none()
                || record.occupant_count() <= record.current().job.run_limit() as usize)
            && self.run_data_nodes(record).all(|node| node == alloc.node || !record.is_tied_to_data(alloc));
        if !may_continue {
            self.mark_stopping(id, StopReason::NodeLost, changes);
        }
    }

    /// Handles the loss of a run's node. The run waits for the node, unless its job is stopped or has
    /// `disconnect.replace`.
    fn lose_run(&mut self, alloc: &Alloc, changes: &mut Changes) {
        let Some(record) = self.jobs.get(&alloc.job) else { return };
        let Some(open) = record.run_of(alloc).filter(|open| open.run.status.is_in_progress()) else { return };
        let id = open.run.id;
        let may_repeat = record.spec_of(alloc).is_some_and(|spec| !spec.runs_at_most_once());
        if record.stopped || (may_repeat && open.replaced_by.is_some()) {
            self.give_up_run(&alloc.job, id, changes);
            return self.admit_runs(&alloc.job, changes);
        }
        let Some(open) = self.open_run_mut(&alloc.job, id) else { return };
        let run = Arc::make_mut(&mut open.run);
        let (_, reason, message) = node_was_lost(run);
        run.reason = reason;
        if may_repeat {
            (run.status, run.message) = (RunStatus::Pending, message);
        } else {
            run.message = format!("node {} is not responding", run.node_name.as_deref().unwrap_or_default());
            open.is_unreachable = true;
        }
    }

    /// Gives up an unreachable run, unless its node has returned or the timeout was raised since the leader's decision.
    pub(in crate::state) fn give_up_overdue_run(&mut self, key: &JobKey, id: u64, changes: &mut Changes) {
        let open = self.jobs.get(key).and_then(|record| record.runs.open.get(&id));
        if open.and_then(|open| self.run_given_up_at(open)).is_some_and(|at| at <= self.now) {
            self.give_up_run(key, id, changes);
            self.admit_runs(key, changes);
        }
    }

    /// Marks a run as lost, so that it no longer delays other runs. It stays open, because its node may return with the
    /// result. The caller admits the next run.
    pub(super) fn give_up_run(&mut self, key: &JobKey, id: u64, changes: &mut Changes) {
        let Some(runs) = self.jobs.get_mut(key).map(|record| &mut record.runs) else { return };
        let Some(open) = runs.open.get_mut(&id) else { return };
        open.is_unreachable = false;
        let run = Arc::make_mut(&mut open.run);
        let (status, reason, message) = node_was_lost(run);
        (run.status, run.reason, run.message) = (status, reason, message);
        run.ended_at = Some(self.now);
        let run = open.run.clone();
        runs.last_result = Some(run.clone());
        self.record_run_event(key, &run, changes);
    }

    /// Ends a lost or unreachable run whose allocation is being removed from the state.
    pub(in crate::state) fn forget_lost_run(&mut self, alloc: &Alloc, changes: &mut Changes) {
        let Some(open) = self.jobs.get(&alloc.job).and_then(|record| record.run_of(alloc)) else { return };
        let (id, result) = (open.run.id, node_was_lost(&open.run));
        if open.is_unreachable {
            self.give_up_run(&alloc.job, id, changes);
            self.admit_runs(&alloc.job, changes);
        } else if open.run.status != RunStatus::Lost {
            return;
        }
        if let Some(record) = self.jobs.get_mut(&alloc.job) {
            record.runs.close(id, result, self.now);
        }
    }

    /// Ends the run of a terminal allocation, or lets it be placed again. `before` is the allocation's previous record.
    pub(in crate::state) fn finish_run_alloc(
        &mut self,
        before: &Alloc,
        alloc: &Alloc,
        changes: &mut Changes,
    ) {
        let Some(record) = self.jobs.get(&alloc.job) else { return };
        let Some(open) = record.run_of(alloc) else { return };
        let (id, now) = (open.run.id, self.now);
        let sequel = sequel(record, open, (before, alloc), now);
        let Some(open) = self.open_run_mut(&alloc.job, id) else { return };
        open.is_unreachable = false;
        let run = Arc::make_mut(&mut open.run);
        copy_exit(alloc, run, now);
        match sequel {
            Sequel::End(result) => self.end_run(&alloc.job, id, result, changes),
            Sequel::Again(retry_at) => {
                (run.status, run.ended_at) = (RunStatus::Pending, None);
                if retry_at.is_some() {
                    run.message = format!("{}; waiting for a retry", failure(alloc).2);
                }
                (open.retry_at, open.retries) = (retry_at, open.retries + u32::from(retry_at.is_some()));
            }
        }
        self.admit_runs(&alloc.job, changes);
    }
}

impl OpenRun {
    /// Returns whether the run is placed again if its allocation of `spec` fails.
    pub(super) fn has_retry(&self, spec: &Group) -> bool {
        spec.restart.on_exhausted == OnExhausted::Move
            && spec.reschedule.attempts.is_none_or(|attempts| self.retries < attempts)
    }
}

fn sequel(record: &JobRecord, open: &OpenRun, (before, alloc): (&Alloc, &Alloc), now: Timestamp) -> Sequel {
    if alloc.state == AllocState::Complete {
        return Sequel::End((RunStatus::Succeeded, Reason::None, String::new()));
    }
    let is_canceled = record.stopped || alloc.desired == Desired::Stop(StopReason::JobStopped);
    let canceled = open.replaced_by.map(replaced_by).or_else(|| is_canceled.then(job_was_stopped));
    let job = &record.current().job;
    // A run that was lost, or that a user restarts, may lack a parameter that a newer version requires.
    let may_repeat = canceled.is_none() && job.has_runs() && open.run.missing_parameter(job).is_none();
    let spec = record.spec_of(alloc).filter(|_| may_repeat);
    if alloc.state == AllocState::Failed && !alloc.is_fenced_off() {
        return match spec.filter(|spec| open.has_retry(spec)) {
            Some(spec) => Sequel::Again(Some(now.plus(spec.reschedule.delay_after(open.retries)))),
            None => Sequel::End(failure(alloc)),
        };
    }
    // A scheduled run that was lost is not started after newer ones, even if it turns out to have never started.
    let is_obsolete = open.run.scheduled_at.is_some()
        && open.run.id < record.runs.last_id
        && (open.run.status == RunStatus::Lost || alloc.desired == Desired::Stop(StopReason::NodeLost));
    let repeats = spec.is_some_and(|spec| {
        alloc.desired == Desired::Stop(StopReason::Restarted)
            || !spec.runs_at_most_once()
            || !(is_interrupted(before, alloc) || is_obsolete)
    });
    match (canceled, alloc.desired) {
        _ if repeats => Sequel::Again(None),
        _ if alloc.lost => Sequel::End(node_was_lost(&open.run)),
        (Some(canceled), _) => Sequel::End(canceled),
        (None, Desired::Stop(reason)) => {
            let message = format!("it was interrupted: {}", stop_reason_text(reason));
            Sequel::End((RunStatus::Failed, Reason::Interrupted, message))
        }
        (None, Desired::Run) => Sequel::End(failure(alloc)),
    }
}

fn failure(alloc: &Alloc) -> RunResult {
    match failed_task(alloc) {
        Some((task, exit)) if alloc.tasks.len() > 1 => {
            (RunStatus::Failed, Reason::from(&exit.reason), format!("task {task}: {}", exit.reason))
        }
        Some((_, exit)) => (RunStatus::Failed, Reason::from(&exit.reason), exit.reason.to_string()),
        None => (RunStatus::Failed, Reason::Interrupted, "it was stopped on its node".to_owned()),
    }
}

fn node_was_lost(run: &Run) -> RunResult {
    let node = run.node_name.as_deref().unwrap_or_default();
    (RunStatus::Lost, Reason::NodeLost, format!("node {node} did not report its result"))
}

/// Copies the times, the exit code and the output of a terminal allocation to its run.
fn copy_exit(alloc: &Alloc, run: &mut Run, now: Timestamp) {
    let exits = || alloc.tasks.iter().filter_map(|task| task.last_exit.as_ref());
    // A short task is first reported when it has already exited.
    let starts = exits().map(|exit| Timestamp(exit.at.0.saturating_sub(proto::time::millis(exit.ran))));
    let started_at = alloc.tasks.iter().filter_map(|task| task.started_at).chain(starts).min();
    run.started_at = run.started_at.or(started_at.filter(|_| alloc.has_started()));
    run.ended_at = exits().map(|exit| exit.at.min(now)).max().filter(|_| !alloc.lost).or(run.ended_at);
    if alloc.state == AllocState::Complete {
        run.exit_code = Some(0);
    } else if let Some((task, exit)) = failed_task(alloc) {
        run.exit_code = if let ExitReason::Exit(code) = exit.reason { Some(code) } else { None };
        (run.task, run.tail) = (Some(task.to_owned()), truncate_tail(&exit.tail).to_owned());
    }
}
