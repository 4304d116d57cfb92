//! Reports external services and node conditions to the servers, at the start of a session and on every
//! change.

use std::time::Duration;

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
    loop {
        let all = monitored.borrow_and_update().values().flatten().map(to_wire).take(REPORTED_MAX).collect();
        if uplink.send(Kind::Monitored(MonitoredResources { all })).await.is_err()
            || monitored.changed().await.is_err()
        {
            return;
        }
        tokio::time::sleep(MIN_REPORT_INTERVAL).await;
    }
}
