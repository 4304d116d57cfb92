//! Reads the resource usage of an attempt from its cgroups, or sums it over its processes if no cgroup counts
//! it.

use std::fs;

use procfs::FromRead as _;
use procfs::process::Status;

use super::Cgroups;
use crate::process::tree;
use crate::protocol::Usage;

impl Cgroups {
    /// Returns the resource usage of a slot whose processes are `members`.
    pub(crate) fn usage(&self, slot: u64, members: &[u32]) -> Usage {
        let from_cgroup = self.cgroup_usage(slot);
        let sum = |key: fn(Status) -> Option<u64>| {
            (!members.is_empty()).then(|| members.iter().filter_map(|&pid| resident(pid, key)).sum())
        };
        let total_cpu = || (!members.is_empty()).then(|| members.iter().filter_map(|&pid| cpu_us(pid)).sum());
        Usage {
            memory_bytes: from_cgroup.memory_bytes.or_else(|| sum(|status| status.vmrss)),
            memory_peak_bytes: from_cgroup.memory_peak_bytes.or_else(|| sum(|status| status.vmhwm)),
            cpu_us: from_cgroup.cpu_us.or_else(total_cpu),
            processes: members.len() as u32,
        }
    }

    fn cgroup_usage(&self, slot: u64) -> Usage {
        let mut found = Usage::default();
        for hierarchy in &self.hierarchies {
            let group = self.group(hierarchy, slot);
            let number = |name: &str| fs::read_to_string(group.join(name)).ok()?.trim().parse::<u64>().ok();
            let keyed = |name: &str, key| field(&fs::read_to_string(group.join(name)).ok()?, key);
            // Report the working set, which excludes inactive page cache.
            let working_set = |all: u64, key| all.saturating_sub(keyed("memory.stat", key).unwrap_or(0));
            if hierarchy.v2 {
                found.memory_bytes = number("memory.current").map(|all| working_set(all, "inactive_file"));
                found.memory_peak_bytes = number("memory.peak");
                found.cpu_us = keyed("cpu.stat", "usage_usec");
                continue;
            }
            if found.memory_bytes.is_none() && hierarchy.has("memory") {
                let all = number("memory.usage_in_bytes");
                found.memory_bytes = all.map(|all| working_set(all, "total_inactive_file"));
                found.memory_peak_bytes = number("memory.max_usage_in_bytes");
            }
            if found.cpu_us.is_none() && hierarchy.has("cpuacct") {
                found.cpu_us = number("cpuacct.usage").map(|ns| ns / 1000);
            }
        }
        found
    }
}

/// Returns the value of `key` in a file of `key value` lines.
pub(super) fn field(text: &str, key: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')?.trim().parse().ok())
}

/// Returns one of the memory sizes in `/proc/PID/status`, in bytes.
fn resident(pid: u32, kibibytes: fn(Status) -> Option<u64>) -> Option<u64> {
    Some(kibibytes(Status::from_file(format!("/proc/{pid}/status")).ok()?)? * 1024)
}

/// Returns the CPU time of a process and of its reaped children.
fn cpu_us(pid: u32) -> Option<u64> {
    let stat = tree::stat(pid)?;
    let ticks = (stat.utime + stat.stime).saturating_add_signed(stat.cutime + stat.cstime);
    Some(ticks * 1_000_000 / procfs::ticks_per_second())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_matches_the_whole_key() {
        assert_eq!(field("low 0\noom 3\noom_kill 2\noom_group_kill 0\n", "oom_kill"), Some(2));
        assert_eq!(field("total_inactive_file 9\n", "inactive_file"), None);
    }

    #[test]
    fn usage_without_cgroups_sums_over_processes() {
        let usage = Cgroups::none().usage(1, &[std::process::id()]);
        assert!(
            usage.memory_bytes > Some(100 << 10) && usage.memory_peak_bytes >= usage.memory_bytes,
            "{usage:?}"
        );
        assert!(usage.cpu_us.is_some() && usage.processes == 1);
        assert_eq!(Cgroups::none().usage(1, &[]), Usage::default());
    }
}
