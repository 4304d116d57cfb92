//! Measures the CPU and memory usage of the host.

use std::time::Duration;

use futures::{Stream, stream};
use proto::wire::v1::{HostUsage, Resources};

use super::fingerprint::meminfo_bytes;

/// The least time between two measurements.
const INTERVAL: Duration = Duration::from_secs(3);

/// Yields a measurement every few seconds, or never if `/proc` is unreadable. A read that hangs, as it can on
/// lxcfs, blocks only this stream.
pub fn samples() -> impl Stream<Item = HostUsage> {
    stream::unfold(None::<Reading>, |mut last| async move {
        loop {
            if last.is_some() {
                tokio::time::sleep(INTERVAL).await;
            }
            let now = tokio::task::spawn_blocking(Reading::now).await.ok()?;
            if let Some(usage) = last.replace(now).and_then(|before| now.since(before)) {
                return Some((usage, last));
            }
        }
    })
}

/// The host's counters at one time.
#[derive(Clone, Copy)]
pub struct Reading {
    busy_ticks: u64,
    all_ticks: u64,
    cores: u64,
    memory_total: u64,
    memory_available: u64,
}

impl Reading {
    /// Blocks on `/proc`.
    pub fn now() -> Self {
        let text = |path| std::fs::read_to_string(path).unwrap_or_default();
        Self::parse(&text("/proc/stat"), &text("/proc/meminfo"))
    }

    fn parse(stat: &str, meminfo: &str) -> Self {
        let mut cpus = stat.lines().take_while(|line| line.starts_with("cpu"));
        // The columns are user, nice, system, idle, iowait, irq, softirq and steal. The first two include guest time.
        let columns = cpus.next().unwrap_or_default().split_whitespace().skip(1).take(8);
        let ticks: Vec<u64> = columns.map(|column| column.parse().unwrap_or(0)).collect();
        let all_ticks = ticks.iter().sum();
        Self {
            busy_ticks: all_ticks - ticks.iter().skip(3).take(2).sum::<u64>(),
            all_ticks,
            cores: cpus.count() as u64,
            memory_total: meminfo_bytes(meminfo, "MemTotal:"),
            memory_available: meminfo_bytes(meminfo, "MemAvailable:"),
        }
    }

    pub fn since(self, before: Self) -> Option<HostUsage> {
        let total = Resources { cpu_millis: self.cores * 1000, memory_bytes: self.memory_total };
        let ticks = self.all_ticks.checked_sub(before.all_ticks)?;
        // The iowait counter can decrease.
        let busy = self.busy_ticks.checked_sub(before.busy_ticks)?.min(ticks);
        let used = Resources {
            cpu_millis: (busy * total.cpu_millis).checked_div(ticks)?,
            memory_bytes: self.memory_total.saturating_sub(self.memory_available),
        };
        Some(HostUsage { used: Some(used), total: Some(total) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_excludes_idle_time_and_reclaimable_memory() {
        let memory = "MemTotal: 8 kB\nMemFree: 1 kB\nMemAvailable: 5 kB\n";
        let read = |ticks| Reading::parse(&format!("cpu  {ticks}\ncpu0 1\ncpu1 1\nintr 7\n"), memory);
        let (before, now) = (read("100 0 0 500 0 0 0 0 0 0"), read("140 0 10 600 50 0 0 0 40 0"));
        let usage = now.since(before).unwrap();
        assert_eq!(usage.used, Some(Resources { cpu_millis: 500, memory_bytes: 3072 }));
        assert_eq!(usage.total, Some(Resources { cpu_millis: 2000, memory_bytes: 8192 }));
        assert_eq!(before.since(now), None, "the counters were reset");
        assert_eq!(Reading::parse("", "").since(Reading::parse("", "")), None);
    }
}
