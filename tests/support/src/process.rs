//! Inspects processes on this host through `/proc`.

use std::path::Path;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Returns whether a process exists and is not a zombie.
#[must_use]
pub fn is_alive(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let state = stat.rsplit(") ").next().and_then(|rest| rest.chars().next());
    state.is_some_and(|state| state != 'Z' && state != 'X')
}

/// Sends a signal. Does nothing if the process no longer exists.
pub fn signal(pid: u32, signal: Signal) {
    kill(Pid::from_raw(pid as i32), signal).ok();
}

/// Raises this process's soft limit for open files, which is usually 1,024, to the hard limit. Call it after starting
/// the daemons, which must raise their own limits.
///
/// # Panics
/// If the limit cannot be changed.
pub fn raise_open_file_limit() {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).expect("read the limit");
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).expect("raise the limit");
}

/// Returns the processes whose command line or environment contains `path`, or whose working directory is
/// below it.
#[must_use]
pub fn mentioning(path: &Path) -> Vec<u32> {
    let needle = path.to_string_lossy().into_owned().into_bytes();
    let contains_path = |file: String| {
        let bytes = std::fs::read(file).unwrap_or_default();
        bytes.windows(needle.len()).any(|window| window == needle)
    };
    // Some programs, such as nginx, overwrite their environment with their process title.
    let has_cwd_below =
        |pid: u32| std::fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|dir| dir.starts_with(path));
    let pids = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = pids.filter_map(|entry| entry.file_name().to_string_lossy().parse::<u32>().ok());
    let me = std::process::id();
    pids.filter(|pid| *pid != me && is_alive(*pid))
        .filter(|pid| {
            contains_path(format!("/proc/{pid}/cmdline"))
                || contains_path(format!("/proc/{pid}/environ"))
                || has_cwd_below(*pid)
        })
        .collect()
}

/// Repeatedly kills the processes that `mentioning` finds, until none remain or 200 rounds have passed.
pub fn kill_mentioning(path: &Path) {
    let mut remaining = Vec::new();
    for _ in 0..200 {
        // An exiting process loses its command line before it releases its locks and ports.
        remaining.retain(|pid| has_live_thread(*pid));
        for pid in mentioning(path) {
            signal(pid, Signal::SIGKILL);
            remaining.push(pid);
        }

        if remaining.is_empty() {
            return;
        }
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
}

fn has_live_thread(pid: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads.filter_map(|entry| entry.file_name().to_string_lossy().parse().ok()).any(is_alive)
}

/// Returns the resident heap and stack memory of a process in bytes, or `None` when it has exited. Code pages are left out, because their
/// number depends on the build profile.
#[must_use]
pub fn anonymous_memory(pid: u32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kib << 10)
}

/// Fails the test unless it runs as root.
///
/// # Panics
/// When the user is not root.
#[track_caller]
pub fn require_root() {
    assert!(nix::unistd::geteuid().is_root(), "this test needs root");
}
