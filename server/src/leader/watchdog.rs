//! Runs the watchdog with the verdicts that the nodes have reported.

use std::time::Duration;

use server_core::controllers::Watchdog;
use server_core::state::Kind;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::cluster::traffic::VERDICT_LIFETIME;

const INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(cluster: Cluster) {
    // A new leader has no verdicts until the nodes have found it.
    sleep(VERDICT_LIFETIME).await;

    let mut watchdog = Watchdog::default();
    loop {
        sleep(INTERVAL).await;
        let steps = watchdog.decide(&cluster.snapshot(), &cluster.traffic().verdicts(), cluster.now());
        if !steps.is_empty()
            && let Err(error) = cluster.propose(Kind::Watchdog(steps)).await
        {
            tracing::debug!(%error, "cannot apply the watchdog's steps; retrying");
        }
    }
}
