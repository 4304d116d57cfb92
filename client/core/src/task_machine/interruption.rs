//! Attributes exits to a reboot, and counts repeated interruptions.

use std::time::Duration;

use proto::model::{ExitReason, TaskExit};
use proto::time::BootTime;

use super::{Phase, TaskPolicy, TaskState};

/// Interruptions that are less than this apart count as a loop. It exceeds the longest delay in [`crate::resume`].
const LOOP_GAP: Duration = Duration::from_mins(15);

/// SIGHUP, SIGKILL and SIGTERM, which an init system sends at shutdown.
const SHUTDOWN_SIGNALS: [i32; 3] = [1, 9, 15];

impl TaskState {
    /// Adjusts a state that was saved during an earlier boot.
    pub fn record_reboot(&mut self, now: BootTime) {
        self.restarts = self.restarts.after_reboot();
        self.pid = 0;
        self.phase = match self.phase {
            Phase::Backoff(_) => Phase::Backoff(now),
            // Successful starts are not persisted, so the task may have been running.
            Phase::Starting => Phase::Running,
            phase => phase,
        };
        self.is_from_earlier_boot = self.phase == Phase::Running;
    }
}

/// Returns whether an exit that the agent finds after a reboot is the effect of the shutdown. The executor or Docker may
/// have recorded it. Any other exit happened while the agent was down, and keeps its reason.
pub(super) fn is_caused_by_reboot(reason: &ExitReason, rules: TaskPolicy<'_>) -> bool {
    match reason {
        // The agent does not save the stops of a host shutdown.
        ExitReason::Unknown | ExitReason::Stopped | ExitReason::DockerRestarted => true,
        ExitReason::Signal(number) => SHUTDOWN_SIGNALS.contains(number),
        ExitReason::Exit(0) => rules.resumes || rules.restart_on_success,
        // Shells and the JVM report a signal as 128 + N.
        ExitReason::Exit(code) => SHUTDOWN_SIGNALS.contains(&code.saturating_sub(128)),
        _ => false,
    }
}

/// Returns the value of [`TaskState::interruptions`] after `exit`.
pub(super) fn count(before: &TaskState, exit: &TaskExit) -> u32 {
    let is_repeated = before.last_exit.as_ref().is_some_and(|last| exit.at.since(last.at) < LOOP_GAP);
    match (exit.reason.is_interruption(), is_repeated) {
        (false, _) => 0,
        (true, false) => 1,
        (true, true) => before.interruptions.saturating_add(1),
    }
}
