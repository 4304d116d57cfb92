//! Raises the cluster version once every server supports the new one. Runs on the leader.

use std::time::Duration;

use server_core::state::{Kind, MAX_CLUSTER_VERSION, next_cluster_version};
use tokio::time::sleep;

use super::Membership;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Used until the first leader is established, so that a new cluster reaches its version quickly.
const STARTUP_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Checks periodically while this server is the leader. Peers are polled only if this server supports a
/// higher cluster version.
pub(super) async fn run(membership: &Membership) {
    let mut leadership = membership.shared.cluster.leadership();
    while leadership.wait_for(|now| now.is_leader).await.is_ok() {
        // The state is not initialized before the first leader epoch.
        if membership.shared.cluster.snapshot().leader_epoch.is_none() {
            sleep(STARTUP_CHECK_INTERVAL).await;
            continue;
        }
        raise_if_supported(membership).await;
        sleep(CHECK_INTERVAL).await;
    }
}

async fn raise_if_supported(membership: &Membership) {
    let cluster = &membership.shared.cluster;
    let state = cluster.snapshot();
    if next_cluster_version(state.cluster_version, MAX_CLUSTER_VERSION, &[]).is_none() {
        return;
    }
    let all = membership.all_peer_info().await.into_iter();
    let all: Vec<_> = all.map(|(_, info)| info.map(|info| info.state)).collect();
    let Some(version) = next_cluster_version(state.cluster_version, MAX_CLUSTER_VERSION, &all) else {
        return;
    };
    match cluster.propose(Kind::RaiseClusterVersion(version)).await {
        Ok(_) => tracing::info!(version, "raised the cluster version"),
        // The next check, or the next leader, tries again.
        Err(error) => tracing::debug!(error = error.message, "could not raise the cluster version"),
    }
}
