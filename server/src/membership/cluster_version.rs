//! Raises the cluster version once every server supports the new one. Runs on the leader.

use std::time::Duration;

use server_core::state::{Kind, MAX_CLUSTER_VERSION, next_cluster_version};
use tokio::time::sleep;

use super::Membership;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Used until the first leader is established, so that a new cluster reaches its version quickly.
const STARTUP_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Looks again and again while this server leads. The others are asked only while this server can more than the state says.
pub(super) async fn run(membership: &Membership) {
    let mut leadership = membership.shared.cluster.leadership();
    while leadership.wait_for(|now| now.leading).await.is_ok() {
        // Before the first reign there is nothing that could behave.
        if membership.shared.cluster.snapshot().reign.is_none() {
            sleep(STARTUP_CHECK_INTERVAL).await;
            continue;
        }
        look(membership).await;
        sleep(CHECK_INTERVAL).await;
    }
}

async fn look(membership: &Membership) {
    let cluster = &membership.shared.cluster;
    let state = cluster.snapshot();
    if next_cluster_version(state.cluster_version, MAX_CLUSTER_VERSION, &[]).is_none() {
        return;
    }
    let all = membership.greet_all().await.into_iter();
    let all: Vec<_> = all.map(|(_, met)| met.map(|met| met.state)).collect();
    let Some(version) = next_cluster_version(state.cluster_version, MAX_CLUSTER_VERSION, &all) else {
        return;
    };
    match cluster.propose(Kind::RaiseClusterVersion(version)).await {
        Ok(_) => tracing::info!(version, "raised the cluster version"),
        // Who leads next does it.
        Err(error) => tracing::debug!(why = error.message, "could not raise the cluster version"),
    }
}
