//! Reads the kernel's records of OOM kills.
//!
//! A memory cgroup counts every kill, but v1 does not record its cause, and a container's cgroup disappears with its last
//! process. The kernel log has the cause and outlasts the cgroup, but it is rate limited and only root can read it.

use std::fs::{self, File};
use std::io::{ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use super::usage::field;
use super::{Cgroups, make_dir, open_tasks};

/// Length of a container ID, which is part of the name of the container's cgroup.
pub(super) const CONTAINER_ID_CHARS: usize = 64;

impl Cgroups {
    /// Creates the v1 memory cgroup of a slot without a memory limit, and opens its `tasks` file. Returns `None` if there
    /// is no such hierarchy or it is not writable, which must not prevent the start.
    pub(super) fn account_memory(&self, slot: u64) -> Option<File> {
        let hierarchy = self.hierarchies.iter().find(|it| self.has_primary && !it.v2 && it.has("memory"))?;
        let group = self.group(hierarchy, slot);
        make_dir(&group).and_then(|()| open_tasks(&group)).ok()
    }

    /// Returns the directory of the cgroup that accounts for the memory of a slot.
    pub(crate) fn memory_cgroup(&self, slot: u64) -> Option<String> {
        let mut groups = self.hierarchies.iter().map(|hierarchy| self.group(hierarchy, slot));
        groups.find(|group| group.join("memory.stat").exists())?.into_os_string().into_string().ok()
    }
}

/// Returns the directory of a container's memory cgroup, given the `/proc/PID/cgroup` of one of its processes.
pub(crate) fn container_cgroup(memberships: &str) -> Option<String> {
    let path_of = |controller: &str| {
        memberships.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            controllers.split(',').any(|it| it == controller).then_some(path)
        })
    };
    let (mount, path) =
        path_of("memory").map(|path| ("/memory", path)).or(path_of("").map(|path| ("", path)))?;
    // The process may be in a cgroup below that of the container, and a rootless container may have none.
    let is_container = |group: &&Path| group.file_name().is_some_and(|name| name.len() >= CONTAINER_ID_CHARS);
    Some(format!("/sys/fs/cgroup{mount}{}", Path::new(path).ancestors().find(is_container)?.display()))
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Counters {
    /// The killed processes, whatever the cause.
    pub(crate) kills: u64,
    /// Changes when the cgroup runs out of memory at its own limit. On v1 it is an estimate: the number of kills once the
    /// peak usage has reached the limit.
    pub(crate) limit_hits: u64,
}

impl Counters {
    pub(crate) fn read(cgroup: &str) -> Option<Counters> {
        let read = |name: &str| fs::read_to_string(Path::new(cgroup).join(name)).ok();
        if let Some(events) = read("memory.events") {
            return Some(Counters { kills: field(&events, "oom_kill")?, limit_hits: field(&events, "oom")? });
        }
        let kills = field(&read("memory.oom_control")?, "oom_kill")?;
        let number = |name| read(name)?.trim().parse::<u64>().ok();
        let (peak, limit) = (number("memory.max_usage_in_bytes")?, number("memory.limit_in_bytes")?);
        // The allocation that failed is not part of the peak.
        Some(Counters { kills, limit_hits: if peak >= limit - limit / 20 { kills } else { 0 } })
    }
}

/// Returns the number of OOM kills on the host since its boot.
pub(crate) fn host_kills() -> Option<u64> {
    field(&fs::read_to_string("/proc/vmstat").ok()?, "oom_kill")
}

#[derive(Debug)]
pub(crate) struct LoggedKill {
    /// The path of the victim's cgroup within its hierarchy.
    victim: String,
    /// The path of the cgroup that reached its limit. `None` if the host ran out of memory.
    exhausted: Option<String>,
}

impl LoggedKill {
    fn parse(record: &str) -> Option<LoggedKill> {
        // The task chooses the name of its process, which follows `task=`.
        let (fields, _) = record.split_once(';')?.1.strip_prefix("oom-kill:")?.split_once(",task=")?;
        let value = |key| fields.split(',').find_map(|field| field.strip_prefix(key)).map(str::to_owned);
        Some(LoggedKill { victim: value("task_memcg=")?, exhausted: value("oom_memcg=") })
    }

    /// Returns whether the victim ran in the cgroup with this directory, or below it.
    pub(crate) fn is_in(&self, cgroup: &str) -> bool {
        contains(cgroup, &self.victim)
    }

    /// Returns whether the limit of this cgroup, or of one below it, caused the kill.
    pub(crate) fn is_at_limit_of(&self, cgroup: &str) -> bool {
        self.exhausted.as_ref().is_some_and(|path| contains(cgroup, path))
    }
}

fn contains(cgroup: &str, path: &str) -> bool {
    Path::new(path).ancestors().filter_map(Path::to_str).any(|it| it.len() > 1 && cgroup.ends_with(it))
}

/// A reader of the kernel log. It returns nothing if this process may not read the log.
#[derive(Debug)]
pub(crate) struct KernelLog(Option<File>);

impl KernelLog {
    /// Opens the log at its end.
    pub(crate) fn open() -> KernelLog {
        let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open("/dev/kmsg").ok();
        KernelLog(file.and_then(|mut file| file.seek(SeekFrom::End(0)).ok().map(|_| file)))
    }

    /// Returns the kills since the last call. `buffer` must hold a record, which has at most 8 KiB.
    pub(crate) fn new_kills(&mut self, buffer: &mut [u8]) -> Vec<LoggedKill> {
        let mut kills = Vec::new();
        while let Some(file) = &mut self.0 {
            match file.read(buffer) {
                Ok(length @ 1..) => {
                    kills.extend(LoggedKill::parse(&String::from_utf8_lossy(&buffer[..length])))
                }
                // Unread records were overwritten. The next read returns the oldest remaining one.
                Err(error) if error.kind() == ErrorKind::BrokenPipe => {}
                _ => break,
            }
        }
        kills
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_cgroup_is_found_on_both_versions() {
        let id = "a".repeat(64);
        let hybrid = format!("5:cpu,cpuacct:/other\n4:memory:/docker/{id}\n0::/docker/{id}\n");
        assert_eq!(container_cgroup(&hybrid), Some(format!("/sys/fs/cgroup/memory/docker/{id}")));
        let scope = format!("/system.slice/docker-{id}.scope");
        assert_eq!(
            container_cgroup(&format!("0::{scope}/init.scope\n")),
            Some(format!("/sys/fs/cgroup{scope}"))
        );
        assert_eq!(
            container_cgroup("0::/user.slice/docker.service\n"),
            None,
            "other programs share this cgroup"
        );
    }

    #[test]
    fn log_record_names_the_victim_and_the_exhausted_cgroup() {
        let cgroup = "/sys/fs/cgroup/minijob/a/t1";
        let parse = |cause: &str, victim: &str| {
            let record = format!(
                "6,9,7,-;oom-kill:constraint=X,cpuset=/,{cause},task_memcg={victim},task=tail,pid=3\n"
            );
            LoggedKill::parse(&record).map(|kill| (kill.is_in(cgroup), kill.is_at_limit_of(cgroup)))
        };
        assert_eq!(parse("oom_memcg=/minijob/a/t1", "/minijob/a/t1"), Some((true, true)));
        assert_eq!(parse("oom_memcg=/minijob/a/t1", "/minijob/a/t1/worker"), Some((true, true)));
        assert_eq!(parse("oom_memcg=/minijob", "/minijob/a/t1"), Some((true, false)));
        assert_eq!(parse("global_oom", "/minijob/a/t1"), Some((true, false)));
        assert_eq!(parse("global_oom", "/minijob/a/t12"), Some((false, false)));
        assert_eq!(parse("global_oom", "/"), Some((false, false)));
        assert!(LoggedKill::parse("3,9,7,-;Out of memory: Killed process 3 (tail)\n").is_none());
    }
}
