//! Adds joining servers as learners and promotes them to voters once they have caught up. Runs on the leader.

use proto::error::{Error, Kind};
use proto::ids::ClusterEpoch;
use server_core::membership::bootstrap::{self, Admission, PeerInfo, RecordIntent, Server};
use tokio::time::sleep;

use super::{Membership, POLL_INTERVAL};
use crate::raft::MembershipError;

/// The most entries that a learner may lag when it is promoted: about one second of a busy cluster.
const PROMOTION_LAG_MAX: u64 = 1000;

/// Adds a server as a learner. For an existing member, only updates its address if that has changed.
///
/// # Errors
/// `refused` if the server may not join. `conflict` during another change and `unavailable` without a quorum;
/// both can be retried.
pub(super) async fn admit(membership: &Membership, joiner: &PeerInfo) -> Result<(), Error> {
    let _guard = membership.shared.change_lock.lock().await;
    let Server { name, addr, .. } = &joiner.server;
    let cluster = &membership.shared.cluster;
    let cluster_id = cluster.snapshot().cluster_id().map_or(0, |id| id.0);
    let raft = cluster.raft();
    let members: Vec<_> = raft.members().into_iter().map(|status| status.member).collect();
    // A founding member has a bootstrap intent instead of a join intent, but already belongs to this cluster.
    let belongs = joiner.cluster == cluster_id && joiner.formed;
    // A replacement server may have been started before the cluster was recovered.
    let is_ours = |id| id == cluster_id || cluster.snapshot().descends_from(ClusterEpoch(id));
    if !matches!(joiner.intent, Some(RecordIntent::Join(id)) if is_ours(id)) && !belongs {
        let message = format!("server {name} has not agreed to join this cluster, {cluster_id:x}");
        return Err(Error::refused(message));
    }
    match bootstrap::admit(&members, &joiner.server, joiner.formed) {
        Admission::Member => return Ok(()),
        Admission::Move(before) => return update_address(membership, &before, &joiner.server).await,
        Admission::Refuse(reason) => {
            tracing::warn!(reason = reason, "rejected a join request");
            return Err(Error::refused(reason));
        }
        Admission::Add => {}
        Admission::ReplaceIfGone(old) => {
            remove_if_gone(membership, &old).await?;
            return Err(Error::conflict(format!("server {} had to be removed first", old.name)));
        }
        Admission::Replace(id) => {
            tracing::info!(server = name, "replacing a server that lost its data with an empty one");
            raft.remove(id).await.map_err(to_api_error)?;
        }
    }
    raft.add_learner(&joiner.server).await.map_err(to_api_error)?;
    tracing::info!(
        server = name,
        addr,
        "added a server as a learner; it becomes a voter once it has caught up"
    );
    Ok(())
}

/// Makes room for a new host that has only the name or only the address of a member.
async fn remove_if_gone(membership: &Membership, old: &Server) -> Result<(), Error> {
    let Server { id, name, addr } = old;
    if *id == membership.shared.config.own.id
        || membership.peer_info(addr).await.is_ok_and(|info| info.server.id == *id)
    {
        let reason = format!(
            "server {name} is running at {addr}: give this server another --name and another address"
        );
        tracing::warn!(reason, "rejected a join request");
        return Err(Error::refused(reason));
    }

    tracing::info!(server = name, "removing a server that does not answer, because a new one replaces it");
    membership.shared.cluster.raft().remove(*id).await.map(drop).map_err(to_api_error)
}

/// Updates a member's address. Fails if the same server id still responds at the old address.
async fn update_address(membership: &Membership, before: &Server, now: &Server) -> Result<(), Error> {
    let is_at_old_address = |info: PeerInfo| info.server.id == now.id && info.server.addr == before.addr;
    if now.id != membership.shared.config.own.id
        && membership.peer_info(&before.addr).await.is_ok_and(is_at_old_address)
    {
        let reason = format!(
            "server {} is running at both {} and {}, so one data directory is a copy; stop the copy and empty its data directory",
            now.name, before.addr, now.addr
        );
        tracing::error!("{reason}");
        return Err(Error::refused(reason));
    }
    let moved = Server { name: before.name.clone(), ..now.clone() };
    membership.shared.cluster.raft().update_address(&moved).await.map_err(to_api_error)?;
    tracing::info!(server = moved.name, from = before.addr, to = now.addr, "updated the address of a server");
    Ok(())
}

/// Promotes learners that have caught up to voters, while this server is the leader.
pub(super) async fn promote(membership: &Membership) {
    let cluster = &membership.shared.cluster;
    let mut leadership = cluster.leadership();
    while leadership.wait_for(|now| now.is_leader).await.is_ok() {
        sleep(POLL_INTERVAL).await;
        if cluster.raft().is_sole_leader() {
            // Poll less often on a single server, which rarely has learners.
            sleep(POLL_INTERVAL * 4).await;
        }
        let last = cluster.raft().metrics().last_log.unwrap_or(0);
        let members = cluster.raft().members();
        let is_caught_up = |status: &&crate::raft::MemberStatus| {
            !status.is_voter && bootstrap::has_caught_up(status.matched, last, PROMOTION_LAG_MAX)
        };
        // Promote one learner at a time, each in a separate membership change.
        let Some(next) = members.iter().find(is_caught_up).map(|status| status.member.clone()) else {
            continue;
        };
        let _guard = membership.shared.change_lock.lock().await;
        match cluster.raft().promote(&[next.id]).await {
            Ok(()) => tracing::info!(server = next.name, "promoted a server to voter"),
            Err(error) => {
                tracing::debug!(server = next.name, %error, "cannot promote a server to voter; retrying")
            }
        }
    }
}

pub(super) fn to_api_error(error: MembershipError) -> Error {
    let kind = match error {
        MembershipError::NotLeader { .. } => Kind::NotLeader,
        MembershipError::Refused(_) => Kind::Conflict,
        MembershipError::Unknown | MembershipError::Stopped => Kind::Unavailable,
    };
    let outcome_unknown = matches!(error, MembershipError::Unknown);
    Error { outcome_unknown, ..Error::new(kind, error.to_string()).hint("try again in a moment") }
}
