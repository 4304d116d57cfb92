//! Turns task state changes into events for users and scripts.

use std::time::Duration;

use proto::model::{CheckResult, ExitReason, JobType, TaskExit, TaskPhase, TaskStatus};
use proto::time::Timestamp;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusEvent {
    /// The structured form, for scripts.
    pub kind: StatusEventKind,
    pub text: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StatusEventKind {
    /// An event that consists only of its message.
    Note,
    /// A stop was requested.
    Stopping,
    /// The task was stopped while it was not running, either before its first attempt or between two
    /// attempts.
    Stopped,
    /// The kernel killed processes for lack of memory, apart from a kill that ended the task.
    OomKilled,
    Started {
        pid: u32,
        /// The attempt number within the allocation, starting at 1.
        attempt: u32,
        at: Option<Timestamp>,
    },
    Exited {
        /// The attempt number within the allocation, starting at 1.
        attempt: u32,
        exit: TaskExit,
        next: AfterExit,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AfterExit {
    Restart {
        /// The delay between the exit and the restart. `None` if the restart has already happened.
        wait: Option<Duration>,
        /// The attempt number and the maximum number of attempts in the window. `None` if attempts are
        /// unlimited.
        window: Option<(u32, u32)>,
    },
    /// The task completed successfully.
    Done,
    /// The task was stopped on request.
    Stopped,
    /// The restart attempts are exhausted, or the task timed out.
    GaveUp,
}

/// Returns the events between two snapshots of a task's status, in order. An exit and a restart between the
/// snapshots are both derived from the later one.
#[must_use]
pub fn status_events(before: Option<&TaskStatus>, after: &TaskStatus, kind: JobType) -> Vec<StatusEvent> {
    let mut events = Vec::new();
    let was_stopping = before.is_some_and(|before| before.phase == TaskPhase::Stopping);
    if after.phase == TaskPhase::Stopping && !was_stopping {
        events.push(StatusEvent { kind: StatusEventKind::Stopping, text: "stopping".to_owned() });
    }
    if let Some(kills) = after.oom_kills_besides_exit(before) {
        events.push(StatusEvent { kind: StatusEventKind::OomKilled, text: kills.to_string() });
    }
    let previous_exit = before.and_then(|before| before.last_exit.as_ref());
    if let Some(end) = after.last_exit.as_ref().filter(|end| previous_exit != Some(*end)) {
        let did_not_run = before.is_some_and(|before| {
            before.attempt == after.attempt
                && matches!(before.phase, TaskPhase::Waiting | TaskPhase::Backoff(_))
        });
        if end.reason == ExitReason::Stopped && did_not_run {
            events.push(StatusEvent { kind: StatusEventKind::Stopped, text: "stopped".to_owned() });
        } else {
            events.push(exit_event(end, after, kind));
        }
    }
    events.extend(health_event(before, after));
    let previous_start = before.filter(|before| before.pid != 0).map(|before| before.attempt);
    if after.pid != 0 && previous_start != Some(after.attempt) {
        let limit = after.max_attempts.filter(|_| after.attempt > 1);
        let again =
            limit.map(|all| format!(", attempt {} of {all}", after.restart_attempt)).unwrap_or_default();
        let event_kind =
            StatusEventKind::Started { pid: after.pid, attempt: after.attempt, at: after.started_at };
        events.push(StatusEvent { kind: event_kind, text: format!("started, pid {}{again}", after.pid) });
    }
    events
}

/// Returns an event if the health of the same attempt changed. Becoming healthy for the first time is
/// expected and produces no event.
fn health_event(before: Option<&TaskStatus>, after: &TaskStatus) -> Option<StatusEvent> {
    let previous = before.filter(|before| before.attempt == after.attempt);
    let failed = previous.and_then(|previous| previous.health.as_ref()).is_some_and(CheckResult::is_failing);
    let was_overdue = previous.and_then(|it| it.health.as_ref()).is_some_and(CheckResult::is_overdue);
    let checked = after.health.as_ref()?;
    let text = match (failed, checked.is_failing(), checked.is_passing()) {
        (false, true, _) => format!("unhealthy: {}", checked.message),
        _ if checked.is_overdue() && !was_overdue => format!("health is unknown: {}", checked.message),
        (_, _, true) if failed || was_overdue => "healthy again".to_owned(),
        _ => return None,
    };
    Some(StatusEvent { kind: StatusEventKind::Note, text })
}

fn exit_event(end: &TaskExit, task: &TaskStatus, kind: JobType) -> StatusEvent {
    let description = describe_exit(end);
    let window = task.max_attempts.map(|all| (task.restart_attempt, all));
    let (next, text) = match task.phase {
        TaskPhase::Backoff(until) => {
            let wait = until.since(end.at);
            let fraction = window.map(|(attempt, all)| format!(" ({attempt} of {all})")).unwrap_or_default();
            let text = format!("{description}; next attempt{fraction} in {}", short_duration(wait));
            (AfterExit::Restart { wait: Some(wait), window }, text)
        }
        TaskPhase::Ended if end.reason == ExitReason::Stopped => (AfterExit::Stopped, description),
        TaskPhase::Ended if end.reason.is_success() && kind == JobType::Batch => {
            (AfterExit::Done, format!("{description}; done"))
        }
        TaskPhase::Ended => (AfterExit::GaveUp, format!("{description}; gave up{}", after_attempts(task))),
        TaskPhase::Stopping => (AfterExit::Stopped, description),
        _ => (AfterExit::Restart { wait: None, window }, description),
    };
    // If the task is already running again, the exit belongs to the previous attempt.
    let attempt = if task.pid == 0 { task.attempt } else { task.attempt.saturating_sub(1) };
    // The task's output is already printed, so including the tail would repeat it.
    let exit = TaskExit { tail: String::new(), ..end.clone() };
    StatusEvent { kind: StatusEventKind::Exited { attempt, exit, next }, text }
}

fn describe_exit(end: &TaskExit) -> String {
    let ran = short_duration(end.ran);
    match &end.reason {
        ExitReason::StartFailed { .. } | ExitReason::Unknown | ExitReason::NodeRebooted => {
            end.reason.to_string()
        }
        ExitReason::Stopped if end.ran.is_zero() => "stopped".to_owned(),
        // `stopped after 3s` could be misread as the duration of the stop.
        ExitReason::Stopped => format!("stopped after running for {ran}"),
        ExitReason::Exit(code) => format!("exited with code {code} after {ran}"),
        reason => format!("{reason} after {ran}"),
    }
}

fn after_attempts(task: &TaskStatus) -> String {
    match task.max_attempts {
        Some(_) if task.restart_attempt > 1 => format!(" after {} attempts", task.restart_attempt),
        _ => String::new(),
    }
}

/// Formats a duration with about two significant digits.
fn short_duration(length: Duration) -> String {
    let (millis, seconds) = (length.as_millis(), length.as_secs());
    match seconds {
        0 => format!("{millis}ms"),
        1..=9 if millis % 1000 >= 100 => format!("{seconds}.{}s", millis % 1000 / 100),
        1..=119 => format!("{seconds}s"),
        120..=7199 => format!("{}m", seconds / 60),
        7200..=172_799 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVICE: JobType = JobType::Service;

    fn lines(before: Option<&TaskStatus>, after: &TaskStatus, kind: JobType) -> Vec<String> {
        status_events(before, after, kind).into_iter().map(|events| events.text).collect()
    }

    fn running(attempt: u32) -> TaskStatus {
        TaskStatus {
            name: "web".into(),
            phase: TaskPhase::Running,
            attempt,
            restart_attempt: attempt,
            max_attempts: Some(4),
            pid: 100 + attempt,
            started_at: Some(Timestamp(1)),
            last_exit: None,
            health: None,
            templates_changed: false,
            kept_volumes: Vec::new(),
            oom_kills: None,
        }
    }

    fn end(reason: ExitReason, at: u64) -> Option<TaskExit> {
        Some(TaskExit { reason, at: Timestamp(at), ran: Duration::from_millis(3210), tail: String::new() })
    }

    fn backoff() -> TaskStatus {
        TaskStatus {
            phase: TaskPhase::Backoff(Timestamp(12_000)),
            attempt: 1,
            restart_attempt: 2,
            pid: 0,
            last_exit: end(ExitReason::Exit(1), 10_000),
            ..running(1)
        }
    }

    #[test]
    fn start_exit_and_restart_print_one_line_each() {
        assert_eq!(lines(None, &running(1), SERVICE), ["started, pid 101"]);
        assert_eq!(
            lines(Some(&running(1)), &backoff(), SERVICE),
            ["exited with code 1 after 3.2s; next attempt (2 of 4) in 2s"]
        );
        let again = TaskStatus { last_exit: backoff().last_exit, ..running(2) };
        assert_eq!(lines(Some(&backoff()), &again, SERVICE), ["started, pid 102, attempt 2 of 4"]);
        assert_eq!(lines(Some(&again), &again, SERVICE), [""; 0]);
    }

    #[test]
    fn exit_between_two_snapshots_is_reported() {
        let again = TaskStatus { last_exit: end(ExitReason::Signal(9), 5), ..running(2) };
        assert_eq!(
            lines(Some(&running(1)), &again, SERVICE),
            ["killed by signal 9 (SIGKILL) after 3.2s", "started, pid 102, attempt 2 of 4"]
        );
    }

    #[test]
    fn final_exits_have_distinct_messages() {
        let ended = |reason, kind| {
            let status = TaskStatus {
                phase: TaskPhase::Ended,
                pid: 0,
                restart_attempt: 4,
                last_exit: end(reason, 5),
                ..running(4)
            };
            lines(Some(&running(4)), &status, kind).join("|")
        };
        assert_eq!(
            ended(ExitReason::Exit(1), SERVICE),
            "exited with code 1 after 3.2s; gave up after 4 attempts"
        );
        assert_eq!(ended(ExitReason::Exit(0), JobType::Batch), "exited with code 0 after 3.2s; done");
        assert_eq!(ended(ExitReason::Stopped, SERVICE), "stopped after running for 3.2s");
        let missing = ExitReason::StartFailed {
            step: "exec".into(),
            errno: 2,
            message: "no such program".into(),
            job_fault: true,
        };
        assert_eq!(ended(missing, SERVICE), "could not start: no such program; gave up after 4 attempts");
    }

    #[test]
    fn events_carry_structured_fields() {
        let kinds = |before: &TaskStatus, after: &TaskStatus| {
            status_events(Some(before), after, SERVICE)
                .into_iter()
                .map(|events| events.kind)
                .collect::<Vec<_>>()
        };
        let exit = TaskExit { tail: String::new(), ..backoff().last_exit.expect("it ended") };
        let next = AfterExit::Restart { wait: Some(Duration::from_secs(2)), window: Some((2, 4)) };
        let first = StatusEventKind::Exited { attempt: 1, exit: exit.clone(), next };
        assert_eq!(kinds(&running(1), &backoff()), [first]);
        let again = TaskStatus { last_exit: backoff().last_exit, ..running(2) };
        let started = StatusEventKind::Started { pid: 102, attempt: 2, at: Some(Timestamp(1)) };
        assert_eq!(kinds(&backoff(), &again), std::slice::from_ref(&started));
        let next = AfterExit::Restart { wait: None, window: Some((2, 4)) };
        assert_eq!(
            kinds(&running(1), &again),
            [StatusEventKind::Exited { attempt: 1, exit, next }, started],
            "the exit belongs to the previous attempt"
        );
    }

    #[test]
    fn stop_during_backoff_is_not_a_second_exit() {
        let stopped =
            Some(TaskExit { ran: Duration::ZERO, ..end(ExitReason::Stopped, 11_000).expect("an end") });
        let after = TaskStatus { phase: TaskPhase::Ended, last_exit: stopped, ..backoff() };
        let event = StatusEvent { kind: StatusEventKind::Stopped, text: "stopped".to_owned() };
        assert_eq!(status_events(Some(&backoff()), &after, SERVICE), [event]);
    }

    #[test]
    fn durations_are_rounded() {
        let cases = [(0, "0ms"), (250, "250ms"), (1000, "1s"), (1099, "1s"), (2500, "2.5s"), (61_000, "61s")];
        for (millis, shown) in cases {
            assert_eq!(short_duration(Duration::from_millis(millis)), shown);
        }
        assert_eq!(short_duration(Duration::from_secs(180)), "3m");
        assert_eq!(short_duration(Duration::from_hours(3 * 24)), "3d");
    }
}
