//! Reads the resource usage of a container from Docker.

use std::sync::Arc;

use bollard::models::ContainerStatsResponse;
use bollard::query_parameters::StatsOptions;
use futures::StreamExt;

use super::{Shared, gone};
use crate::drivers::{AttemptId, Refused, Reply, Usage};

/// What can be dropped of a page cache, as v2 and v1 of control groups call it.
const DROPPABLE: [&str; 2] = ["inactive_file", "total_inactive_file"];

impl Shared {
    /// Looks at what an attempt uses now; one that has ended answers with its last.
    pub(super) async fn measure(self: Arc<Self>, id: AttemptId) -> Reply<Usage> {
        let last = self.known().get(&id).map(|seen| seen.usage);
        let Some(last) = last else {
            let message = "the driver does not know this container".to_owned();
            return Ok(Err(Refused { kind: "unknown".into(), message }));
        };
        if self.board.get(&id).is_some() {
            return Ok(Ok(Usage { processes: 0, ..last }));
        }
        let client = self.engine.client().await.map_err(gone)?;
        let options = StatsOptions { stream: false, one_shot: true };
        let name = self.owner.container(&id);
        let mut stats = std::pin::pin!(client.stats(&name, Some(options)));
        let usage = match stats.next().await {
            Some(Ok(stats)) => usage_of(&stats, last),
            Some(Err(error)) => {
                self.engine.answer(error).map_err(gone)?;
                last
            }
            None => last,
        };
        if let Some(seen) = self.known().get_mut(&id) {
            seen.usage = usage;
        }
        Ok(Ok(usage))
    }
}

fn usage_of(stats: &ContainerStatsResponse, before: Usage) -> Usage {
    let memory = stats.memory_stats.as_ref();
    let cached = memory.and_then(|memory| {
        let parts = memory.stats.as_ref()?;
        DROPPABLE.iter().find_map(|name| parts.get(*name).copied())
    });
    let used = memory.and_then(|memory| memory.usage);
    let cpu = stats.cpu_stats.as_ref().and_then(|cpu| cpu.cpu_usage.as_ref()?.total_usage);
    Usage {
        memory_bytes: used.map(|used| used.saturating_sub(cached.unwrap_or(0))),
        // v2 does not tell the engine: then it is the most that was seen.
        memory_peak_bytes: memory.and_then(|memory| memory.max_usage).max(used).max(before.memory_peak_bytes),
        cpu_us: cpu.map(|nanoseconds| nanoseconds / 1000).max(before.cpu_us),
        processes: stats.pids_stats.as_ref().and_then(|pids| pids.current).unwrap_or(0) as u32,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use bollard::models::{ContainerCpuStats, ContainerCpuUsage, ContainerMemoryStats, ContainerPidsStats};

    use super::*;

    #[test]
    fn what_can_be_dropped_does_not_count_and_the_peak_stays() {
        let stats = ContainerStatsResponse {
            memory_stats: Some(ContainerMemoryStats {
                usage: Some(1000),
                stats: Some(HashMap::from([("inactive_file".to_owned(), 300)])),
                ..ContainerMemoryStats::default()
            }),
            cpu_stats: Some(ContainerCpuStats {
                cpu_usage: Some(ContainerCpuUsage { total_usage: Some(5_000_000), ..<_>::default() }),
                ..ContainerCpuStats::default()
            }),
            pids_stats: Some(ContainerPidsStats { current: Some(3), limit: None }),
            ..ContainerStatsResponse::default()
        };
        let before = Usage { memory_peak_bytes: Some(2000), ..Usage::default() };
        let expected = Usage {
            memory_bytes: Some(700),
            memory_peak_bytes: Some(2000),
            cpu_us: Some(5000),
            processes: 3,
        };
        assert_eq!(usage_of(&stats, before), expected);
    }
}
