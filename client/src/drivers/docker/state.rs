//! Combines the reports of Docker and the executor into the exit result of a container.

use bollard::models::ContainerState;
use proto::time::Timestamp;

use crate::drivers::{AttemptId, EndCause, Ended};

/// The exit code of whoever was ended by SIGKILL.
const KILLED: i64 = 128 + libc::SIGKILL as i64;
/// What an engine says that does not know: the container ended while it was away.
const UNKNOWN: i64 = 255;

/// Returns the wall time of a text of the engine in ms; the year 1 stands for never.
pub(super) fn time_of(text: Option<&String>) -> Option<u64> {
    let at: Timestamp = text?.parse().ok()?;
    (at.0 > 0).then_some(at.0)
}

/// Returns the end of an attempt. `kept` is what the executor saw of it, if it did: whether a stop was asked for, its own signals, the
/// time. Without the engine's word (`state`) the end is as the executor says; what it did not do itself nobody knows.
pub(super) fn end_of(id: &AttemptId, state: Option<&ContainerState>, kept: Option<&Ended>) -> Ended {
    let started = state.and_then(|state| time_of(state.started_at.as_ref()));
    let finished = state.and_then(|state| time_of(state.finished_at.as_ref()));
    let at_ms = kept.map(|kept| kept.at_ms).or(finished).unwrap_or(0);
    let ran_ms = match (kept, started) {
        (Some(kept), _) => kept.ran_ms,
        (None, Some(started)) => at_ms.saturating_sub(started),
        (None, None) => 0,
    };
    Ended {
        id: id.clone(),
        cause: cause_of(state, kept),
        stopped_by_us: kept.is_some_and(|kept| kept.stopped_by_us),
        at_ms,
        ran_ms,
        tail: String::new(),
        dropped_bytes: 0,
    }
}

fn cause_of(state: Option<&ContainerState>, kept: Option<&Ended>) -> EndCause {
    let ours = kept.map_or(EndCause::Lost, |kept| kept.cause);
    let Some(state) = state else { return ours };
    let code = state.exit_code.unwrap_or(UNKNOWN);
    match ours {
        // However it ended after that: it did so because of its fence.
        EndCause::Lease => EndCause::Lease,
        EndCause::Killed if code == KILLED => EndCause::Killed,
        _ if code == KILLED && state.oom_killed == Some(true) => EndCause::Oom,
        _ => match i32::try_from(code) {
            // An engine tells a signal as a shell does; programs that exit so by themselves mean the same.
            Ok(code) if (129..=128 + 64).contains(&code) => EndCause::Signal(code - 128),
            Ok(code) => EndCause::Exit(code),
            Err(_) => EndCause::Lost,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id() -> AttemptId {
        AttemptId { alloc: 1, task: "web".into(), attempt: 1 }
    }

    fn kept(cause: EndCause, stopped_by_us: bool) -> Ended {
        Ended {
            id: id(),
            cause,
            stopped_by_us,
            at_ms: 9_000,
            ran_ms: 500,
            tail: String::new(),
            dropped_bytes: 0,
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
    fn the_engine_knows_the_code_and_the_executor_what_it_did() {
        let cause = |code, kept: Option<&Ended>| end_of(&id(), Some(&exited(code)), kept).cause;
        assert_eq!(cause(7, Some(&kept(EndCause::Lost, false))), EndCause::Exit(7));
        assert_eq!(cause(143, Some(&kept(EndCause::Lost, true))), EndCause::Signal(15));
        assert_eq!(cause(137, Some(&kept(EndCause::Killed, true))), EndCause::Killed);
        assert_eq!(
            cause(0, Some(&kept(EndCause::Killed, true))),
            EndCause::Exit(0),
            "it was faster than the kill"
        );
        assert_eq!(cause(0, Some(&kept(EndCause::Lease, false))), EndCause::Lease);
        assert_eq!(cause(137, None), EndCause::Signal(9));
    }

    #[test]
    fn the_kernel_ends_for_memory_only_who_was_killed() {
        let oom = |code| ContainerState { oom_killed: Some(true), ..exited(code) };
        assert_eq!(end_of(&id(), Some(&oom(137)), None).cause, EndCause::Oom);
        assert_eq!(end_of(&id(), Some(&oom(3)), None).cause, EndCause::Exit(3), "a child of it was");
    }

    #[test]
    fn what_only_one_of_them_saw_is_told_by_that_one() {
        let end = end_of(&id(), Some(&exited(0)), None);
        assert_eq!((end.at_ms, end.ran_ms), (1_767_225_602_123, 1_623));
        let end = end_of(&id(), None, Some(&kept(EndCause::Lost, false)));
        assert_eq!((end.cause, end.at_ms, end.ran_ms), (EndCause::Lost, 9_000, 500));
    }

    #[test]
    fn never_is_no_time() {
        assert_eq!(time_of(Some(&"0001-01-01T00:00:00Z".to_owned())), None);
        assert_eq!(time_of(None), None);
    }
}
