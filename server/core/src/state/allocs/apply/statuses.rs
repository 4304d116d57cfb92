//! Applies status reports from agents. The observed state only moves forward, so a stale report changes
//! nothing.

use std::sync::Arc;
use std::time::Duration;

use proto::ids::{AllocId, Generation, NodeId};
use proto::model::{
    AllocState, AllocStatus, CheckResult, CheckStatus, Desired, EventKind, ExitReason, Group, Reason,
    Severity, Subject, TaskExit, TaskPhase, TaskStatus,
};
use proto::time::Timestamp;

use super::plans::subject_of;
use crate::duration::approx_duration;
use crate::state::MIN_HEALTHY_TIME;
use crate::state::apply::ApplyResult;
use crate::state::cluster::apply::clock::keep_known_times;
use crate::state::history::events::EventDraft;
use crate::state::{Alloc, Changes, GroupState, Outcome, Rejection, Role, State};

impl State {
    pub(in crate::state) fn alloc_status(
        &mut self,
        node: NodeId,
        generation: Generation,
        statuses: Vec<AllocStatus>,
        changes: &mut Changes,
    ) -> ApplyResult {
        if !self.is_current(node, generation) {
            return Err(Rejection::conflict(format!("stale session: node {node} has registered again")));
        }
        for status in statuses {
            self.observe(node, generation, status, changes);
        }
        Ok(Outcome::Done)
    }

    /// Applies one status report. Reports are ordered by node generation, then by sequence number.
    pub(in crate::state) fn observe(
        &mut self,
        node: NodeId,
        generation: Generation,
        mut status: AllocStatus,
        changes: &mut Changes,
    ) {
        let id = status.id;
        let stamp = (generation, status.seq);
        let Some(before) = self.allocs.get(id).filter(|alloc| alloc.node == node).cloned() else {
            self.observe_orphan(node, &status, changes);
            return;
        };
        if before.is_terminal() {
            // The agent resent the final report because it missed the acknowledgment.
            changes.nodes.alloc(node, id);
            return;
        }

        // An agent does not save a successful start, so it reports an earlier state after a reboot. Dropping that
        // report would leave the allocation healthy until it has started again.
        if before.state == AllocState::Running && status.tasks.iter().any(is_between_attempts) {
            status.state = status.state.max(before.state);
        }
        if self.is_inherited(&before)
            || stamp <= before.reported
            || !before.state.can_transition_to(status.state)
        {
            return;
        }
        self.observe_ports(&before, std::mem::take(&mut status.ports), changes);
        for task in &mut status.tasks {
            task.health = merge_check_result(&before, task);
            keep_known_times(&before, task);
        }
        if status.state == AllocState::Complete && self.must_keep_running(&before) {
            status.state = AllocState::Failed;
        }
        let now = self.now;
        let Some(alloc) = self.allocs.get_mut(id) else { return };
        alloc.reported = stamp;
        alloc.state = status.state;
        alloc.replication_role = status.replication_role;
        alloc.tasks = Arc::from(status.tasks);
        if alloc.first_crash_at.is_none() && alloc.crashes().next().is_some() {
            alloc.first_crash_at = Some(now);
        }
        update_health_times(alloc, &before, now);
        let after = alloc.clone();
        if before.passing_since != after.passing_since || after.is_terminal() {
            self.stop_stabilizing(&before);
            if let Some(since) = after.passing_since.filter(|_| !after.is_terminal() && !after.healthy) {
                self.stabilizing.insert((since, id));
            }
        }
        changes.jobs.insert(after.job.as_ref().clone());
        self.observe_volumes(&before, &after, status.data, changes);
        self.record_task_events(&before, &after, changes);
        let is_changed =
            before.passing_since != after.passing_since || before.is_passing() != after.is_passing();
        if is_changed && before.desired == Desired::Run {
            if after.passing_since.is_none() {
                self.record_regression(&before);
            }
            self.track_downtime(&after.job, &after.group);
        }
        self.check_report(&before, &after, changes);
        if after.is_terminal() {
            self.finish_alloc(&before, after, changes);
        } else {
            self.sync_run(id, changes);
        }
    }

    /// Removes an allocation from [`State::stabilizing`]. `before` is its record before the change.
    pub(in crate::state) fn stop_stabilizing(&mut self, before: &Alloc) {
        if let Some(since) = before.passing_since.filter(|_| !before.healthy) {
            self.stabilizing.remove(&(since, before.id));
        }
    }

    /// Handles a terminal allocation: releases its resources, records the slot's outcome, and moves it to the
    /// job's terminal set.
    pub(in crate::state) fn finish_alloc(&mut self, before: &Alloc, mut after: Alloc, changes: &mut Changes) {
        // `end_slot` needs the run time, but the final report has already cleared `running_since`.
        after.running_since = before.running_since;
        self.release_resources(after.id, changes);
        if after.is_occupant() && after.run.is_none() {
            self.end_slot(&after);
            self.fail_if_interrupted(before, &after, changes);
        }
        if let Some(alloc) = self.allocs.get_mut(after.id) {
            (alloc.ended_at, alloc.modified, alloc.healthy) = (Some(self.now), self.revision, false);
        }
        if let Some(record) = self.jobs.get_mut(after.job.as_ref()) {
            record.live.remove(&after.id);
            record.terminal.insert(after.id);
            record.track_unrequested_stop(&after, self.now);
        }
        self.sync_slot(after.id);
        changes.nodes.alloc(after.node, after.id);
        changes.jobs.insert(after.job.as_ref().clone());
        self.track_end(&after);
        self.record(changes, terminal_event(&after));
        if after.desired != Desired::Run && before.has_started() {
            self.record_departure(&after);
        }
        match after.role {
            Role::Occupant => self.release_hold(&after, changes),
            Role::Replacement(_) if !after.lost => self.end_replacement(&after, changes),
            Role::Replacement(_) | Role::Leaving => {}
        }
        self.finish_run_alloc(before, &after, changes);
        self.record_completion(&after, changes);
        self.check_step_attempts(after.id, changes);
        self.purge_if_stopped(&after.job, changes);
    }

    /// Records the completion event of a batch job once every slot of every group is done.
    fn record_completion(&mut self, alloc: &Alloc, changes: &mut Changes) {
        let Some(record) = self.jobs.get(alloc.job.as_ref()) else { return };
        let job = &record.current().job;
        let all_done = |name: &String, group: &Group| {
            let is_complete = |state: &GroupState| match group.kind.is_per_node() {
                true => state.is_complete(record.filled_count(name)),
                false => state.done.len() >= group.count as usize,
            };
            group.kind.is_batch() && record.group(name).is_some_and(is_complete)
        };
        if record.completion_recorded || !job.groups.iter().all(|(name, group)| all_done(name, group)) {
            return;
        }
        let key = alloc.job.as_ref().clone();
        if let Some(record) = self.jobs.get_mut(&key) {
            record.completion_recorded = true;
        }
        let text = format!("job `{key}` is complete");
        self.record(changes, EventDraft::info(EventKind::JobCompleted, Subject::job(&key), text));
    }

    /// Records events for the task starts, exits and health changes between two reports.
    fn record_task_events(&mut self, before: &Alloc, after: &Alloc, changes: &mut Changes) {
        for task in after.tasks.iter() {
            let earlier = before.tasks.iter().find(|previous| previous.name == task.name);
            self.record_oom_kills(earlier, task, after, changes);
            if let Some(draft) = task_exit_event(earlier, task, after, self.now) {
                self.track_exit(before, &task.name, draft.reason);
                if let Some(exit) = task.last_exit.as_ref().filter(|exit| exit.reason.is_interruption()) {
                    self.track_interruption(after, exit);
                    self.record_departure(after);
                }
                self.record(changes, draft);
            }
            if let Some(draft) = health_change_event(earlier, task, after) {
                self.record(changes, draft);
            }
            let is_start =
                earlier.is_none_or(|it| it.attempt < task.attempt || it.phase != TaskPhase::Running);
            if task.phase == TaskPhase::Running && is_start {
                self.track_start(after, &task.name);
                let text = format!("task {} of {} started (pid {})", task.name, after.name(), task.pid);
                let subject = Subject { task: Some(task.name.clone()), ..subject_of(after) };
                self.record(changes, EventDraft::info(EventKind::TaskStarted, subject, text));
            }
        }
    }

    fn record_oom_kills(
        &mut self,
        earlier: Option<&TaskStatus>,
        task: &TaskStatus,
        alloc: &Alloc,
        changes: &mut Changes,
    ) {
        let besides_exit = task.oom_kills_besides_exit(earlier);
        // The job's alert reports the exits of its occupants. It omits a replacement, and a run that is retried.
        let is_exit_alerted = alloc.is_occupant() && alloc.run.is_none();
        if let Some(kills) = if is_exit_alerted { besides_exit } else { task.oom_kills_since(earlier) } {
            self.track_oom_kills(alloc, &task.name, kills, besides_exit.is_none());
        }
        let Some(kills) = besides_exit else { return };
        let text = format!("task {} of {}: {kills}", task.name, alloc.name());
        let subject = Subject { task: Some(task.name.clone()), ..subject_of(alloc) };
        let draft = EventDraft::warning(EventKind::TaskOomKilled, subject, text);
        self.record(changes, draft.reason(Reason::Oom));
    }
}

impl Alloc {
    /// Returns whether the allocation would pass its checks, except that one of them is overdue.
    #[must_use]
    pub fn has_unknown_health(&self) -> bool {
        let results = || self.tasks.iter().filter_map(|task| task.health.as_ref());
        self.running_since.is_some()
            && results().any(CheckResult::is_overdue)
            && results().all(CheckResult::last_passed)
    }
}

fn is_between_attempts(task: &TaskStatus) -> bool {
    task.attempt > 0 && matches!(task.phase, TaskPhase::Stopping | TaskPhase::Waiting | TaskPhase::Backoff(_))
}

/// Records since when the reported tasks have run and passed their checks. `before` is the record before the report.
fn update_health_times(alloc: &mut Alloc, before: &Alloc, now: Timestamp) {
    let runs = all_tasks_running(alloc) && !alloc.lost;
    if runs || alloc.first_crash_at.is_some() {
        alloc.first_ran_at.get_or_insert(now);
    }

    let is_passing =
        runs && alloc.tasks.iter().all(|task| task.health.as_ref().is_none_or(CheckResult::is_passing));
    if !is_passing {
        alloc.healthy = false;
    }

    alloc.running_since = before.running_since.or(Some(now)).filter(|_| runs);
    alloc.passing_since = before.passing_since.or(Some(now)).filter(|_| is_passing);
    if before.awaits_resumption() {
        alloc.awaited_since = now;
    }
}

/// Returns a task's check result after a report. If a restarted agent has no result yet, the previous result
/// of the same attempt is kept, even if that is `None`. An overdue check does not replace a failure.
fn merge_check_result(before: &Alloc, task: &TaskStatus) -> Option<CheckResult> {
    let reported = task.health.clone()?;
    let is_same = |previous: &&TaskStatus| {
        previous.name == task.name && previous.attempt == task.attempt && previous.phase == TaskPhase::Running
    };
    let has_passed = |task: &TaskStatus| task.health.as_ref().is_none_or(CheckResult::last_passed);
    match before.tasks.iter().find(is_same) {
        Some(previous) if reported.is_overdue() && has_passed(previous) => Some(reported),
        Some(previous) if reported.status == CheckStatus::Unknown => previous.health.clone(),
        _ => Some(reported),
    }
}

/// Returns an event if the task's checks started failing or recovered.
fn health_change_event(earlier: Option<&TaskStatus>, task: &TaskStatus, alloc: &Alloc) -> Option<EventDraft> {
    let health = task.health.as_ref()?;
    let previous = earlier.filter(|it| it.attempt == task.attempt).and_then(|it| it.health.as_ref());
    let failed = previous.is_some_and(CheckResult::is_failing);
    let was_overdue = previous.is_some_and(CheckResult::is_overdue);
    let subject = Subject { task: Some(task.name.clone()), ..subject_of(alloc) };
    let name = format!("task {} of {}", task.name, alloc.name());
    match health.status {
        CheckStatus::Failing if !failed => {
            let text = format!("{name} is unhealthy: {}", health.message);
            Some(EventDraft::warning(EventKind::TaskUnhealthy, subject, text))
        }
        CheckStatus::Unknown if health.is_overdue() && !was_overdue => {
            let text = format!("the health of {name} is unknown: {}", health.message);
            Some(EventDraft::warning(EventKind::TaskUnhealthy, subject, text))
        }
        CheckStatus::Passing if failed || was_overdue => {
            Some(EventDraft::info(EventKind::TaskHealthy, subject, format!("{name} is healthy again")))
        }
        _ => None,
    }
}

/// If an exit is reported at least this late, its event includes the actual exit time.
const LATE_REPORT_THRESHOLD: Duration = Duration::from_secs(2);

fn task_exit_event(
    earlier: Option<&TaskStatus>,
    task: &TaskStatus,
    alloc: &Alloc,
    now: Timestamp,
) -> Option<EventDraft> {
    let exit = task.last_exit.as_ref()?;
    if earlier.is_some_and(|previous| previous.last_exit.as_ref() == Some(exit)) {
        return None;
    }
    // A task that is stopped before its first start or between restarts has no process that could exit.
    let did_not_run = earlier.map_or(task.attempt == 0, |previous| {
        previous.attempt == task.attempt
            && matches!(previous.phase, TaskPhase::Waiting | TaskPhase::Backoff(_))
    });
    if did_not_run && exit.reason == ExitReason::Stopped {
        return None;
    }
    let expected = exit.reason.is_success() || exit.reason == ExitReason::Stopped;
    let severity = if expected { Severity::Info } else { Severity::Warning };
    let next = match &task.phase {
        TaskPhase::Backoff(until) => {
            let of = task.max_attempts.map_or(String::new(), |max_attempts| format!(" of {max_attempts}"));
            let delay = approx_duration(until.since(exit.at));
            format!("; restarting in {delay} (attempt {}{of})", task.restart_attempt)
        }
        _ => String::new(),
    };
    let late = now.since(exit.at) >= LATE_REPORT_THRESHOLD;
    let when = if late { format!(" ({}, reported later)", exit.at) } else { String::new() };
    let text = format!("task {} of {} ended: {}{when}{next}", task.name, alloc.name(), exit.reason);
    let subject = Subject { task: Some(task.name.clone()), ..subject_of(alloc) };
    let draft =
        EventDraft::info(EventKind::TaskExited, subject, text).severity(severity).reason(&exit.reason);
    Some(draft.tail(exit.tail.clone()))
}

fn terminal_event(alloc: &Alloc) -> EventDraft {
    let cause = failed_task(alloc);
    let (kind, severity, word) = match alloc.state {
        AllocState::Complete => (EventKind::AllocComplete, Severity::Info, "complete"),
        AllocState::Stopped => (EventKind::AllocStopped, Severity::Info, "stopped"),
        _ => (EventKind::AllocFailed, Severity::Critical, "failed"),
    };
    // A service can exhaust its restart attempts with only successful exits.
    let cause = cause.or_else(|| last_exit(alloc).filter(|_| alloc.state == AllocState::Failed));
    let detail = match cause {
        Some((task, exit)) if alloc.state == AllocState::Failed => format!(": task {task}: {}", exit.reason),
        _ => String::new(),
    };
    let text = format!("{} {word}{detail}", alloc.name());
    let reason = cause.map_or(Reason::None, |(_, exit)| Reason::from(&exit.reason));
    EventDraft::info(kind, subject_of(alloc), text).severity(severity).reason(reason)
}

/// Returns the task that failed first, with its exit. Later failures may only be consequences of the first.
pub(in crate::state) fn failed_task(alloc: &Alloc) -> Option<(&str, &TaskExit)> {
    let is_failure = |exit: &TaskExit| !exit.reason.is_success() && exit.reason != ExitReason::Stopped;
    exits(alloc).filter(|(_, exit)| is_failure(exit)).min_by_key(|(_, exit)| exit.at)
}

/// Returns the last task that exited without being stopped.
pub(in crate::state) fn last_exit(alloc: &Alloc) -> Option<(&str, &TaskExit)> {
    exits(alloc).filter(|(_, exit)| exit.reason != ExitReason::Stopped).max_by_key(|(_, exit)| exit.at)
}

fn exits(alloc: &Alloc) -> impl Iterator<Item = (&str, &TaskExit)> {
    alloc.tasks.iter().filter_map(|task| Some((task.name.as_str(), task.last_exit.as_ref()?)))
}

/// Returns whether the allocation is running and each task is running, waiting or has exited successfully.
fn all_tasks_running(alloc: &Alloc) -> bool {
    let fine = |task: &TaskStatus| match task.phase {
        TaskPhase::Running => true,
        // Once all main tasks have started, a task that has never run is one that runs after them. Any other
        // waits for its turn after a reboot.
        TaskPhase::Waiting => task.attempt == 0,
        TaskPhase::Ended => task.last_exit.as_ref().is_some_and(|exit| exit.reason.is_success()),
        _ => false,
    };
    alloc.state == AllocState::Running && !alloc.tasks.is_empty() && alloc.tasks.iter().all(fine)
}

impl State {
    pub(in crate::state) fn put_health(&mut self, healthy: &[AllocId], changes: &mut Changes) -> Outcome {
        let now = self.now;
        for id in healthy {
            let Some(alloc) = self.allocs.get_mut(*id) else { continue };
            let is_candidate = !alloc.healthy && !alloc.lost && !alloc.state.is_terminal();
            // The allocation may have restarted since the controller proposed this. It must then pass for the
            // full time again.
            let long_enough = |since: &Timestamp| now.since(*since) >= MIN_HEALTHY_TIME;
            let Some(since) = alloc.passing_since.filter(|_| is_candidate).filter(long_enough) else {
                continue;
            };
            alloc.healthy = true;
            // A rollout waits for the replacement to become healthy.
            changes.jobs.insert(alloc.job.as_ref().clone());
            self.stabilizing.remove(&(since, *id));
            // A handover that was decided while the occupant was unhealthy has ignored the healthy minimum.
            let alloc = alloc.clone();
            self.track_recovery(&alloc);
            let replacement =
                self.jobs.get(&alloc.job).and_then(|it| it.replacement_of(&alloc.group, alloc.index));
            if alloc.is_occupant() && replacement.is_some() {
                self.invalidate_steps(&alloc.job);
            }
        }
        Outcome::Done
    }
}
