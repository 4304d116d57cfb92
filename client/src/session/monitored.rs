//! Reports external services and node conditions to the servers, at the start of a session and on every
//! change.

use std::time::Duration;

use proto::model::MonitoredKind;
use proto::wire::monitored::to_wire;
use proto::wire::v1::MonitoredResources;
use proto::wire::v1::agent_message::Kind;
use tokio::sync::watch;

use super::uplink::Uplink;
use crate::node::ByKind;

/// Maximum number of external services and node conditions reported to the servers.
const REPORTED_MAX: usize = 200;

/// Minimum time between two reports. It batches related changes and limits a flapping resource to one Raft
/// write per second.
const MIN_REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Sends reports until the session ends.
pub(super) async fn run(mut monitored: watch::Receiver<ByKind>, uplink: Uplink) {
    // An earlier report would make the servers think that a full disk has recovered.
    if monitored.wait_for(|all| all.contains_key(&MonitoredKind::Disk)).await.is_err() {
        return;
    }
    loop {
        // Node conditions are the last kinds, and must not be cut off by many external services.
        let all =
            monitored.borrow_and_update().values().rev().flatten().map(to_wire).take(REPORTED_MAX).collect();
        if uplink.send(Kind::Monitored(MonitoredResources { all })).await.is_err()
            || monitored.changed().await.is_err()
        {
            return;
        }
        tokio::time::sleep(MIN_REPORT_INTERVAL).await;
    }
}
