//! Terminates a command whose caller disconnected: first SIGHUP, then SIGKILL to its whole session.

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::{Pid, getsid};

/// Sends SIGHUP to the command's process group, as closing a terminal would.
///
/// The command must not have been reaped yet, because its PID only identifies its group and session until
/// then.
pub(super) fn hang_up(leader: u32) {
    // The command may already have exited.
    let _ = killpg(pid(leader), Signal::SIGHUP);
}

/// Sends SIGKILL to every process in the command's session, including those in other process groups. See
/// [`hang_up`].
pub(super) fn kill_session(leader: u32) {
    let leader = pid(leader);
    let pids = executor::processes().map(pid);
    for member in pids.filter(|candidate| getsid(Some(*candidate)) == Ok(leader)) {
        let _ = kill(member, Signal::SIGKILL);
    }
}

fn pid(number: u32) -> Pid {
    Pid::from_raw(number as i32)
}
