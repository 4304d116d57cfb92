//! Proposes the restarts of allocations whose templates changed.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::ids::AllocId;
use server_core::controllers::next_template_restarts;
use server_core::state::Kind;

use crate::cluster::Cluster;
use crate::sessions::PendingRestarts;

/// Delay after a change, so that one pass covers a burst of changes.
const DEBOUNCE: Duration = Duration::from_millis(200);

/// Proposes the next restarts whenever the pending restarts change, or the state changes while any are
/// pending. Runs until canceled.
pub(super) async fn run(cluster: Cluster, pending_restarts: PendingRestarts) {
    let (mut revisions, mut waiting) = (cluster.revisions(), pending_restarts.watch());
    loop {
        revisions.mark_unchanged();
        let stale: BTreeSet<AllocId> =
            waiting.borrow_and_update().values().flat_map(|(_, stale)| stale).copied().collect();
        let state = cluster.snapshot();
        let next = next_template_restarts(&state, &stale);
        if !next.is_empty()
            && let Err(error) = cluster.propose(Kind::RestartForTemplates(next)).await
        {
            tracing::debug!(%error, "cannot commit template restarts; retrying");
        }
        tokio::select! {
            changed = revisions.changed(), if !stale.is_empty() => if changed.is_err() { return },
            changed = waiting.changed() => if changed.is_err() { return },
        }
        tokio::time::sleep(DEBOUNCE).await;
    }
}
