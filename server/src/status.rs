//! The version of this server and the live status of all servers.

use futures::future::join_all;
use proto::ids::ServerId;
use proto::time::{Timestamp, now};
use proto::view::{ServerList, ServerView, Version};
use server_core::membership::bootstrap::PeerInfo;

use crate::cluster::Cluster;
use crate::membership::Membership;
use crate::raft::MemberStatus;

pub use server_core::state::own_version as version;

/// Probes every server and returns their status, sorted by name. `name` and `address` are those of this server.
pub async fn servers(
    cluster: &Cluster,
    membership: Option<&Membership>,
    name: &str,
    address: &str,
) -> ServerList {
    let own_id = cluster.member().server;
    let this = ServerView {
        id: own_id,
        name: name.to_owned(),
        address: address.to_owned(),
        leader: cluster.leadership().borrow().is_leader,
        voter: false,
        reachable: true,
        lag: None,
        version: Some(version()),
        free_disk: cluster.free_disk(),
        snapshot_failure: cluster.snapshot_failure(),
        state_digest: cluster.view().digest(),
        data_dir: membership.map(|it| it.data_dir().display().to_string()),
        certificate_expires_at: membership.and_then(|it| it.local_info().certificate_expires_at),
        clock_offset_ms: Some(0),
    };
    let members = cluster.raft().members();
    let asked_at = now();
    let peer_infos = join_all(members.iter().map(|status| probe(membership, own_id, status))).await;
    let round_trip = (asked_at, now().max(asked_at));
    let last = cluster.raft().metrics();
    let applied = peer_infos.iter().flatten().map(|info| info.applied);
    let last = applied.chain(last.applied).max().unwrap_or(0);
    let mut items: Vec<ServerView> = members
        .iter()
        .zip(&peer_infos)
        .map(|(status, info)| view(&this, status, info.as_ref(), last, round_trip))
        .collect();
    if let Some(own) = items.iter_mut().find(|server| server.id == own_id) {
        own.lag = Some(last.saturating_sub(cluster.raft().metrics().applied.unwrap_or(0)));
    } else if items.is_empty() {
        items.push(this);
    }
    items.sort_by(|one, other| one.name.cmp(&other.name));
    ServerList { items, next: None, revision: cluster.snapshot().revision, warnings: Vec::new() }
}

/// Returns the status of another server, or `None` if it does not respond or a different server has its address.
pub(crate) async fn probe(
    membership: Option<&Membership>,
    own: ServerId,
    status: &MemberStatus,
) -> Option<PeerInfo> {
    let membership = membership.filter(|_| status.member.id != own.0)?;
    let info = membership.peer_info(&status.member.addr).await.ok()?;
    (info.server.id == status.member.id).then_some(info)
}

fn view(
    this: &ServerView,
    status: &MemberStatus,
    peer_info: Option<&PeerInfo>,
    last: u64,
    (asked_at, answered_at): (Timestamp, Timestamp),
) -> ServerView {
    if status.member.id == this.id.0 {
        return ServerView { voter: status.is_voter, ..this.clone() };
    }
    ServerView {
        id: ServerId(status.member.id),
        name: status.member.name.clone(),
        address: status.member.addr.clone(),
        leader: status.is_leader && peer_info.is_some(),
        voter: status.is_voter,
        reachable: peer_info.is_some(),
        lag: peer_info.map(|info| last.saturating_sub(info.applied)),
        version: peer_info.map(|info| Version {
            version: info.version.clone(),
            wire: info.wire,
            state: info.state,
            disk: info.disk,
        }),
        free_disk: peer_info.and_then(|info| info.free_disk),
        data_dir: peer_info.and_then(|info| info.data_dir.clone()),
        snapshot_failure: peer_info.and_then(|info| info.snapshot_failure.clone()),
        state_digest: peer_info.and_then(|info| info.state_digest),
        certificate_expires_at: peer_info.and_then(|info| info.certificate_expires_at),
        clock_offset_ms: peer_info.map(|info| info.wall.offset_from(info.wall.clamp(asked_at, answered_at))),
    }
}
