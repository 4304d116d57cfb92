//! Records changes of job health in the state, for the uptime history.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use proto::ids::JobKey;
use proto::model::{EventKind, Health};
use server_core::health::health_interval;
use server_core::state::{Kind, State};
use tokio::sync::broadcast::error::RecvError;

use crate::cluster::Cluster;

/// Jobs that are evaluated before the loop yields. Their changes are written as one command.
const JOBS_PER_BATCH: usize = 200;
/// Minimum interval between passes, so that one pass covers a burst of changes.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// How often events are drained during the pause. Short enough to avoid lagging, which would force an
/// evaluation of all jobs.
const DRAIN_INTERVAL: Duration = Duration::from_millis(100);
/// The pause after a pass is at least this many times as long as the pass, so that thousands of waiting jobs
/// do not keep the leader busy.
const PAUSE_FACTOR: u32 = 50;

/// Evaluates all jobs once, then only jobs that have new events or are down or pending. Runs until canceled.
pub(super) async fn run(cluster: Cluster) {
    let mut events = cluster.events();
    let mut due = all_jobs(&cluster.snapshot());
    loop {
        let started = Instant::now();
        let mut recheck = BTreeSet::new();
        while !due.is_empty() {
            let next = due.iter().nth(JOBS_PER_BATCH).cloned();
            let mut later = next.map(|key| due.split_off(&key)).unwrap_or_default();
            if !record_health(&cluster, &due, &mut recheck).await {
                due.append(&mut later);
                break;
            }
            due = later;
            tokio::task::yield_now().await;
        }
        due.append(&mut recheck);
        let resume_at = Instant::now() + MIN_INTERVAL.max(started.elapsed() * PAUSE_FACTOR);
        while due.is_empty() || Instant::now() < resume_at {
            if !due.is_empty() && events.is_empty() {
                tokio::time::sleep(DRAIN_INTERVAL).await;
                continue;
            }
            match events.recv().await {
                Ok(batch) if batch.iter().any(|event| event.kind == EventKind::ClockStepped) => {
                    due = all_jobs(&cluster.snapshot());
                }
                Ok(batch) => due.extend(batch.iter().filter_map(|event| event.subject.job_key())),
                Err(RecvError::Lagged(_)) => due = all_jobs(&cluster.snapshot()),
                Err(RecvError::Closed) => return std::future::pending().await,
            }
        }
    }
}

fn all_jobs(state: &State) -> BTreeSet<JobKey> {
    state.jobs.keys().cloned().collect()
}

/// Evaluates jobs and records changes of their health. Adds jobs whose health can change without an event to
/// `recheck`. Returns false if the proposal failed.
async fn record_health(cluster: &Cluster, jobs: &BTreeSet<JobKey>, recheck: &mut BTreeSet<JobKey>) -> bool {
    let (state, now) = (cluster.snapshot(), cluster.now());
    let mut changes = Vec::new();
    for key in jobs {
        let Some(record) = state.jobs.get(key) else { continue };
        let interval = health_interval(&state, record, now);
        if interval.health.is_down()
            || matches!(interval.health, Health::Pending | Health::Unknown)
            || record.runs.repeats_times(now)
        {
            recheck.insert(key.clone());
        }
        if record.health.last().is_none_or(|last| last.health != interval.health) {
            changes.push((key.clone(), interval));
        }
    }
    if changes.is_empty() {
        return true;
    }
    let result = cluster.propose(Kind::RecordJobHealth(changes)).await;
    if let Err(error) = &result {
        tracing::debug!(%error, "cannot record job health; retrying");
    }
    result.is_ok()
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;
    use crate::testing::job;
    use crate::testing::live::{LiveCluster, TIMEOUT};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn health_changes_are_recorded_in_the_background() {
        let live = LiveCluster::leading().await;
        live.put(&job("web", 1)).await;
        let recorded = async |expected: &[Health]| {
            let mut revisions = live.cluster.revisions();
            let key = JobKey::new("default", "web");
            let history = |state: &State| {
                let kept = state.jobs.get(&key).map(|record| record.health.clone()).unwrap_or_default();
                kept.iter().map(|interval| interval.health).collect::<Vec<_>>()
            };
            while history(&live.cluster.snapshot()) != expected {
                revisions.changed().await.expect("a cluster");
            }
        };
        timeout(TIMEOUT, recorded(&[Health::Waiting])).await.expect("the job waits because there is no node");
        live.stop("web").await;
        timeout(TIMEOUT, recorded(&[Health::Waiting, Health::Stopped])).await.expect("the stop is recorded");
    }
}
