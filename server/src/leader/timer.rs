//! Sleeps until a time on the cluster clock.

use std::time::Duration;

use proto::time::Timestamp;

use crate::cluster::Cluster;

/// Maximum duration of one sleep. The tokio clock stops while the host is suspended, but the cluster clock
/// does not.
const MAX_SLEEP: Duration = Duration::from_secs(10);

/// Waits until `at`, or forever if it is `None`.
pub(super) async fn until(cluster: &Cluster, at: Option<Timestamp>) {
    let Some(at) = at else { return std::future::pending().await };
    loop {
        let remaining = at.since(cluster.now());
        if remaining.is_zero() {
            return;
        }
        tokio::time::sleep(remaining.min(MAX_SLEEP)).await;
    }
}
