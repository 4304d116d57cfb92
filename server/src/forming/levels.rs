//! The leader's part in a rolling upgrade: new behaviour of the state begins when all servers can; [`server_core::state::cluster_version`] decides.

use server_core::state::cluster_version::raised;
use server_core::state::{Kind, STATE_VERSION};
use tokio::time::sleep;

use super::Forming;
use crate::limits::{LEVEL_EVERY, LEVEL_FIRST};

/// Looks again and again while this server leads. The others are asked only while this server can more than the state says.
pub(super) async fn run(forming: &Forming) {
    let mut leadership = forming.shared.cluster.leadership();
    while leadership.wait_for(|now| now.leading).await.is_ok() {
        // Before the first reign there is nothing that could behave.
        if forming.shared.cluster.snapshot().reign.is_none() {
            sleep(LEVEL_FIRST).await;
            continue;
        }
        look(forming).await;
        sleep(LEVEL_EVERY).await;
    }
}

async fn look(forming: &Forming) {
    let cluster = &forming.shared.cluster;
    let state = cluster.snapshot();
    if raised(state.level, STATE_VERSION, &[]).is_none() {
        return;
    }
    let all = forming.greet_all().await.into_iter();
    let all: Vec<_> = all.map(|(_, met)| met.map(|met| met.state)).collect();
    let Some(level) = raised(state.level, STATE_VERSION, &all) else { return };
    match cluster.propose(Kind::RaiseLevel(level)).await {
        Ok(_) => tracing::info!(level, "all servers are of this version: what is new in it begins"),
        // Who leads next does it.
        Err(error) => tracing::debug!(why = error.message, "the level is not raised yet"),
    }
}
