//! Kills the leaked processes of a removed container.
//!
//! If Docker dies during a start, it forgets that the container runs and later removes it without stopping
//! it. The program would then run beside the next attempt (seen with Docker 20.10).

use std::fs;
use std::io::ErrorKind;
use std::time::Duration;

use executor::processes;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

/// How often it is looked for its processes: they die within moments, and may fork before.
const LOOKS: u32 = 200;
/// Between two looks.
const BETWEEN: Duration = Duration::from_millis(5);
/// The least characters of a number that names one container: engines show so many, and have 64. An empty one would be in every group.
const NAMES_ONE: usize = 12;

/// Kills all processes of a removed container, named by the engine's number, and returns when there is none. What does not die within a second stays,
/// and is told of.
pub(super) async fn end(container: &str) {
    for look in 0..LOOKS {
        let left = members(container);
        if left.is_empty() {
            return;
        }
        if look == 0 {
            tracing::warn!(
                container,
                "it was removed and ran on, because its engine had forgotten its start: killed"
            );
        }
        left.into_iter().for_each(|pid| kill(pid, container));
        tokio::time::sleep(BETWEEN).await;
    }
    tracing::error!(container, "it was removed, and its processes cannot be ended");
}

fn members(container: &str) -> Vec<Pid> {
    let pids = processes().filter_map(|pid| Pid::from_raw(i32::try_from(pid).ok()?));
    pids.filter(|pid| is_member(*pid, container)).collect()
}

/// Whether a process is in a control group of that container, which every engine names after its number. One that has ended is in none.
fn is_member(pid: Pid, container: &str) -> bool {
    let of = |name: &str| format!("/proc/{}/{name}", pid.as_raw_nonzero());
    let has_ended = || fs::read_link(of("exe")).is_err_and(|error| error.kind() == ErrorKind::NotFound);
    container.len() >= NAMES_ONE
        && fs::read_to_string(of("cgroup")).is_ok_and(|groups| groups.contains(container))
        && !has_ended()
}

fn kill(pid: Pid, container: &str) {
    // Its number may be another's by now, but not while it is held.
    if let Ok(held) = pidfd_open(pid, PidfdFlags::empty())
        && is_member(pid, container)
    {
        // Who may not, finds it still there.
        let _ = pidfd_send_signal(held, Signal::KILL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_that_names_none_has_no_processes() {
        assert_eq!(members(""), [], "an empty text is in the name of every group");
    }
}
