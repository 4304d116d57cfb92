//! The version of this server and the live status of all servers.

use futures::future::join_all;
use proto::ids::ServerId;
use proto::view::{ServerList, ServerView, Version};
use proto::wire::WIRE_VERSION;
use server_core::membership::bootstrap::Greeting;
use server_core::state::MAX_CLUSTER_VERSION;

use crate::cluster::Cluster;
use crate::membership::Membership;
use crate::raft::{DISK_VERSION, MemberStatus};

/// Returns the version of the program, and the newest wire, state and disk formats that it knows.
#[must_use]
pub fn version() -> Version {
    Version {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        wire: WIRE_VERSION,
        state: MAX_CLUSTER_VERSION,
        disk: DISK_VERSION,
    }
}

/// Probes every server and returns their status, sorted by name. `name` and `address` are those of this server.
pub async fn servers(
    cluster: &Cluster,
    forming: Option<&Membership>,
    name: &str,
    address: &str,
) -> ServerList {
    let own = cluster.member().server;
    let this = ServerView {
        id: own,
        name: name.to_owned(),
        address: address.to_owned(),
        leader: cluster.leadership().borrow().leading,
        voter: false,
        reachable: true,
        lag: None,
        version: Some(version()),
        free_disk: cluster.free_disk(),
        certificate_ends: forming.and_then(|forming| forming.greeting().certificate_ends),
    };
    let members = cluster.raft().members();
    let met = join_all(members.iter().map(|status| probe(forming, own, status))).await;
    let last = cluster.raft_metrics();
    let furthest = met.iter().flatten().map(|greeting| greeting.applied);
    let last = furthest.chain(last.applied).max().unwrap_or(0);
    let mut items: Vec<ServerView> = members
        .iter()
        .zip(&met)
        .map(|(status, greeting)| view(&this, status, greeting.as_ref(), last))
        .collect();
    if let Some(own) = items.iter_mut().find(|server| server.id == own) {
        own.lag = Some(last.saturating_sub(cluster.raft_metrics().applied.unwrap_or(0)));
    } else if items.is_empty() {
        items.push(this);
    }
    items.sort_by(|one, other| one.name.cmp(&other.name));
    ServerList { items, next: None, revision: cluster.snapshot().revision, warnings: Vec::new() }
}

/// Returns the status of another server, or `None` if it does not respond or a different server has its address.
pub(crate) async fn probe(
    forming: Option<&Membership>,
    own: ServerId,
    status: &MemberStatus,
) -> Option<Greeting> {
    let forming = forming.filter(|_| status.member.id != own.0)?;
    let greeting = forming.greet(&status.member.addr).await.ok()?;
    (greeting.server.id == status.member.id).then_some(greeting)
}

fn view(this: &ServerView, status: &MemberStatus, met: Option<&Greeting>, last: u64) -> ServerView {
    if status.member.id == this.id.0 {
        return ServerView { voter: status.votes, ..this.clone() };
    }
    ServerView {
        id: ServerId(status.member.id),
        name: status.member.name.clone(),
        address: status.member.addr.clone(),
        leader: status.leads && met.is_some(),
        voter: status.votes,
        reachable: met.is_some(),
        lag: met.map(|greeting| last.saturating_sub(greeting.applied)),
        version: met.map(|greeting| Version {
            version: greeting.version.clone(),
            wire: greeting.wire,
            state: greeting.state,
            disk: greeting.disk,
        }),
        free_disk: met.and_then(|greeting| greeting.free_disk),
        certificate_ends: met.and_then(|greeting| greeting.certificate_ends),
    }
}
