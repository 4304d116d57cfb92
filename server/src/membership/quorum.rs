//! Logs the loss of the quorum, and detects that the cluster was recovered without this server.
//!
//! Servers that return after a recovery can form a quorum of the old cluster. They would accept writes and send
//! alerts, so they must stop.

use std::path::Path;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use server_core::membership::recovery::RECOVERY_ADVICE;
use tokio::time::timeout;

use super::{Membership, own_cluster_id};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// How long the quorum must be missing before that is logged. A bootstrap or an election takes less time.
const LOG_DELAY: Duration = Duration::from_secs(5);

/// Name of the file in the data directory that prevents further starts. It contains the reason.
const FILE: &str = "replaced";

/// Returns the reason that this data directory must not be used, if the cluster was recovered without it.
#[must_use]
pub fn replaced_notice(data_dir: &Path) -> Option<String> {
    std::fs::read_to_string(data_dir.join(FILE)).ok()
}

/// Logs each loss of the quorum. Returns only if the cluster was recovered without this server, with the
/// message for the operator. The server must then stop.
pub async fn watch_quorum(membership: &Membership) -> String {
    let mut leadership = membership.shared.cluster.leadership();
    let (mut is_first, mut is_logged) = (true, false);
    loop {
        let now = leadership.borrow_and_update().clone();
        // A follower need not check, because its leader does.
        if (is_first || now.is_leader || now.leader.is_none())
            && let Some(survivor) = find_survivor(membership).await
        {
            return record_replacement(&membership.shared.config.data_dir, &survivor);
        }
        is_logged &= now.silent_since.is_some();
        if !is_logged && now.is_cut_off && now.silent_since.is_some_and(|since| since.elapsed() >= LOG_DELAY)
        {
            is_logged = true;
            tracing::warn!(
                "no quorum: this server cannot reach a majority of the servers; start them or repair the network; \
                 {RECOVERY_ADVICE}"
            );
        }
        is_first = false;
        if let Ok(Err(_)) = timeout(CHECK_INTERVAL, leadership.changed()).await {
            // Raft has stopped, which is reported elsewhere.
            std::future::pending::<()>().await;
        }
    }
}

/// Returns the name and address of a member whose cluster has replaced this server's cluster.
async fn find_survivor(membership: &Membership) -> Option<String> {
    let shared = &membership.shared;
    let cluster = own_cluster_id(&shared.cluster)?;
    let members = shared.cluster.raft().members().into_iter().map(|status| status.member);
    let mut responses: FuturesUnordered<_> = members
        .filter(|member| member.id != shared.config.own.id)
        .map(|member| async move { (membership.peer_info(&member.addr).await, member) })
        .collect();
    while let Some((info, member)) = responses.next().await {
        // The id is compared because a cluster that was restored from a snapshot has other servers.
        if info.is_ok_and(|info| info.server.id == member.id && info.has_replaced(cluster)) {
            return Some(format!("{} at {}", member.name, member.addr));
        }
    }
    None
}

/// Stores the notice, so that the server stays down even if it cannot reach the survivor later.
fn record_replacement(data_dir: &Path, survivor: &str) -> String {
    let notice = format!(
        "the cluster was recovered without this server, on server {survivor}; to add this server again, move its \
         data directory {} aside and start it",
        data_dir.display()
    );
    if let Err(error) = proto::fs::write_atomic(&data_dir.join(FILE), notice.as_bytes(), 0o600) {
        tracing::warn!(%error, "cannot record that this server was replaced");
    }
    notice
}
