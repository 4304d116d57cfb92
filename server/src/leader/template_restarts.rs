//! Proposes the restarts of allocations whose templates changed.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::ids::AllocId;
use server_core::controllers::next_template_restarts;
use server_core::state::Kind;

use crate::cluster::Cluster;
use crate::sessions::PendingRestarts;

/// Between two looks: changes come in bursts.
const PAUSE: Duration = Duration::from_millis(200);

/// Looks whenever something has changed while somebody waits, until it is dropped.
pub(super) async fn run(cluster: Cluster, turns: PendingRestarts) {
    let (mut revisions, mut waiting) = (cluster.revisions(), turns.watch());
    loop {
        revisions.mark_unchanged();
        let stale: BTreeSet<AllocId> =
            waiting.borrow_and_update().values().flat_map(|(_, stale)| stale).copied().collect();
        let state = cluster.snapshot();
        let next = next_template_restarts(&state, &stale);
        if !next.is_empty()
            && let Err(error) = cluster.propose(Kind::RefreshAllocs(next)).await
        {
            tracing::debug!(%error, "nobody had a turn; the next look gives it again");
        }
        tokio::select! {
            changed = revisions.changed(), if !stale.is_empty() => if changed.is_err() { return },
            changed = waiting.changed() => if changed.is_err() { return },
        }
        tokio::time::sleep(PAUSE).await;
    }
}
