//! Combines the usage history of several nodes into one document.

use std::collections::BTreeMap;

use proto::api::jobs::GetUsage;
use proto::error::Error;
use proto::history::TaskKey;
use proto::time::Timestamp;
use proto::view::{UsagePoint, UsageSeries, UsageView};
use proto::wire::v1::{History, ReadHistory, UsageTotals};
use server_core::sizing::recommend;
use server_core::state::State;

/// Each takes about 250 bytes, and a message is limited to 8 MiB.
const MAX_POINTS: usize = 15_000;

/// The totals by key and node, and then by the start of the step.
#[derive(Debug, Default)]
pub struct UsageSums(BTreeMap<(String, String), BTreeMap<u64, UsageTotals>>);

impl UsageSums {
    /// Adds the answer of a node. The answers with the same `node` are combined.
    ///
    /// # Errors
    /// `too_large` if there are too many points.
    pub fn add(&mut self, node: &str, history: History) -> Result<(), Error> {
        for period in history.periods {
            for (key, totals) in period.subjects {
                let steps = self.0.entry((key, node.to_owned())).or_default();
                steps.entry(period.start).or_default().add(&totals);
            }
        }

        let points: usize = self.0.values().map(BTreeMap::len).sum();
        if points > MAX_POINTS {
            let error = Error::too_large(format!("the result has more than {MAX_POINTS} points"));
            return Err(error.hint("select one job, a shorter range or a longer step"));
        }
        Ok(())
    }

    #[must_use]
    pub fn into_view(
        self,
        state: &State,
        request: &GetUsage,
        query: &ReadHistory,
        warnings: Vec<String>,
    ) -> UsageView {
        // A recommendation applies to all copies, so it needs the data of all.
        let has_all_copies =
            request.since.is_some() && !request.by_copy && request.node.is_empty() && warnings.is_empty();

        let series = self.0.into_iter().map(|((key, node), steps)| {
            let mut total = UsageTotals::default();
            for totals in steps.values() {
                total.add(totals);
            }
            let mut points = Vec::new();
            if request.step.is_some() {
                points.extend(steps.iter().map(|(start, totals)| point(*start, totals)));
            }

            // A key is a kind and a name, except for that of the node itself.
            let series = UsageSeries {
                name: key.split_once(' ').map_or(&*node, |(_, name)| name.trim_end()).to_owned(),
                node,
                total: point(query.from, &total),
                points,
                ..UsageSeries::default()
            };
            match TaskKey::parse(&key) {
                Some(task) => with_task(state, task, series, has_all_copies),
                None => series,
            }
        });

        UsageView {
            from: Timestamp(query.from * 1000),
            to: Timestamp(query.to * 1000),
            step_ms: if request.step.is_some() { query.step * 1000 } else { 0 },
            series: series.collect(),
            warnings,
        }
    }
}

/// Adds the job, the reservation and the recommended reservation to the series of a task.
fn with_task(state: &State, key: TaskKey<'_>, series: UsageSeries, has_all_copies: bool) -> UsageSeries {
    let group = state.jobs.get(&key.job).and_then(|record| record.spec(key.group));
    let reserved = group.and_then(|group| Some(group.tasks.get(key.task)?.resources));
    let copies = match group {
        Some(group) if group.kind.is_per_node() => state.nodes.len() as u64,
        Some(group) => group.count.into(),
        None => 1,
    };
    let recommended = match reserved {
        Some(reserved) if has_all_copies => recommend(&series.total, reserved, copies),
        _ => None,
    };

    UsageSeries {
        name: key.to_string(),
        namespace: key.job.namespace,
        job: key.job.name,
        reserved,
        recommended,
        ..series
    }
}

fn point(start: u64, totals: &UsageTotals) -> UsagePoint {
    let seconds = totals.seconds.max(1);
    let bytes = |kib: u64| kib.saturating_mul(1024);

    UsagePoint {
        at: Timestamp(start.saturating_mul(1000)),
        sampled_ms: totals.seconds.saturating_mul(1000),
        cpu_millis: totals.cpu_ms / seconds,
        peak_cpu_millis: totals.peak_cpu_millis,
        limit_cpu_millis: Some(totals.limit_cpu_millis).filter(|limit| *limit > 0),
        // 10 ms per second are one percent.
        throttled_percent: totals.throttled_ms / seconds / 10,
        used_bytes: bytes(totals.kib_seconds / seconds),
        peak_bytes: bytes(totals.peak_kib),
        limit_bytes: Some(bytes(totals.limit_kib)).filter(|limit| *limit > 0),
        oom_kills: totals.oom_kills,
        requests: totals.requests,
        client_errors: totals.client_errors,
        server_errors: totals.server_errors,
        latency_us: totals.latency_us / totals.requests.max(1),
        peak_latency_us: totals.peak_latency_us,
    }
}
