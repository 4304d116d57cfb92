//! Transfers leadership to a server with free disk space when the disk of the leader is nearly full.

use std::time::Duration;

use server_core::membership::leadership_transfer::{heirs, takes_writes};
use tokio::time::sleep;

use super::Membership;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Looks again and again while this server leads. The others are asked only while it takes no writes.
pub(super) async fn run(membership: &Membership) {
    let mut leadership = membership.shared.cluster.leadership();
    while leadership.wait_for(|now| now.leading).await.is_ok() {
        look(membership).await;
        sleep(CHECK_INTERVAL).await;
    }
}

async fn look(membership: &Membership) {
    let cluster = &membership.shared.cluster;
    let free = cluster.free_disk();
    if takes_writes(free) {
        return;
    }
    let others = membership.greet_all().await.into_iter();
    let others = others.filter(|(member, _)| member.id != membership.shared.config.own.id);
    let others: Vec<_> = others.map(|(member, met)| (member.id, met.and_then(|met| met.free_disk))).collect();
    let heirs = heirs(free, &others);
    if !heirs.is_empty() {
        tracing::warn!(
            free_mib = free.map(|free| free >> 20),
            "too little free disk to take writes: another server is to lead"
        );
        cluster.raft().transfer_leadership_to(&heirs).await;
    }
}
