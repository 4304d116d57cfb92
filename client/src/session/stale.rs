//! Tells servers which allocations wait for their turn to be restarted: all of them, whenever that changes.

use std::collections::BTreeSet;

use proto::ids::AllocId;
use proto::wire::v1::Stale;
use proto::wire::v1::agent_message::Kind;
use tokio::sync::watch;

use super::uplink::Uplink;

/// Tells them until the session ends.
pub(super) async fn run(mut stale: watch::Receiver<BTreeSet<(AllocId, String)>>, uplink: Uplink) {
    let mut told = BTreeSet::new();
    loop {
        let now: BTreeSet<u64> = stale.borrow_and_update().iter().map(|(id, _)| id.0).collect();
        // A server begins with none.
        if now != told {
            let message = Kind::Stale(Stale { alloc_ids: now.iter().copied().collect() });
            if uplink.send(message).await.is_err() {
                return;
            }
            told = now;
        }
        if stale.changed().await.is_err() {
            return;
        }
    }
}
