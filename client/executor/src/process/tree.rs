//! Finds the processes of an attempt through `/proc` when cgroups are unavailable.
//!
//! The reaper is a subreaper, so orphans become its children. An orphan and its descendants belong to the
//! attempt whose session, process group or environment mark it carries. A process that starts a new session,
//! clears its environment and loses its parents cannot be attributed. Cgroups do not have this gap.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read as _};

use procfs::FromRead as _;
use procfs::process::Stat;

/// The environment variable that marks every process of an attempt. Its value is `EXECUTOR.SLOT`, followed by
/// the stop signal and the stop timeout in milliseconds.
pub(crate) const MARK: &str = "MINIJOB_MARK";

#[derive(Debug, Clone, Copy)]
pub(crate) struct Root<'a> {
    /// The PID of the main process, which is also its session and process group ID.
    pub(crate) main: u32,
    /// Whether the main process has not been reaped yet.
    pub(crate) alive: bool,
    /// The value of the mark in the attempt's environment.
    pub(crate) mark: &'a str,
}

/// Returns the running processes of an attempt. `is_other` identifies children of the reaper that belong
/// elsewhere, such as other main processes.
pub(crate) fn members(root: Root<'_>, reaper: u32, is_other: impl Fn(u32) -> bool) -> Vec<u32> {
    let mut table = ChildTable::default();
    let mut found = Vec::new();
    if root.alive {
        found.push(root.main);
    }
    for orphan in table.children(reaper) {
        if orphan != root.main && !is_other(orphan) && belongs(orphan, root) {
            found.push(orphan);
        }
    }
    // Breadth-first search: the list grows during the iteration.
    let mut seen: BTreeSet<u32> = found.iter().copied().collect();
    let mut next = 0;
    while let Some(&pid) = found.get(next) {
        found.extend(table.children(pid).into_iter().filter(|child| seen.insert(*child)));
        next += 1;
    }
    found.retain(|&pid| is_running(pid));
    found
}

/// Returns all running processes on the host that have `mark`. Used for attempts that outlived their reaper.
pub(crate) fn marked(mark: &str) -> Vec<u32> {
    all().filter(|&pid| has_mark(pid, mark) && is_running(pid)).collect()
}

/// Sends `signal` to a process. Does nothing if the process is gone.
pub(crate) fn signal(pid: u32, signal: i32) {
    // Never signal PID 0 (the caller's process group) or PID 1. Either would be the result of bad data.
    if pid > 1 {
        // SAFETY: The call takes no pointers. `nix` cannot be used because it has no real-time signals.
        unsafe { libc::kill(pid as i32, signal) };
    }
}

/// Sends `signal` to a process group. Returns `false` if no process received it.
pub(crate) fn signal_group(group: u32, signal: i32) -> bool {
    // SAFETY: The call takes no pointers. `nix` cannot be used because it has no real-time signals.
    group > 1 && unsafe { libc::kill(-(group as i32), signal) } == 0
}

fn belongs(pid: u32, root: Root<'_>) -> bool {
    stat(pid).is_some_and(|stat| [stat.session, stat.pgrp].contains(&(root.main as i32)))
        || has_mark(pid, root.mark)
}

fn has_mark(pid: u32, mark: &str) -> bool {
    let mut environment = Vec::new();
    // The environment reads as empty for a moment during `exec`, so retry. Kernel threads never have one, and
    // are recognized by their missing executable.
    for _ in 0..10 {
        environment = read_environ(pid).unwrap_or_default();
        if !environment.is_empty() || fs::read_link(format!("/proc/{pid}/exe")).is_err() {
            break;
        }
        std::thread::sleep(std::time::Duration::from_micros(100));
    }
    let entries = environment.split(|&byte| byte == 0);
    let mut values = entries.filter_map(|entry| entry.strip_prefix(MARK.as_bytes())?.strip_prefix(b"="));
    values.any(|value| value.split(|&byte| byte == b' ').next() == Some(mark.as_bytes()))
}

/// Reads `/proc/PID/environ`, up to the kernel's limit for `exec`. With `PR_SET_MM_MAP`, any process can make the
/// file as large as its address space.
///
/// # Errors
/// If the process is gone, or this process may not inspect it.
pub fn read_environ(pid: u32) -> io::Result<Vec<u8>> {
    const MAX_BYTES: u64 = 6 << 20;
    let mut bytes = Vec::new();
    fs::File::open(format!("/proc/{pid}/environ"))?.take(MAX_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reads `/proc/PID/stat`. Returns `None` if the process does not exist.
pub(crate) fn stat(pid: u32) -> Option<Stat> {
    Stat::from_file(format!("/proc/{pid}/stat")).ok()
}

/// Whether the process exists and is not a zombie.
fn is_running(pid: u32) -> bool {
    stat(pid).is_some_and(|stat| !matches!(stat.state, 'Z' | 'X' | 'x'))
}

/// Returns the start time of a process in clock ticks since boot. With the pid, it identifies the process.
pub fn start_ticks(pid: u32) -> Option<u64> {
    stat(pid).map(|stat| stat.starttime)
}

pub fn all() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten();
    entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
}

/// Looks up the children of a process. Falls back to one scan of `/proc` if the kernel lacks
/// `CONFIG_PROC_CHILDREN`.
#[derive(Default)]
struct ChildTable {
    scanned: Option<BTreeMap<u32, Vec<u32>>>,
}

impl ChildTable {
    fn children(&mut self, pid: u32) -> Vec<u32> {
        if self.scanned.is_none()
            && let Some(children) = listed_children(pid)
        {
            return children;
        }
        let table = self.scanned.get_or_insert_with(|| {
            let mut table: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
            for pid in all() {
                if let Some(stat) = stat(pid) {
                    table.entry(stat.ppid as u32).or_default().push(pid);
                }
            }
            table
        });
        table.get(&pid).cloned().unwrap_or_default()
    }
}

/// Returns the children of all threads of `pid`, or `None` if the kernel does not list children.
fn listed_children(pid: u32) -> Option<Vec<u32>> {
    let Ok(threads) = fs::read_dir(format!("/proc/{pid}/task")) else { return Some(Vec::new()) };
    let mut children = Vec::new();
    for thread in threads.flatten() {
        match fs::read_to_string(thread.path().join("children")) {
            Ok(text) => children.extend(text.split_whitespace().filter_map(|pid| pid.parse::<u32>().ok())),
            // Either the thread has exited or the kernel has no such file. Check this process's own file to
            // tell which.
            Err(_) if fs::metadata("/proc/thread-self/children").is_ok() => {}
            Err(_) => return None,
        }
    }
    Some(children)
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn finds_descendants_of_the_main_process() {
        let mut shell = Command::new("/bin/sh")
            .args(["-c", "sleep 60 & sleep 60 & wait"])
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let root = Root { main: shell.id(), alive: true, mark: "no.such" };
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(10);
        let found = loop {
            let found = members(root, std::process::id(), |_| false);
            if found.len() == 3 {
                break found;
            }
            assert!(
                std::time::Instant::now() < deadline,
                "expected the shell and two sleeps, found {found:?}"
            );
            std::thread::yield_now();
        };
        for pid in found {
            signal(pid, libc::SIGKILL);
        }
        shell.wait().unwrap();
    }

    #[test]
    fn finds_marked_process_outside_the_tree() {
        let mark = format!("test.{}", std::process::id());
        let mut sleep =
            Command::new("/bin/sleep").arg("60").env(super::super::tree::MARK, &mark).spawn().unwrap();
        assert_eq!(marked(&mark), [sleep.id()], "the mark {mark}");
        sleep.kill().unwrap();
        sleep.wait().unwrap();
    }
}
