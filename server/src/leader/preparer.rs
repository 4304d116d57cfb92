//! Lets nodes prepare the colocated jobs that the scheduler is about to move to them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::error::{Error, Kind};
use proto::units::show_duration;
use server_core::scheduler::Preparation;
use server_core::state::reruns_after_move;
use tokio::task::{AbortHandle, JoinSet};

use crate::volumes::Agents;

/// Further preparations wait, so that a drain does not pull the images of all its jobs at once.
const MAX_RUNNING: usize = 4;
/// The time after which a node that has not finished counts as failed.
const TIMEOUT: Duration = Duration::from_mins(15);
/// The attempts after interruptions. For example, the agents may still be reconnecting to a new leader.
const ATTEMPTS: u32 = 5;
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

type Finished = (Preparation, Result<(), String>);

/// Runs preparations as tasks. Dropping it cancels them.
pub(super) struct Preparer {
    agents: Agents,
    tasks: JoinSet<Finished>,
    running: BTreeMap<Preparation, AbortHandle>,
}

impl Preparer {
    pub(super) fn new(agents: Agents) -> Self {
        Self { agents, tasks: JoinSet::new(), running: BTreeMap::new() }
    }

    /// Starts the pending preparations, and cancels all others.
    pub(super) fn update(&mut self, pending: BTreeSet<Preparation>) {
        for (_, task) in self.running.iter().filter(|(preparation, _)| !pending.contains(preparation)) {
            task.abort();
        }
        self.running.retain(|preparation, _| pending.contains(preparation));

        for preparation in pending {
            if self.running.len() < MAX_RUNNING && !self.running.contains_key(&preparation) {
                let task = self.tasks.spawn(run(self.agents.clone(), preparation.clone()));
                self.running.insert(preparation, task);
            }
        }
    }

    /// Waits for the next result. Cancel safe.
    pub(super) async fn next(&mut self) -> Finished {
        // A panic ends the process, so only canceled tasks have no result.
        while let Some(joined) = self.tasks.join_next().await {
            if let Ok(finished) = joined {
                if let Some(restarted) = self.running.remove(&finished.0) {
                    restarted.abort();
                }
                return finished;
            }
        }
        std::future::pending().await
    }
}

async fn run(agents: Agents, preparation: Preparation) -> Finished {
    let (job, node) = (preparation.job.to_string(), agents.name(preparation.node));
    tracing::info!(job, node, "preparing a job for its move");

    let result = match tokio::time::timeout(TIMEOUT, prepare_with_retries(&agents, &preparation)).await {
        Ok(result) => result.map_err(|error| error.message),
        Err(_) => Err(format!("{node} did not prepare its tasks within {}", show_duration(TIMEOUT))),
    };
    if let Err(error) = &result {
        tracing::warn!(job, node, error, "cannot prepare a job for its move");
    }
    (preparation, result)
}

async fn prepare_with_retries(agents: &Agents, preparation: &Preparation) -> Result<(), Error> {
    for _ in 1..ATTEMPTS {
        match prepare(agents, preparation).await {
            Err(error) if error.kind == Kind::Unavailable => tokio::time::sleep(RETRY_INTERVAL).await,
            result => return result,
        }
    }
    prepare(agents, preparation).await
}

/// Prepares the groups that will start on the node.
async fn prepare(agents: &Agents, preparation: &Preparation) -> Result<(), Error> {
    let state = agents.snapshot();
    let version = state.jobs.get(&preparation.job).and_then(|record| record.version(preparation.version));
    // The scheduler ignores the result for a version that is gone.
    let Some(version) = version else { return Ok(()) };

    for (name, spec) in &version.job.groups {
        if reruns_after_move(&version.job, name, spec) {
            agents.prepare_group(&state, version, (name, 0), preparation.node).await?;
        }
    }
    Ok(())
}
