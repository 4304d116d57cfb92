//! Reports the allocations that are waiting for a template restart. The full set is sent on every change.

use std::collections::BTreeSet;

use proto::ids::AllocId;
use proto::wire::v1::PendingRestarts;
use proto::wire::v1::agent_message::Kind;
use tokio::sync::watch;

use super::uplink::Uplink;

/// Sends reports until the session ends.
pub(super) async fn run(mut pending: watch::Receiver<BTreeSet<(AllocId, String)>>, uplink: Uplink) {
    let mut reported = BTreeSet::new();
    loop {
        let current: BTreeSet<u64> = pending.borrow_and_update().iter().map(|(id, _)| id.0).collect();
        // The server starts each session with an empty set.
        if current != reported {
            let message =
                Kind::PendingRestarts(PendingRestarts { alloc_ids: current.iter().copied().collect() });
            if uplink.send(message).await.is_err() {
                return;
            }
            reported = current;
        }
        if pending.changed().await.is_err() {
            return;
        }
    }
}
