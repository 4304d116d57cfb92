//! Records changes of job health in the state, for the uptime history.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use proto::ids::JobKey;
use proto::model::Health;
use server_core::health::health_interval;
use server_core::state::{Kind, State};
use tokio::sync::broadcast::error::RecvError;

use crate::cluster::Cluster;

/// Jobs that are evaluated before the loop yields. Their changes are written as one command.
const JOBS_PER_BATCH: usize = 200;
/// Between two looks: changes come in bursts.
const PAUSE: Duration = Duration::from_secs(1);
/// How long facts gather meanwhile: not so many come in it that some are missed, which would mean to judge all jobs.
const GATHER: Duration = Duration::from_millis(100);
/// How many times as long as a look the pause behind it is at least: thousands of jobs that wait shall not keep the leader busy.
const REST: u32 = 50;

/// Judges all jobs, then those of which something is told and those that are not as they should be, until it is dropped.
pub(super) async fn run(cluster: Cluster) {
    let mut facts = cluster.facts();
    let mut due = all(&cluster.snapshot());
    loop {
        let began = Instant::now();
        let mut restless = BTreeSet::new();
        while !due.is_empty() {
            let next = due.iter().nth(JOBS_PER_BATCH).cloned();
            let mut later = next.map(|key| due.split_off(&key)).unwrap_or_default();
            if !note(&cluster, &due, &mut restless).await {
                due.append(&mut later);
                break;
            }
            due = later;
            tokio::task::yield_now().await;
        }
        due.append(&mut restless);
        let rested = Instant::now() + PAUSE.max(began.elapsed() * REST);
        while due.is_empty() || Instant::now() < rested {
            if !due.is_empty() && facts.is_empty() {
                tokio::time::sleep(GATHER).await;
                continue;
            }
            match facts.recv().await {
                Ok(batch) => due.extend(batch.iter().filter_map(|event| event.subject.job_key())),
                Err(RecvError::Lagged(_)) => due = all(&cluster.snapshot()),
                Err(RecvError::Closed) => return std::future::pending().await,
            }
        }
    }
}

fn all(state: &State) -> BTreeSet<JobKey> {
    state.jobs.iter().map(|(key, _)| key.clone()).collect()
}

/// Judges some jobs and notes what is new; adds those that may become something else without a fact that tells of it. Returns false when it could not be noted.
async fn note(cluster: &Cluster, jobs: &BTreeSet<JobKey>, restless: &mut BTreeSet<JobKey>) -> bool {
    let (state, now) = (cluster.snapshot(), cluster.now());
    let mut news = Vec::new();
    for key in jobs {
        let Some(record) = state.jobs.get(key) else { continue };
        let interval = health_interval(&state, record, now);
        if interval.health.is_down() || interval.health == Health::Pending {
            restless.insert(key.clone());
        }
        if record.health.last().is_none_or(|known| known.health != interval.health) {
            news.push((key.clone(), interval));
        }
    }
    if news.is_empty() {
        return true;
    }
    let noted = cluster.propose(Kind::NoteHealth(news)).await;
    if let Err(error) = &noted {
        tracing::debug!(%error, "how jobs are is not noted; the next look tries again");
    }
    noted.is_ok()
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;
    use crate::testing::job;
    use crate::testing::live::{Live, SOON};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn how_a_job_is_is_noted_though_nobody_asks() {
        let live = Live::leading().await;
        live.put(&job("web", 1)).await;
        let noted = async |wanted: &[Health]| {
            let mut revisions = live.cluster.revisions();
            let key = JobKey::new("default", "web");
            let known = |state: &State| {
                let kept = state.jobs.get(&key).map(|record| record.health.clone()).unwrap_or_default();
                kept.iter().map(|interval| interval.health).collect::<Vec<_>>()
            };
            while known(&live.cluster.snapshot()) != wanted {
                revisions.changed().await.expect("a cluster");
            }
        };
        timeout(SOON, noted(&[Health::Waiting])).await.expect("there is no node");
        live.stop("web").await;
        timeout(SOON, noted(&[Health::Waiting, Health::Stopped]))
            .await
            .expect("it is told that it was stopped");
    }
}
