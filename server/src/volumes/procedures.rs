//! Runs the restores and evacuations that the state holds, for as long as this server is the leader.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use proto::ids::{JobKey, NodeId};
use server_core::state::State;

use super::{Agents, evacuation, restore};
use crate::cluster::Cluster;
use crate::sessions::Hub;

/// The minimum time between two scans of all jobs.
const SCAN_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Procedure {
    Restore(JobKey),
    Evacuation(NodeId),
}

pub async fn run(cluster: Cluster, hub: Hub) {
    let mut epochs = cluster.leader_epochs();
    let agents = Agents::for_leader(cluster, hub);

    while epochs.wait_for(Option::is_some).await.is_ok() {
        tokio::select! {
            _ = epochs.changed() => {}
            () = run_due(&agents) => return,
        }
    }
}

/// Advances all due procedures concurrently, each by one step at a time. Returns when the cluster stops.
async fn run_due(agents: &Agents) {
    let mut revisions = agents.leader.revisions();
    let mut running = FuturesUnordered::new();
    let mut started = BTreeSet::new();

    loop {
        for procedure in due(&agents.snapshot()) {
            if started.insert(procedure.clone()) {
                running.push(procedure.advance(agents));
            }
        }

        let changed = async {
            tokio::time::sleep(SCAN_INTERVAL).await;
            revisions.changed().await
        };
        tokio::select! {
            Some(procedure) = running.next() => drop(started.remove(&procedure)),
            changed = changed => if changed.is_err() { return },
        }
    }
}

/// Returns all evacuations, and the restores that are not waiting for the user.
fn due(state: &State) -> Vec<Procedure> {
    let restoring = state.jobs.iter().filter(|(_, record)| {
        record.active_transfer().is_some_and(|transfer| transfer.restore.is_some() && !transfer.awaits_user())
    });
    let restores = restoring.map(|(key, _)| Procedure::Restore(key.clone()));
    restores.chain(state.volumes.evacuated_nodes().map(Procedure::Evacuation)).collect()
}

impl Procedure {
    /// Runs one phase of a restore or one move of an evacuation. Returns `self` to identify the finished
    /// future.
    async fn advance(self, agents: &Agents) -> Self {
        let result = match &self {
            Self::Restore(key) => restore::advance(agents.in_namespace(&key.namespace), key).await,
            Self::Evacuation(node) => evacuation::advance(agents, *node).await,
        };
        if let Err(error) = result {
            tracing::debug!(%error, "cannot advance an operation on volumes; retrying");
            tokio::time::sleep(super::RETRY_INTERVAL).await;
        }
        self
    }
}
