//! Combines the reports of Docker and the executor into the exit result of a container.

use bollard::models::ContainerState;
use executor::protocol::OomKills;
use proto::time::Timestamp;

use crate::drivers::{AttemptId, ExitCause, Exited};

/// Exit code of a process that was killed by SIGKILL.
const KILLED: i64 = 128 + libc::SIGKILL as i64;
/// Exit code that Docker reports if the container exited while the daemon was down.
const UNKNOWN: i64 = 255;

/// Parses a Docker timestamp to Unix milliseconds. Returns `None` for year 1, which means never.
pub(super) fn parse_time(text: Option<&String>) -> Option<u64> {
    let at: Timestamp = text?.parse().ok()?;
    (at.0 > 0).then_some(at.0)
}

/// Builds the exit result of an attempt.
///
/// `observed` is the executor's report, if any: whether a stop was requested, the signals that it sent, and
/// the times. Without Docker's `state`, the cause is only known if the executor killed the process.
pub(super) fn exit_result(
    id: &AttemptId,
    state: Option<&ContainerState>,
    observed: Option<&Exited>,
) -> Exited {
    let started = state.and_then(|state| parse_time(state.started_at.as_ref()));
    let finished = state.and_then(|state| parse_time(state.finished_at.as_ref()));
    let at_ms = observed.map(|observed| observed.at_ms).or(finished).unwrap_or(0);
    let ran_ms = match (observed, started) {
        (Some(observed), _) => observed.ran_ms,
        (None, Some(started)) => at_ms.saturating_sub(started),
        (None, None) => 0,
    };
    Exited {
        id: id.clone(),
        cause: exit_cause(state, observed),
        stop_requested: observed.is_some_and(|observed| observed.stop_requested),
        at_ms,
        ran_ms,
        tail: String::new(),
        dropped_bytes: 0,
        oom_kills: oom_kills(state, observed),
    }
}

/// Returns the kills that the executor counted. If it found none, for example because the container exited at once,
/// Docker may know that there was one.
fn oom_kills(state: Option<&ContainerState>, observed: Option<&Exited>) -> OomKills {
    let has_kill = state.is_some_and(|state| state.oom_killed == Some(true));
    let of_docker = OomKills { count: has_kill.into(), node_exhausted: false, preceded_exit: has_kill };
    observed.map(|observed| observed.oom_kills).filter(|kills| kills.count > 0).unwrap_or(of_docker)
}

/// Corrects the exit of a container that ended together with the executor, as in a power failure. Docker then reports
/// a code that the program never returned.
pub(super) fn unwitnessed(exit: Exited) -> Exited {
    match exit.cause {
        ExitCause::Exit(code) if i64::from(code) == UNKNOWN => Exited { cause: ExitCause::Lost, ..exit },
        _ => exit,
    }
}

fn exit_cause(state: Option<&ContainerState>, observed: Option<&Exited>) -> ExitCause {
    let executor_cause = observed.map_or(ExitCause::Lost, |observed| observed.cause);
    let Some(state) = state else { return executor_cause };
    let code = state.exit_code.unwrap_or(UNKNOWN);
    match executor_cause {
        // A fenced container counts as fenced, whatever its exit code.
        ExitCause::Lease => ExitCause::Lease,
        ExitCause::Killed if code == KILLED => ExitCause::Killed,
        _ if code == KILLED && oom_kills(Some(state), observed).preceded_exit => ExitCause::Oom,
        _ => match i32::try_from(code) {
            // Docker reports a signal as 128 + N, like a shell. Programs that exit with such a code mean the
            // same.
            Ok(code) if (129..=128 + 64).contains(&code) => ExitCause::Signal(code - 128),
            Ok(code) => ExitCause::Exit(code),
            Err(_) => ExitCause::Lost,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id() -> AttemptId {
        AttemptId { alloc: 1, task: "web".into(), attempt: 1 }
    }

    fn executor_exit(cause: ExitCause, stop_requested: bool) -> Exited {
        Exited {
            id: id(),
            cause,
            stop_requested,
            at_ms: 9_000,
            ran_ms: 500,
            tail: String::new(),
            dropped_bytes: 0,
            oom_kills: OomKills::default(),
        }
    }

    fn exited(code: i64) -> ContainerState {
        ContainerState {
            exit_code: Some(code),
            started_at: Some("2026-01-01T00:00:00.5Z".into()),
            finished_at: Some("2026-01-01T00:00:02.123456789Z".into()),
            ..ContainerState::default()
        }
    }

    #[test]
    fn cause_combines_docker_exit_code_and_executor_action() {
        let cause = |code, observed: Option<&Exited>| exit_result(&id(), Some(&exited(code)), observed).cause;
        assert_eq!(cause(7, Some(&executor_exit(ExitCause::Lost, false))), ExitCause::Exit(7));
        assert_eq!(cause(143, Some(&executor_exit(ExitCause::Lost, true))), ExitCause::Signal(15));
        assert_eq!(cause(137, Some(&executor_exit(ExitCause::Killed, true))), ExitCause::Killed);
        assert_eq!(
            cause(0, Some(&executor_exit(ExitCause::Killed, true))),
            ExitCause::Exit(0),
            "it exited before the kill"
        );
        assert_eq!(cause(0, Some(&executor_exit(ExitCause::Lease, false))), ExitCause::Lease);
        assert_eq!(cause(137, None), ExitCause::Signal(9));
    }

    #[test]
    fn oom_is_reported_only_if_main_process_was_killed() {
        let oom = |code| ContainerState { oom_killed: Some(true), ..exited(code) };
        assert_eq!(exit_result(&id(), Some(&oom(137)), None).cause, ExitCause::Oom);
        assert_eq!(
            exit_result(&id(), Some(&oom(3)), None).cause,
            ExitCause::Exit(3),
            "only a child process was killed"
        );
        assert_eq!(exit_result(&id(), Some(&oom(3)), None).oom_kills.count, 1);
        let earlier = OomKills { count: 2, node_exhausted: false, preceded_exit: false };
        let observed = Exited { oom_kills: earlier, ..executor_exit(ExitCause::Lost, false) };
        let exit = exit_result(&id(), Some(&oom(137)), Some(&observed));
        assert_eq!(
            (exit.cause, exit.oom_kills),
            (ExitCause::Signal(9), earlier),
            "workers were killed long ago"
        );
    }

    #[test]
    fn exit_is_built_from_either_source_alone() {
        let exit = exit_result(&id(), Some(&exited(0)), None);
        assert_eq!((exit.at_ms, exit.ran_ms), (1_767_225_602_123, 1_623));
        let exit = exit_result(&id(), None, Some(&executor_exit(ExitCause::Lost, false)));
        assert_eq!((exit.cause, exit.at_ms, exit.ran_ms), (ExitCause::Lost, 9_000, 500));
    }

    #[test]
    fn year_one_parses_as_none() {
        assert_eq!(parse_time(Some(&"0001-01-01T00:00:00Z".to_owned())), None);
        assert_eq!(parse_time(None), None);
    }
}
