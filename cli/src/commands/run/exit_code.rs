//! `--exit-code`: derives the command's exit code from a failed task.

use std::cmp::Reverse;

use proto::model::{AllocState, ExitReason};

use super::report::{FollowResult, Report};
use crate::exit::Exit;
use crate::follow::{Outcome, failed_exit};

/// A shell reports a process that was killed by a signal as this number plus the signal's.
const SIGNAL_BASE: i32 = 128;
/// The code for SIGKILL, which the OOM killer sends.
const KILLED: u8 = 137;
/// The code of timeout(1).
const TIMED_OUT: u8 = 124;
/// The code of a shell that cannot find a command.
const NOT_STARTED: u8 = 127;

/// Returns the exit code of the first failed task, ordered by allocation name. Uses shell conventions for
/// signals, timeouts and start failures.
pub(super) fn task_exit_code(reports: &[Report]) -> Option<u8> {
    let allocs = reports.iter().filter_map(|report| report.last.as_ref()).flat_map(|status| &status.allocs);
    let mut failed: Vec<_> = allocs.filter(|alloc| alloc.state == AllocState::Failed).collect();
    failed.sort_by_key(|alloc| (alloc.name.clone(), Reverse(alloc.ended_at)));
    let exits = failed.iter().flat_map(|alloc| &alloc.tasks).filter_map(failed_exit);

    // A failed start ends the wait while the allocation is still being retried. That allocation is not in
    // `failed`, so the reason comes from the report.
    let reported = reports.iter().filter_map(|report| match &report.result {
        FollowResult::Finished(Outcome::Failed(failure)) => failure.reason.as_ref(),
        _ => None,
    });
    let failed_starts = reported.filter(|reason| matches!(reason, ExitReason::StartFailed { .. }));

    exits.map(|exit| &exit.reason).chain(failed_starts).map(shell_exit_code).next()
}

fn shell_exit_code(reason: &ExitReason) -> u8 {
    match reason {
        ExitReason::Exit(code) => u8::try_from(*code).unwrap_or(Exit::FAILED.0),
        ExitReason::Signal(number) => u8::try_from(SIGNAL_BASE + *number).unwrap_or(Exit::FAILED.0),
        ExitReason::Oom(_) => KILLED,
        ExitReason::Timeout => TIMED_OUT,
        ExitReason::StartFailed { .. } => NOT_STARTED,
        _ => Exit::FAILED.0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_reasons_map_to_shell_exit_codes() {
        assert_eq!(shell_exit_code(&ExitReason::Exit(7)), 7);
        assert_eq!(shell_exit_code(&ExitReason::Signal(9)), 137);
        assert_eq!(shell_exit_code(&ExitReason::Timeout), 124);
        assert_eq!(shell_exit_code(&ExitReason::CheckFailed { message: String::new() }), 1);
    }
}
