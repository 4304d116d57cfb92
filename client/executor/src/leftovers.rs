//! Finds and stops the tasks of an earlier executor of the same data directory path.
//!
//! Such tasks remain when the data directory is deleted or replaced by a copy while they run. Nothing on disk
//! describes them, so they are found through `/proc`. The first half of an executor's name is a hash of the
//! path, and the name appears in each task's cgroup and in its environment mark. A task that has neither is
//! still a child of its reaper.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Read as _;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proto::ids::AllocId;

use crate::process::tree;

/// The name of the file that a reaper keeps locked.
pub(crate) const LOCK_FILE: &str = "executor.lock";

/// The longest stop timeout that is taken from a mark, which any process can forge.
const STOP_TIMEOUT_MAX: Duration = Duration::from_secs(600);

/// What a running process reveals about its task. A process may have erased any of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskFacts {
    pub alloc: Option<AllocId>,
    pub job: Option<String>,
    pub task: Option<String>,
    /// The stop signal and the time until SIGKILL.
    pub stop: Option<(i32, Duration)>,
}

impl TaskFacts {
    /// Reads the environment of a process. The working directory serves as a fallback.
    #[must_use]
    pub fn of(pid: u32) -> Self {
        let environment = environment(pid);
        let get = |name: &str| variable(&environment, name);
        let workdir = fs::read_link(format!("/proc/{pid}/cwd")).unwrap_or_default();
        let workdir = workdir.to_string_lossy();
        let below = workdir.trim_end_matches(" (deleted)").rsplit_once("/allocs/").map(|(_, below)| below);
        let part = |at| below?.split('/').nth(at).map(str::to_owned);
        let stop = |mark: String| {
            let mut words = mark.split(' ').skip(1);
            let (signal, millis) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
            Some((signal, Duration::from_millis(millis).min(STOP_TIMEOUT_MAX)))
        };
        Self {
            alloc: get("MINIJOB_ALLOC_ID").or_else(|| part(0)).and_then(|id| id.parse().ok()),
            job: get("MINIJOB_JOB"),
            task: get("MINIJOB_TASK").or_else(|| part(2)),
            stop: get(tree::MARK).and_then(stop),
        }
    }
}

/// The processes of one task of an earlier executor.
#[derive(Clone, Debug)]
pub struct Leftover {
    /// The oldest process, which is the main process unless that has exited.
    pub pid: u32,
    pub facts: TaskFacts,
    /// The attempt as `EXECUTOR.SLOT`, if a cgroup or a mark names it.
    key: Option<String>,
    /// The start time of each known process, by PID. It guards against PID reuse.
    members: BTreeMap<u32, u64>,
}

impl Leftover {
    /// Sends the stop signal to the main process and its process group.
    pub fn request_stop(&self, signal: i32) {
        if self.has(self.pid) && !tree::signal_group(self.pid, signal) {
            self.signal_all(signal);
        }
        // A suspended process cannot handle the signal.
        self.signal_all(libc::SIGCONT);
    }

    /// Sends a signal to every known process.
    pub fn signal_all(&self, signal: i32) {
        self.members.keys().filter(|pid| self.has(**pid)).for_each(|pid| tree::signal(*pid, signal));
    }

    /// Returns whether the main process was still running at the last scan.
    #[must_use]
    pub fn has_main(&self) -> bool {
        self.members.contains_key(&self.pid)
    }

    /// Returns whether any process was still running at the last scan.
    #[must_use]
    pub fn is_running(&self) -> bool {
        !self.members.is_empty()
    }

    fn has(&self, pid: u32) -> bool {
        tree::start_ticks(pid).is_some_and(|ticks| self.members.get(&pid) == Some(&ticks))
    }

    /// Drops the processes that have exited, and adds new ones with the same key, parent or session.
    fn refresh(&mut self, all: &[Process]) {
        let is_known = |process: &&Process| {
            self.members.get(&process.pid) == Some(&process.ticks)
                || (process.key.is_some() && process.key == self.key)
        };
        self.members = all.iter().filter(is_known).map(|process| (process.pid, process.ticks)).collect();
        // Parents come before their children, because `all` is ordered by start time.
        for process in all.iter().filter(|process| process.key.is_none() && !process.is_supervisor) {
            if self.members.contains_key(&process.parent) || self.members.contains_key(&process.session) {
                self.members.insert(process.pid, process.ticks);
            }
        }
    }
}

struct Process {
    pid: u32,
    parent: u32,
    session: u32,
    ticks: u64,
    /// Whether this is a reaper or an executor.
    is_supervisor: bool,
    key: Option<String>,
}

/// Returns the part of an executor's name that identifies the path of its data directory.
pub(crate) fn owner_prefix(data_dir: &Path) -> String {
    format!("{:08x}", crc32fast::hash(data_dir.as_os_str().as_encoded_bytes()))
}

/// Returns the tasks of earlier executors of the canonical path `data_dir`. `current` names the executor that
/// serves it now. Reads three files per process on the host.
#[must_use]
pub fn find(data_dir: &Path, current: &str) -> Vec<Leftover> {
    let prefix = owner_prefix(data_dir);
    find_by(data_dir, |name, is_in_use| name != current && name.starts_with(&prefix) && !is_in_use())
}

/// Returns the tasks of the executor `name`, whose data directory was `data_dir`. Only [`is_deleted`] shows
/// whether they may be stopped.
#[must_use]
pub fn find_of(data_dir: &Path, name: &str) -> Vec<Leftover> {
    find_by(data_dir, |found, _| found == name)
}

/// Returns whether `data_dir` is certainly no longer the directory of the executor `name`, in any mount
/// namespace. A directory that cannot be read does not count as deleted.
#[must_use]
pub fn is_deleted(data_dir: &Path, name: &str) -> bool {
    let is_gone = match fs::read_to_string(data_dir.join("executor/name")) {
        Ok(found) => found != name,
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    };
    is_gone && !is_in_use(data_dir, name)
}

/// `is_wanted` receives the executor name of a process, and a function that returns whether that executor still
/// has its directory.
fn find_by(data_dir: &Path, is_wanted: impl Fn(&str, &dyn Fn() -> bool) -> bool) -> Vec<Leftover> {
    let all = scan();
    let supervisors: Vec<u32> = all.iter().filter(|it| it.is_supervisor).map(|it| it.pid).collect();
    let deleted_lock = PathBuf::from(format!("{} (deleted)", data_dir.join(LOCK_FILE).display()));
    let lost_reapers: Vec<u32> =
        supervisors.iter().copied().filter(|pid| has_open(*pid, &deleted_lock)).collect();
    let is_left_over = |process: &Process| match process.key.as_deref().and_then(|key| key.split_once('.')) {
        Some((name, _)) => is_wanted(name, &|| {
            supervisors.iter().chain([&process.pid]).any(|pid| sees(*pid, data_dir, name))
        }),
        None => lost_reapers.contains(&process.parent),
    };
    let (mut found, mut taken) = (Vec::new(), BTreeSet::new());
    for process in all.iter().filter(|process| !process.is_supervisor) {
        if !taken.contains(&process.pid) && is_left_over(process) {
            let (pid, key) = (process.pid, process.key.clone());
            let mut leftover =
                Leftover { pid, facts: TaskFacts::of(pid), key, members: [(pid, process.ticks)].into() };
            leftover.refresh(&all);
            taken.extend(leftover.members.keys().copied());
            found.push(leftover);
        }
    }
    found
}

/// Updates the processes of each leftover with one scan of `/proc`.
pub fn refresh(leftovers: &mut [Leftover]) {
    if leftovers.iter().any(Leftover::is_running) {
        let all = scan();
        leftovers.iter_mut().for_each(|leftover| leftover.refresh(&all));
    }
}

/// Returns whether the executor `name` serves a directory that has the path `data_dir` in its own mount
/// namespace. Its tasks then belong to a living agent, even though the path is the same.
#[must_use]
pub fn is_in_use(data_dir: &Path, name: &str) -> bool {
    let is_witness = |pid: &u32| tree::stat(*pid).is_some_and(|stat| is_supervisor(&stat.comm));
    tree::all().filter(is_witness).any(|pid| sees(pid, data_dir, name))
}

fn is_supervisor(command: &str) -> bool {
    // The kernel truncates process names to 15 bytes.
    ["minijob reaper", "minijob executo"].contains(&command)
}

fn sees(pid: u32, data_dir: &Path, name: &str) -> bool {
    let path = format!("/proc/{pid}/root{}/executor/name", data_dir.display());
    // The process controls what is at that path, and may replace or enlarge it at any time.
    let read = || {
        let handle = fs::File::options().read(true).custom_flags(libc::O_PATH).open(path).ok()?;
        handle.metadata().ok().filter(|file| file.is_file() && file.len() == name.len() as u64)?;
        let file = fs::File::open(format!("/proc/self/fd/{}", handle.as_raw_fd())).ok()?;
        std::io::read_to_string(file.take(name.len() as u64)).ok()
    };
    read().is_some_and(|found| found == name)
}

fn has_open(pid: u32, path: &Path) -> bool {
    let mut descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    descriptors.any(|entry| fs::read_link(entry.path()).is_ok_and(|target| target == path))
}

/// Returns all running processes except this one, oldest first.
fn scan() -> Vec<Process> {
    let read = |pid: u32| {
        let stat = tree::stat(pid).filter(|stat| !matches!(stat.state, 'Z' | 'X' | 'x') && stat.vsize > 0)?;
        let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
        let marked = || Some(variable(&environment(pid), tree::MARK)?.split(' ').next()?.to_owned());
        Some(Process {
            pid,
            parent: stat.ppid as u32,
            session: stat.session as u32,
            ticks: stat.starttime,
            is_supervisor: is_supervisor(&stat.comm),
            key: key_from_cgroups(&cgroups).or_else(marked),
        })
    };
    let mut all: Vec<Process> =
        tree::all().filter(|pid| *pid != std::process::id()).filter_map(read).collect();
    all.sort_by_key(|process| (process.ticks, process.pid));
    all
}

/// Extracts `EXECUTOR.SLOT` from the contents of `/proc/PID/cgroup`, for cgroup v1 and v2.
fn key_from_cgroups(cgroups: &str) -> Option<String> {
    let mut below =
        ["/minijob/", "/minijob.slice/"].into_iter().flat_map(|parent| cgroups.split(parent).skip(1));
    below.find_map(|path| {
        let (executor, slot) = path.split(['/', '\n']).next()?.split_once(".t")?;
        Some(format!("{executor}.{slot}"))
    })
}

fn environment(pid: u32) -> Vec<u8> {
    tree::read_environ(pid).unwrap_or_default()
}

fn variable(environment: &[u8], name: &str) -> Option<String> {
    let mut entries = environment.split(|byte| *byte == 0);
    let value = entries.find_map(|entry| entry.strip_prefix(name.as_bytes())?.strip_prefix(b"="))?;
    Some(String::from_utf8_lossy(value).into_owned())
}

#[cfg(test)]
mod tests {
    use std::process::{Child, Command};

    use super::*;

    #[test]
    fn task_cgroups_of_both_versions_name_the_attempt() {
        assert_eq!(key_from_cgroups("0::/minijob.slice/00ff.t1a\n").as_deref(), Some("00ff.1a"));
        assert_eq!(key_from_cgroups("4:cpu:/\n3:freezer:/minijob/00ff.t1a\n").as_deref(), Some("00ff.1a"));
        assert_eq!(key_from_cgroups("0::/minijob/00ff/executor\n"), None);
        assert_eq!(key_from_cgroups("0::/minijob.slice/docker-00ff.scope\n"), None);
    }

    fn task(executor: &str) -> Child {
        let mut command = Command::new("/bin/sleep");
        command.arg("60").env(tree::MARK, format!("{executor}.1 2 700")).env("MINIJOB_JOB", "shop");
        let child = command.spawn().unwrap();
        while TaskFacts::of(child.id()).stop.is_none() {
            std::thread::yield_now();
        }
        child
    }

    #[test]
    fn only_tasks_of_lost_executors_of_the_same_path_are_found() {
        let dir = tempfile::tempdir().unwrap();
        let name = |suffix: &str| format!("{}{suffix}", owner_prefix(dir.path()));
        // This executor still has its directory, as that of an agent in another mount namespace does.
        fs::create_dir(dir.path().join("executor")).unwrap();
        fs::write(dir.path().join("executor/name"), name("0000000b")).unwrap();
        let other_path = format!("{}00000001", owner_prefix(Path::new("/elsewhere")));
        let mut others = [task(&name("0000000a")), task(&name("0000000b")), task(&other_path)];
        let mut lost = task(&name("00000001"));

        assert_eq!([name("0000000b"), name("00000001")].map(|it| is_deleted(dir.path(), &it)), [false, true]);
        let of_other = find_of(Path::new("/elsewhere"), &other_path);
        assert_eq!(of_other.iter().map(|it| it.pid).collect::<Vec<_>>(), [others[2].id()]);
        let mut found = find(dir.path(), &name("0000000a"));
        assert_eq!(found.iter().map(|it| it.pid).collect::<Vec<_>>(), [lost.id()]);
        let TaskFacts { job, stop, .. } = found[0].facts.clone();
        assert_eq!((job.as_deref(), stop), (Some("shop"), Some((2, Duration::from_millis(700)))));
        found[0].request_stop(libc::SIGTERM);
        lost.wait().unwrap();
        refresh(&mut found);
        assert!(!found[0].is_running());
        for other in &mut others {
            assert!(other.try_wait().unwrap().is_none());
            other.kill().unwrap();
            other.wait().unwrap();
        }
    }
}
