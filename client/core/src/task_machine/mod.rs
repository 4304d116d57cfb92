//! State machine of one task.
//!
//! Only `step` changes a task. It never restarts a stopped task, never loses an exit, and never starts an
//! attempt before its number is saved: [`Effect::Save`] always precedes [`Effect::Start`].

use std::time::Duration;

use proto::model::{CheckResult, ExitReason, OomKills, ReplicationRole, RestartOn, TaskExit};
use proto::time::{BootTime, Timestamp};
use serde::{Deserialize, Serialize};

pub use self::policy::TaskPolicy;
pub use self::status::status;
use crate::oom::AttemptKills;
use crate::restart::{self, RestartDecision, RestartTracker};

mod interruption;
mod oom;
mod policy;
mod status;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The task is waiting for its turn in the start order.
    #[default]
    Waiting,
    /// The current attempt is being started by the driver.
    Starting,
    Running,
    /// The last attempt exited, and the next one starts at this time.
    Backoff(BootTime),
    /// A stop was requested. The next exit counts as a stop, unless a failed health check caused the request.
    Stopping,
    /// The task has ended. Only a completed hook runs again, after a reboot.
    Ended(Outcome),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The task exited successfully and is not restarted.
    Complete,
    /// The restart attempts are exhausted, or the task was fenced or timed out.
    Failed,
    /// The task was stopped on request.
    Stopped,
}

/// The agent's state for one task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskState {
    pub phase: Phase,
    /// The number of starts so far, which also identifies the latest attempt to the driver. Zero before the
    /// first start.
    pub attempt: u32,
    /// The number of attempts that are known to have ended without a process.
    pub unstarted_attempts: u32,
    pub restarts: RestartTracker,
    /// The PID of the main process, or 0 if the task is not running.
    pub pid: u32,
    /// When the latest attempt started. `None` if no attempt has started.
    pub started_at: Option<Timestamp>,
    pub last_exit: Option<TaskExit>,
    /// The health of the current attempt, or `None` if it has no checks. Not persisted; a restarted agent
    /// runs the checks again.
    #[serde(skip)]
    pub health: Option<CheckResult>,
    /// The last result of the group's `primary` check in the current attempt. It is persisted, so that a restart of the
    /// agent resets no connection.
    #[serde(skip_serializing_if = "proto::encoding::is_default")]
    pub replication_role: ReplicationRole,
    /// The health check failure for which the current attempt is being stopped and restarted.
    pub check_failure: Option<String>,
    /// Whether a template with `on_change: restart` renders differently than when the attempt started.
    pub templates_changed: bool,
    /// See [`proto::model::TaskStatus::kept_volumes`]. The agent sets it, and it outlasts the attempt.
    pub kept_volumes: Vec<String>,
    /// The current attempt began before the node rebooted, and its exit is still to be applied.
    pub is_from_earlier_boot: bool,
    /// The number of attempts that reboots or restarts of Docker have ended in quick succession.
    pub interruptions: u32,
    /// The OOM kills in all attempts.
    pub oom_kills: Option<OomKills>,
    /// How many of those kills belong to the current attempt.
    pub attempt_oom_kills: u64,
}

impl TaskState {
    /// Returns whether the task has ever started. A completed task counts even if its start was never
    /// reported.
    #[must_use]
    pub fn has_started(&self) -> bool {
        self.started_at.is_some() || self.phase == Phase::Ended(Outcome::Complete)
    }

    /// Returns whether the task was stopped, and none of its attempts can have run.
    #[must_use]
    pub fn was_stopped_unstarted(&self) -> bool {
        self.phase == Phase::Ended(Outcome::Stopped) && self.unstarted_attempts == self.attempt
    }
}

/// The boot time and wall-clock time of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Used for delays and deadlines.
    pub boot: BootTime,
    /// Used for display.
    pub wall: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaskEvent {
    /// The task may start.
    Start,
    /// The attempt is running. Also sent when a restarted agent finds it running.
    Started { attempt: u32, pid: u32, at: Timestamp },
    /// The node has rebooted, so a task in backoff or a completed hook waits for its turn again.
    Requeue,
    /// The attempt could not be started. The restart policy applies as it does after an exit.
    StartFailed { attempt: u32, reason: ExitReason },
    /// The preparation of a held allocation found that the task cannot start. It is not retried.
    PrepareFailed { reason: ExitReason },
    /// The templates were rendered again. `changed` is the new value of [`TaskState::templates_changed`].
    Rendered { attempt: u32, changed: bool },
    /// The attempt is still running after these OOM kills. Repeating the event has no effect.
    OomKilled { attempt: u32, kills: AttemptKills },
    /// The attempt has exited and all of its processes are gone.
    Exited(AttemptExit),
    /// A health check reached its restart limit, so the task must be restarted. `message` has its name and output.
    CheckFailed { attempt: u32, message: String },
    /// The driver does not know the attempt. Either the agent crashed before requesting it, or the driver
    /// lost it.
    Unknown { attempt: u32 },
    /// The start was canceled before the driver created the attempt.
    Canceled { attempt: u32 },
    /// The task must stop. The `lifecycle` module decides when.
    Stop,
    /// A backoff timer fired.
    Timer,
}

/// The exit of an attempt, as reported by the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttemptExit {
    pub attempt: u32,
    pub reason: ExitReason,
    /// The exit time, for display only. Restart delays count from when the agent learns of the exit, so a
    /// wall-clock jump cannot shorten them.
    pub at: Timestamp,
    pub ran: Duration,
    /// The last lines of the attempt's output.
    pub tail: String,
    pub oom_kills: AttemptKills,
}

impl AttemptExit {
    /// Creates the exit of an attempt about which the driver knows nothing.
    fn unobserved(attempt: u32, reason: ExitReason, at: Timestamp) -> Self {
        let oom_kills = AttemptKills::default();
        Self { attempt, reason, at, ran: Duration::ZERO, tail: String::new(), oom_kills }
    }
}

/// A side effect of a step. Effects must be performed in the order in which they are returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Persist the new state before performing any later effect.
    Save,
    /// Ask the driver to start this attempt.
    Start(u32),
    /// Ask the driver to stop this attempt.
    Stop(u32),
    /// Send [`TaskEvent::Timer`] no earlier than this time.
    Timer(BootTime),
    /// Let the driver discard this attempt, because its exit is persisted.
    Forget(u32),
    /// Report the new status to the servers.
    Report,
}

/// The new state of a task, and the effects to perform.
pub type Transition = (TaskState, Vec<Effect>);

#[must_use]
pub fn step(state: TaskState, event: TaskEvent, rules: TaskPolicy<'_>, now: Now) -> Transition {
    match event {
        TaskEvent::Start if state.phase == Phase::Waiting => next_attempt(state),
        TaskEvent::Timer => match state.phase {
            Phase::Backoff(until) if now.boot >= until => retry(state),
            Phase::Backoff(until) => (state, vec![Effect::Timer(until)]),
            _ => unchanged(state),
        },
        TaskEvent::Started { attempt, pid, at } => started(state, attempt, pid, at),
        TaskEvent::Requeue => requeue(state),
        TaskEvent::StartFailed { attempt, reason } => {
            if attempt != state.attempt || !matches!(state.phase, Phase::Starting | Phase::Stopping) {
                return unchanged(state);
            }
            handle_exit(state, AttemptExit::unobserved(attempt, reason, now.wall), rules, now)
        }
        TaskEvent::PrepareFailed { reason } if state.phase == Phase::Waiting => {
            end_without_attempt(state, Phase::Ended(Outcome::Failed), reason, now)
        }
        TaskEvent::Start | TaskEvent::PrepareFailed { .. } => unchanged(state),
        TaskEvent::Rendered { attempt, changed } => {
            if attempt != state.attempt || state.phase != Phase::Running || changed == state.templates_changed
            {
                return unchanged(state);
            }
            // The flag is saved so that an agent restart does not clear it for a moment.
            (TaskState { templates_changed: changed, ..state }, vec![Effect::Save, Effect::Report])
        }
        TaskEvent::OomKilled { attempt, kills } => oom::step_killed(state, attempt, kills, rules),
        TaskEvent::Exited(end) => step_exited(state, end, rules, now),
        TaskEvent::Unknown { attempt } if attempt == state.attempt => handle_unknown(state, rules, now),
        TaskEvent::Canceled { attempt } if attempt == state.attempt => handle_canceled(state, rules, now),
        TaskEvent::Unknown { .. } | TaskEvent::Canceled { .. } => unchanged(state),
        TaskEvent::CheckFailed { attempt, message } => check_failed(state, attempt, message),
        TaskEvent::Stop => stop(state, rules, now),
    }
}

fn unchanged(state: TaskState) -> Transition {
    (state, Vec::new())
}

/// Returns a task to the start order. Without a start time, it does not count as started for other tasks.
fn requeue(state: TaskState) -> Transition {
    let next = match state.phase {
        Phase::Backoff(_) => TaskState { phase: Phase::Waiting, started_at: None, ..state },
        Phase::Ended(Outcome::Complete) => {
            TaskState { attempt: state.attempt, oom_kills: state.oom_kills, ..TaskState::default() }
        }
        _ => return unchanged(state),
    };
    (next, vec![Effect::Save, Effect::Report])
}

/// Ends a backoff. After a restart of Docker, the task returns to the start order, where [`crate::resume`] lets it wait
/// for Docker and its dependencies. An earlier start would fail, and could use the last attempt.
fn retry(state: TaskState) -> Transition {
    let is_interrupted =
        state.last_exit.as_ref().is_some_and(|exit| exit.reason == ExitReason::DockerRestarted);
    if is_interrupted { requeue(state) } else { next_attempt(state) }
}

fn next_attempt(state: TaskState) -> Transition {
    let attempt = state.attempt.saturating_add(1);
    let state = TaskState { phase: Phase::Starting, attempt, pid: 0, ..state };
    (state, vec![Effect::Save, Effect::Start(attempt), Effect::Report])
}

fn started(state: TaskState, attempt: u32, pid: u32, at: Timestamp) -> Transition {
    if attempt != state.attempt {
        return unchanged(state);
    }
    match state.phase {
        // This change is not persisted, because a disk sync would dominate the cost of a start. After an
        // agent restart the driver still knows the attempt, and after a reboot a starting attempt counts as
        // lost.
        Phase::Starting | Phase::Running => {
            let next = TaskState {
                phase: Phase::Running,
                pid,
                started_at: Some(at),
                is_from_earlier_boot: false,
                ..state.clone()
            };
            let effects = if next == state { Vec::new() } else { vec![Effect::Report] };
            (next, effects)
        }
        // The stop was requested while the start was in progress.
        Phase::Stopping => {
            let next = TaskState { pid, started_at: Some(at), ..state };
            (next, vec![Effect::Stop(attempt), Effect::Report])
        }
        Phase::Waiting | Phase::Backoff(_) | Phase::Ended(_) => unchanged(state),
    }
}

fn step_exited(state: TaskState, end: AttemptExit, rules: TaskPolicy<'_>, now: Now) -> Transition {
    let attempt = end.attempt;
    let is_current =
        attempt == state.attempt && matches!(state.phase, Phase::Starting | Phase::Running | Phase::Stopping);
    if is_current {
        return handle_exit(state, end, rules, now);
    }
    // The exit is already recorded. The agent crashed after saving it but before the driver discarded the
    // attempt.
    let is_past = attempt <= state.attempt;
    (state, if is_past { vec![Effect::Forget(attempt)] } else { Vec::new() })
}

/// Stops an unhealthy attempt. Once it has exited, the restart policy applies as for any other failure.
fn check_failed(state: TaskState, attempt: u32, message: String) -> Transition {
    if attempt != state.attempt || state.phase != Phase::Running {
        return unchanged(state);
    }
    let state = TaskState { phase: Phase::Stopping, check_failure: Some(message), ..state };
    (state, vec![Effect::Save, Effect::Stop(attempt), Effect::Report])
}

/// Handles the exit of the current attempt. This is the only place that decides whether to restart.
fn handle_exit(mut state: TaskState, mut end: AttemptExit, rules: TaskPolicy<'_>, now: Now) -> Transition {
    let attempt = state.attempt;
    let check_failure = state.check_failure.take();
    oom::add_exit(&mut state, &mut end, rules);
    if state.is_from_earlier_boot && interruption::is_caused_by_reboot(&end.reason, rules) {
        end.reason = ExitReason::NodeRebooted;
    }
    state.unstarted_attempts += u32::from(matches!(end.reason, ExitReason::StartFailed { .. }));
    let stopped =
        check_failure.is_none() && (state.phase == Phase::Stopping || end.reason == ExitReason::Stopped);
    // If the attempt exited on its own before the stop signal arrived, keep its real exit reason.
    if let Some(message) = check_failure.filter(|_| end.reason == ExitReason::Stopped) {
        end.reason = ExitReason::CheckFailed { message };
    }
    let (phase, restarts) = if stopped {
        (stopped_phase(rules), state.restarts)
    } else if end.reason.is_interruption() && rules.resumes {
        (Phase::Waiting, state.restarts)
    } else if end.reason.is_success() && !rules.restart_on_success {
        (Phase::Ended(Outcome::Complete), state.restarts)
    } else if is_final(&end.reason) || rules.restart.on == RestartOn::Never {
        (Phase::Ended(Outcome::Failed), state.restarts)
    } else {
        let seed = restart::seed(rules.alloc, rules.task, attempt);
        match restart::decide(rules.restart, state.restarts, end.ran, now.boot, seed) {
            RestartDecision::Restart { at, tracker: restarts } => (Phase::Backoff(at), restarts),
            RestartDecision::Exhausted => (Phase::Ended(Outcome::Failed), state.restarts),
        }
    };
    // A fence that expires during a stop must stay on record, or a poststop task would run beside the replacement.
    let is_fenced = end.reason == ExitReason::Lease && stopped_reason(rules) == ExitReason::Stopped;
    let reason = if stopped && !is_fenced { stopped_reason(rules) } else { end.reason };
    // Keep the output tail whenever the task fails permanently, even after exit code 0, because it may
    // explain the failure.
    let gave_up = phase == Phase::Ended(Outcome::Failed);
    // The executor adds a last line if it had to stop background processes after exit code 0.
    let has_note = end.tail.lines().next_back().is_some_and(|line| line.starts_with("minijob: "));
    let failed = reason != ExitReason::Stopped && (gave_up || has_note || !reason.is_success());
    let tail = if failed && !end.tail.is_empty() { end.tail } else { earlier_tail(&state, &reason) };
    let last_exit = TaskExit { reason, at: end.at, ran: end.ran, tail };
    // If the exit arrived before the start notification, derive the start time from the run time.
    let started_at = match last_exit.reason {
        _ if phase == Phase::Waiting => None,
        ExitReason::StartFailed { .. } | ExitReason::Unknown | ExitReason::NodeRebooted => state.started_at,
        _ if state.pid != 0 || end.ran.is_zero() => state.started_at,
        _ => Some(Timestamp(end.at.0.saturating_sub(end.ran.as_millis() as u64))),
    };
    let mut effects = vec![Effect::Save, Effect::Forget(attempt)];
    if let Phase::Backoff(until) = phase {
        effects.push(Effect::Timer(until));
    }
    effects.push(Effect::Report);
    let next = TaskState {
        phase,
        restarts,
        pid: 0,
        started_at,
        interruptions: interruption::count(&state, &last_exit),
        last_exit: Some(last_exit),
        health: None,
        replication_role: ReplicationRole::Unknown,
        templates_changed: false,
        is_from_earlier_boot: false,
        ..state
    };
    (next, effects)
}

/// Returns the output for an exit that has none. A timeout between two attempts keeps that of the earlier one.
fn earlier_tail(state: &TaskState, reason: &ExitReason) -> String {
    state.last_exit.iter().filter(|_| *reason == ExitReason::Timeout).map(|exit| &*exit.tail).collect()
}

/// Returns the final phase of a stopped task. A stop caused by `max_run` is a failure.
const fn stopped_phase(rules: TaskPolicy<'_>) -> Phase {
    Phase::Ended(if rules.timed_out { Outcome::Failed } else { Outcome::Stopped })
}

const fn stopped_reason(rules: TaskPolicy<'_>) -> ExitReason {
    if rules.timed_out { ExitReason::Timeout } else { ExitReason::Stopped }
}

/// Returns whether an exit must never be followed by a restart. After an expired lease, a new attempt could
/// run alongside the replacement allocation.
const fn is_final(reason: &ExitReason) -> bool {
    matches!(reason, ExitReason::Lease | ExitReason::Timeout)
}

fn handle_canceled(mut state: TaskState, rules: TaskPolicy<'_>, now: Now) -> Transition {
    state.unstarted_attempts += u32::from(state.phase == Phase::Stopping && state.pid == 0);
    handle_unknown(state, rules, now)
}

fn handle_unknown(state: TaskState, rules: TaskPolicy<'_>, now: Now) -> Transition {
    match state.phase {
        // The agent crashed between saving the attempt number and calling the driver. Request the same
        // attempt again; starts are idempotent.
        Phase::Starting => {
            let attempt = state.attempt;
            (state, vec![Effect::Start(attempt)])
        }
        Phase::Running | Phase::Stopping => {
            let end = AttemptExit::unobserved(state.attempt, ExitReason::Unknown, now.wall);
            handle_exit(state, end, rules, now)
        }
        Phase::Backoff(until) => (state, vec![Effect::Timer(until)]),
        Phase::Waiting | Phase::Ended(_) => unchanged(state),
    }
}

/// Ends a task that has no current attempt.
fn end_without_attempt(state: TaskState, phase: Phase, reason: ExitReason, now: Now) -> Transition {
    let end = TaskExit { tail: earlier_tail(&state, &reason), reason, at: now.wall, ran: Duration::ZERO };
    (TaskState { phase, last_exit: Some(end), ..state }, vec![Effect::Save, Effect::Report])
}

fn stop(state: TaskState, rules: TaskPolicy<'_>, now: Now) -> Transition {
    let attempt = state.attempt;
    match state.phase {
        Phase::Waiting | Phase::Backoff(_) => {
            end_without_attempt(state, stopped_phase(rules), stopped_reason(rules), now)
        }
        // A starting attempt may not exist in the driver yet, in which case `started` stops it later. Request
        // the stop now anyway, in case the start response is lost.
        Phase::Starting | Phase::Running => {
            let state = TaskState { phase: Phase::Stopping, ..state };
            (state, vec![Effect::Save, Effect::Stop(attempt), Effect::Report])
        }
        // Cancel the restart that the failed health check requested.
        Phase::Stopping if state.check_failure.is_some() => {
            (TaskState { check_failure: None, ..state }, vec![Effect::Save, Effect::Stop(attempt)])
        }
        Phase::Stopping => (state, vec![Effect::Stop(attempt)]),
        Phase::Ended(_) => unchanged(state),
    }
}

#[cfg(test)]
mod tests;
