//! Transfers leadership to a server with free disk space when the disk of the leader is nearly full.

use std::time::Duration;

use server_core::membership::leadership_transfer::{accepts_writes, successors};
use tokio::time::sleep;

use super::Membership;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Checks periodically while this server is the leader. Peers are polled only if its disk is too full to
/// accept writes.
pub(super) async fn run(membership: &Membership) {
    let mut leadership = membership.shared.cluster.leadership();
    while leadership.wait_for(|now| now.is_leader).await.is_ok() {
        transfer_if_disk_full(membership).await;
        sleep(CHECK_INTERVAL).await;
    }
}

async fn transfer_if_disk_full(membership: &Membership) {
    let cluster = &membership.shared.cluster;
    let free = cluster.free_disk();
    if accepts_writes(free) {
        return;
    }
    let others = membership.all_peer_info().await.into_iter();
    let others = others.filter(|(member, _)| member.id != membership.shared.config.own.id);
    let others: Vec<_> =
        others.map(|(member, info)| (member.id, info.and_then(|info| info.free_disk))).collect();
    let targets = successors(free, &others);
    if !targets.is_empty() {
        tracing::warn!(
            free_mib = free.map(|free| free >> 20),
            "not enough free disk space to accept writes; transferring leadership"
        );
        cluster.raft().transfer_leadership_to(&targets).await;
    }
}
