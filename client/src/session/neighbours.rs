//! Tells servers what runs on this machine beside their work: all of it when a session begins, and whenever something changes.

use std::time::Duration;

use proto::wire::neighbour::to_wire;
use proto::wire::v1::Neighbours;
use proto::wire::v1::agent_message::Kind;
use tokio::sync::watch;

use super::uplink::Uplink;
use crate::node::ByKind;

/// Maximum number of external services and node conditions reported to the servers.
const REPORTED_MAX: usize = 200;

/// Between two messages: what changes together is told together, and what flaps costs one change of the servers' state a second.
const PAUSE: Duration = Duration::from_secs(1);

/// Tells them until the session ends.
pub(super) async fn run(mut neighbours: watch::Receiver<ByKind>, uplink: Uplink) {
    loop {
        let all = neighbours.borrow_and_update().values().flatten().map(to_wire).take(REPORTED_MAX).collect();
        if uplink.send(Kind::Neighbours(Neighbours { all })).await.is_err()
            || neighbours.changed().await.is_err()
        {
            return;
        }
        tokio::time::sleep(PAUSE).await;
    }
}
