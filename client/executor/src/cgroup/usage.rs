//! Reads the resource usage of an attempt from its cgroups, or sums it over its processes if no cgroup counts
//! it.

use std::fs;

use procfs::FromRead as _;
use procfs::process::Status;

use super::{Groups, Hierarchy};
use crate::process::tree;
use crate::protocol::Usage;

impl Groups {
    /// Measures a slot, whose processes are `members`.
    pub(crate) fn usage(&self, slot: u64, members: &[u32]) -> Usage {
        let counted = self.counted(slot);
        let sum = |key: fn(Status) -> Option<u64>| {
            (!members.is_empty()).then(|| members.iter().filter_map(|&pid| resident(pid, key)).sum())
        };
        let spent = || (!members.is_empty()).then(|| members.iter().filter_map(|&pid| cpu_us(pid)).sum());
        Usage {
            memory_bytes: counted.memory_bytes.or_else(|| sum(|status| status.vmrss)),
            memory_peak_bytes: counted.memory_peak_bytes.or_else(|| sum(|status| status.vmhwm)),
            cpu_us: counted.cpu_us.or_else(spent),
            processes: members.len() as u32,
        }
    }

    fn counted(&self, slot: u64) -> Usage {
        let mut found = Usage::default();
        for hierarchy in &self.hierarchies {
            let group = self.group(hierarchy, slot);
            let number = |name: &str| fs::read_to_string(group.join(name)).ok()?.trim().parse::<u64>().ok();
            let keyed = |name: &str, key| field(&fs::read_to_string(group.join(name)).ok()?, key);
            // What could be dropped at once is not what it needs.
            let working = |all: u64, key| all.saturating_sub(keyed("memory.stat", key).unwrap_or(0));
            if hierarchy.v2 {
                found.memory_bytes = number("memory.current").map(|all| working(all, "inactive_file"));
                found.memory_peak_bytes = number("memory.peak");
                found.cpu_us = keyed("cpu.stat", "usage_usec");
                continue;
            }
            if found.memory_bytes.is_none() && hierarchy.has("memory") {
                let all = number("memory.usage_in_bytes");
                found.memory_bytes = all.map(|all| working(all, "total_inactive_file"));
                found.memory_peak_bytes = number("memory.max_usage_in_bytes");
            }
            if found.cpu_us.is_none() && hierarchy.has("cpuacct") {
                found.cpu_us = number("cpuacct.usage").map(|ns| ns / 1000);
            }
        }
        found
    }

    /// How many processes of the slot the kernel has killed for memory, of its own or of the whole machine. A slot has its
    /// groups for itself, so this has begun at zero with it. None where its memory is not counted.
    pub(crate) fn oom_kills(&self, slot: u64) -> Option<u64> {
        let file = |one: &Hierarchy| match one.v2 {
            true => Some("memory.events"),
            false => one.has("memory").then_some("memory.oom_control"),
        };
        let counts = |one: &Hierarchy| fs::read_to_string(self.group(one, slot).join(file(one)?)).ok();
        self.hierarchies.iter().find_map(|one| field(&counts(one)?, "oom_kill"))
    }
}

/// Returns the number beside `key`.
fn field(text: &str, key: &str) -> Option<u64> {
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
    fn a_counter_is_found_by_its_whole_name() {
        assert_eq!(field("low 0\noom 3\noom_kill 2\noom_group_kill 0\n", "oom_kill"), Some(2));
        assert_eq!(field("total_inactive_file 9\n", "inactive_file"), None);
    }

    #[test]
    fn without_groups_the_living_processes_are_added_up() {
        let usage = Groups::none().usage(1, &[std::process::id()]);
        assert!(
            usage.memory_bytes > Some(100 << 10) && usage.memory_peak_bytes >= usage.memory_bytes,
            "{usage:?}"
        );
        assert!(usage.cpu_us.is_some() && usage.processes == 1);
        assert_eq!(Groups::none().usage(1, &[]), Usage::default());
        assert_eq!(Groups::none().oom_kills(1), None);
    }
}
