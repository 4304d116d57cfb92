//! Kills the leaked processes of a stopped or removed container.
//!
//! If Docker dies during a start, it forgets that the container runs and later removes it without stopping
//! it. The program would then run beside the next attempt (seen with Docker 20.10).

use std::fs;
use std::io::ErrorKind;
use std::time::Duration;

use executor::processes;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

/// Maximum number of scans for processes. They die quickly but may fork first.
const MAX_SCANS: u32 = 200;
const SCAN_INTERVAL: Duration = Duration::from_millis(5);
/// Minimum length of a container ID. Docker shows 12 of the 64 characters. An empty ID would match every
/// cgroup.
const MIN_ID_LEN: usize = 12;

/// Kills all processes of a container, given its Docker ID, and waits until they are gone. Returns
/// `false` if any survive for a second.
pub(super) async fn kill_all(container: &str) -> bool {
    for scan in 0..MAX_SCANS {
        let remaining = members(container);
        if remaining.is_empty() {
            return true;
        }
        if scan == 0 {
            tracing::warn!(container, "killing processes of a container that Docker lost track of");
        }
        for pid in remaining {
            // If this fails, the next scan finds the process again.
            let _ = signal(pid, container, Signal::KILL);
        }
        tokio::time::sleep(SCAN_INTERVAL).await;
    }
    false
}

fn members(container: &str) -> Vec<Pid> {
    let pids = processes().filter_map(|pid| Pid::from_raw(i32::try_from(pid).ok()?));
    pids.filter(|pid| is_member(*pid, container)).collect()
}

/// Returns whether a live process is in one of the container's cgroups, which Docker names after the
/// container ID.
pub(super) fn is_member(pid: Pid, container: &str) -> bool {
    let proc_path = |name: &str| format!("/proc/{}/{name}", pid.as_raw_nonzero());
    let has_ended =
        || fs::read_link(proc_path("exe")).is_err_and(|error| error.kind() == ErrorKind::NotFound);
    container.len() >= MIN_ID_LEN
        && fs::read_to_string(proc_path("cgroup")).is_ok_and(|groups| groups.contains(container))
        && !has_ended()
}

/// Signals a process if it belongs to the container.
pub(super) fn signal(pid: Pid, container: &str, signal: Signal) -> rustix::io::Result<()> {
    // The PID may have been reused, so check while holding the pidfd.
    let pidfd = pidfd_open(pid, PidfdFlags::empty())?;
    if is_member(pid, container) { pidfd_send_signal(pidfd, signal) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_container_id_matches_no_process() {
        assert_eq!(members(""), [], "an empty string is a substring of every cgroup name");
    }
}
