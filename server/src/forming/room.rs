//! The leader's part in having room on its disk: without any it lets another server lead; [`server_core::membership::leadership_transfer`] decides.

use server_core::membership::leadership_transfer::{heirs, takes_writes};
use tokio::time::sleep;

use super::Forming;
use crate::limits::ROOM_EVERY;

/// Looks again and again while this server leads. The others are asked only while it takes no writes.
pub(super) async fn run(forming: &Forming) {
    let mut leadership = forming.shared.cluster.leadership();
    while leadership.wait_for(|now| now.leading).await.is_ok() {
        look(forming).await;
        sleep(ROOM_EVERY).await;
    }
}

async fn look(forming: &Forming) {
    let cluster = &forming.shared.cluster;
    let free = cluster.free_disk();
    if takes_writes(free) {
        return;
    }
    let others = forming.greet_all().await.into_iter();
    let others = others.filter(|(member, _)| member.id != forming.shared.config.own.id);
    let others: Vec<_> = others.map(|(member, met)| (member.id, met.and_then(|met| met.free_disk))).collect();
    let heirs = heirs(free, &others);
    if !heirs.is_empty() {
        tracing::warn!(
            free_mib = free.map(|free| free >> 20),
            "too little free disk to take writes: another server is to lead"
        );
        cluster.raft().pass_on_to(&heirs).await;
    }
}
