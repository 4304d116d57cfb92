//! Cluster bootstrap: servers that start in any order and with any delay form exactly one cluster.
//!
//! A cluster is created only from servers that have all recorded the same member set on disk. A server
//! records its intent once and never changes it, so two clusters cannot share a server. The set contains all
//! expected servers, so there is only one such set. A server that arrives later records its intent to join
//! before it asks to be added.

use std::collections::{BTreeMap, BTreeSet};

use proto::time::Timestamp;
use proto::view::StateDigest;
use serde::{Deserialize, Serialize};

/// A server's ID, address and name, as advertised to its peers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Server {
    pub id: u64,
    /// The advertised address: `host:port`.
    pub addr: String,
    pub name: String,
}

/// A server's durable, irrevocable decision to create or to join a cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RecordIntent {
    /// Create a cluster of exactly these servers, sorted by ID.
    Form(Vec<Server>),
    /// Join the cluster with this ID.
    Join(u64),
}

/// The status that a server reports to its peers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerInfo {
    pub server: Server,
    pub wire: u32,
    /// The oldest wire protocol version that the server is compatible with.
    pub min_wire: u32,
    /// The newest state format version that the server can read.
    pub state: u32,
    /// The cluster version in use, which is lower than `state` during a rolling upgrade.
    pub cluster_version: u32,
    /// The newest data directory format version that the server can read.
    pub disk: u32,
    /// The minijob version, for display.
    pub version: String,
    /// The cluster ID, or 0 if the server has no cluster or does not know the ID yet.
    pub cluster: u64,
    /// The IDs of the clusters that this server's cluster has replaced by a recovery or a restore.
    pub replaces: Vec<u64>,
    /// Whether the server's Raft log contains a membership.
    pub formed: bool,
    /// The `--bootstrap-expect` value, or 0 if the server does not bootstrap.
    pub expect: u32,
    /// The reachable servers that could be part of a new cluster, including this one.
    pub visible_peers: BTreeSet<u64>,
    pub intent: Option<RecordIntent>,
    /// The index of the last applied log entry.
    pub applied: u64,
    /// Fingerprints of the server's cluster keys, newest first. Empty if its version does not report them.
    pub keys: Vec<u64>,
    /// Free bytes on the data directory's disk. `None` if unknown or not reported.
    pub free_disk: Option<u64>,
    /// The directory on that disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_dir: Option<String>,
    /// Why the server cannot write its scheduled snapshots, if it has had none for two intervals.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_failure: Option<String>,
    /// The digest of a recent state, once the server has computed one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state_digest: Option<StateDigest>,
    /// When the server's certificate expires. `None` if it has no certificate or does not report it.
    pub certificate_expires_at: Option<Timestamp>,
    /// The server's wall clock when it reported this status.
    pub wall: Timestamp,
}

impl PeerInfo {
    /// Returns whether this server's cluster has replaced the cluster with this ID.
    #[must_use]
    pub fn has_replaced(&self, cluster: u64) -> bool {
        cluster != self.cluster && self.replaces.contains(&cluster)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapStep {
    /// The server already belongs to a cluster.
    Done,
    /// Wait for more information from peers. Contains a human-readable reason.
    Wait(String),
    /// An operator must fix a problem first. Contains a human-readable description.
    Refuse(String),
    /// Record this intent on disk, then decide again.
    RecordIntent(RecordIntent),
    /// Create a cluster of these servers, which have all recorded the same intent.
    Bootstrap(Vec<Server>),
    RequestJoin(Server),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission {
    Member,
    /// Update this member's address, provided that it no longer answers at the old one.
    Move(Server),
    /// Add the server as a learner.
    Add,
    /// Remove the member with this ID, which the server replaces, and add the server as a learner.
    Replace(u64),
    /// Remove this member, which has the name or the address of the server, unless it still answers. Then decide again.
    ReplaceIfGone(Server),
    /// Reject the request. Contains a human-readable reason.
    Refuse(String),
}

/// Returns a server's next bootstrap step. `reports` are the recent status reports of its peers. `others` is
/// the number of other configured or discovered servers, excluding those that have reported that they do not
/// bootstrap. With `--bootstrap-expect 1`, only configured servers count.
#[must_use]
pub fn decide(local: &PeerInfo, reports: &[PeerInfo], others: usize) -> BootstrapStep {
    let mut peers = BTreeMap::new();
    // A server that returns with its data from before a recovery must not block the others.
    let is_replaced =
        |peer: &PeerInfo| reports.iter().chain([local]).any(|other| other.has_replaced(peer.cluster));
    for peer in reports.iter().filter(|peer| !is_replaced(peer)) {
        if peer.server.id != local.server.id {
            peers.insert(peer.server.id, peer);
        } else if peer.server.addr != local.server.addr {
            return BootstrapStep::Refuse(duplicate_id_message(local, peer));
        }
    }
    if let Some(incompatible) = peers.values().find(|peer| !is_wire_compatible(local, peer)) {
        return BootstrapStep::Refuse(wire_mismatch_message(local, incompatible));
    }
    if local.formed {
        let elsewhere = peers.values().find(|peer| are_different_clusters(local.cluster, peer.cluster));
        return elsewhere.map_or(BootstrapStep::Done, |peer| {
            BootstrapStep::Refuse(other_cluster_message(local.cluster, peer))
        });
    }
    match &local.intent {
        Some(RecordIntent::Form(servers)) => form(local, servers, &peers),
        Some(RecordIntent::Join(cluster)) => join(*cluster, &peers),
        None => choose_intent(local, &peers, others),
    }
}

/// Decides on a join request. `has_log` is true if the joining server's Raft log already contains a
/// membership.
#[must_use]
pub fn admit(members: &[Server], joiner: &Server, has_log: bool) -> Admission {
    if let Some(member) = members.iter().find(|member| member.id == joiner.id) {
        return admit_existing(members, member, joiner);
    }
    if has_log {
        return Admission::Refuse(format!(
            "server {} was removed from this cluster: to add it again, stop it, empty its data directory and start it",
            joiner.name
        ));
    }
    let clash = members.iter().find(|member| member.name == joiner.name || member.addr == joiner.addr);
    match clash {
        None => Admission::Add,
        // A new ID with the same name and address means that the member has lost its disk.
        Some(member) if member.name == joiner.name && member.addr == joiner.addr => {
            Admission::Replace(member.id)
        }
        Some(member) => Admission::ReplaceIfGone(member.clone()),
    }
}

/// Handles a join request from an existing member, whose address may have changed.
fn admit_existing(members: &[Server], member: &Server, joiner: &Server) -> Admission {
    if member.addr == joiner.addr {
        return Admission::Member;
    }
    match members.iter().find(|other| other.addr == joiner.addr) {
        None => Admission::Move(member.clone()),
        Some(other) => Admission::Refuse(format!(
            "server {} already uses the address {}: give server {} another --advertise, or, if {} has moved, start it first",
            other.name, other.addr, member.name, other.name
        )),
    }
}

/// Returns whether a learner is at most `max_lag` entries behind the log index `last`, so that it can become
/// a voter without stalling commits.
#[must_use]
pub fn has_caught_up(matched: Option<u64>, last: u64, max_lag: u64) -> bool {
    matched.is_some_and(|matched| matched.saturating_add(max_lag) >= last)
}

/// Checks that the cluster keeps a quorum after removing a server. `voters` maps each voter to whether it is
/// reachable.
///
/// # Errors
/// Returns a human-readable reason if the server is the only voter, or if the remaining voters would have no
/// quorum.
pub fn may_remove(voters: &BTreeMap<u64, bool>, id: u64) -> Result<(), String> {
    if !voters.contains_key(&id) {
        return Ok(());
    }
    let remain: Vec<bool> =
        voters.iter().filter(|(voter, _)| **voter != id).map(|(_, answers)| *answers).collect();
    let reachable = remain.iter().filter(|answers| **answers).count();
    if remain.is_empty() {
        return Err("it is the only server of this cluster".to_owned());
    }
    if reachable > remain.len() / 2 {
        return Ok(());
    }
    Err(format!(
        "without it, only {reachable} of {} servers would be reachable and the cluster would lose its quorum; bring \
         another server back first",
        remain.len()
    ))
}

type Peers<'a> = BTreeMap<u64, &'a PeerInfo>;

/// Returns the next step of a server that intends to create a cluster of `servers`.
fn form(local: &PeerInfo, servers: &[Server], peers: &Peers<'_>) -> BootstrapStep {
    let mut missing = Vec::new();
    for server in servers.iter().filter(|server| server.id != local.server.id) {
        let reports = peers.get(&server.id);
        match reports.and_then(|peer| peer.intent.as_ref()) {
            Some(RecordIntent::Form(theirs)) if theirs == servers => {}
            Some(_) => return BootstrapStep::Refuse(conflicting_intent_message(server)),
            None => missing.push(format!("{} at {}", server.name, server.addr)),
        }
    }
    if missing.is_empty() {
        return BootstrapStep::Bootstrap(servers.to_vec());
    }
    BootstrapStep::Wait(format!(
        "waiting for {} to confirm the new cluster; only if one of them will never start again, stop the waiting \
         servers, empty their data directories and restart them",
        missing.join(" and ")
    ))
}

/// Returns the next step of a server that intends to join `cluster`.
fn join(cluster: u64, peers: &Peers<'_>) -> BootstrapStep {
    let is_target = |peer: &PeerInfo| peer.formed && (peer.cluster == cluster || peer.has_replaced(cluster));
    if let Some(peer) = peers.values().find(|peer| is_target(peer)) {
        return BootstrapStep::RequestJoin(peer.server.clone());
    }
    match peers.values().find(|peer| are_different_clusters(cluster, peer.cluster)) {
        Some(peer) => BootstrapStep::Refuse(other_cluster_message(cluster, peer)),
        None => BootstrapStep::Wait(format!(
            "waiting to join cluster {cluster:x}: none of its servers is reachable"
        )),
    }
}

/// Returns the next step of a server that has recorded no intent yet.
fn choose_intent(local: &PeerInfo, peers: &Peers<'_>, others: usize) -> BootstrapStep {
    let formed: Vec<_> = peers.values().filter(|peer| peer.formed).collect();
    if let Some(first) = formed.iter().find(|peer| peer.cluster != 0) {
        if let Some(other) = formed.iter().find(|peer| are_different_clusters(first.cluster, peer.cluster)) {
            return BootstrapStep::Refuse(two_clusters_message(first, other));
        }
        if local.state < first.cluster_version {
            return BootstrapStep::Refuse(state_too_new_message(local, first));
        }
        return BootstrapStep::RecordIntent(RecordIntent::Join(first.cluster));
    }
    if let Some(peer) = formed.first() {
        return BootstrapStep::Wait(format!("server {} is creating a cluster", peer.server.name));
    }
    let wait = |reason: &str| BootstrapStep::Wait(reason.to_owned());
    match (local.expect, others) {
        (0, 0) if peers.is_empty() => wait(
            "--join lists only this server: add --bootstrap-expect 1 to create a cluster of one, or list the servers \
             of an existing cluster",
        ),
        (0, _) => wait(
            "no existing cluster found yet; to create a new one, start the first servers with --bootstrap-expect set \
             to their number",
        ),
        (1, 0) => BootstrapStep::RecordIntent(RecordIntent::Form(vec![local.server.clone()])),
        (1, _) if peers.values().all(|peer| peer.expect == 0) => wait(
            "waiting for the other addresses in --join, which may belong to an existing cluster; to create a cluster \
             of one, remove them from --join",
        ),
        _ => new_cluster(local, peers, others),
    }
}

/// Returns the next step of a bootstrapping server that has found no existing cluster.
fn new_cluster(local: &PeerInfo, peers: &Peers<'_>, others: usize) -> BootstrapStep {
    let expect = local.expect as usize;
    if others + 1 > expect {
        return BootstrapStep::Refuse(format!(
            "--bootstrap-expect is {expect}, but {} servers are configured or bootstrapping: set it to {} on all of them, \
             or start the additional servers without it",
            others + 1,
            others + 1
        ));
    }
    let mut candidates = peers.clone();
    candidates.retain(|_, peer| peer.expect > 1);
    if let Some(reason) = candidates.values().find_map(|peer| incompatibility(local, peer)) {
        return BootstrapStep::Refuse(reason);
    }
    let mut all = candidates.clone();
    all.insert(local.server.id, local);
    if let Some(reason) = find_duplicate(&all) {
        return BootstrapStep::Refuse(reason);
    }
    let proposed = candidates.values().filter_map(|peer| match &peer.intent {
        Some(RecordIntent::Form(servers)) => Some(servers),
        _ => None,
    });
    let mut proposed: Vec<_> = proposed.collect();
    proposed.sort_unstable();
    if let Some(servers) = proposed.iter().find(|servers| servers.contains(&local.server)) {
        return agree(expect, servers, &all);
    }
    if let Some(servers) = proposed.first() {
        let names = names(servers.iter());
        return BootstrapStep::Wait(format!(
            "{names} are creating a cluster; this server will join it afterwards"
        ));
    }
    propose(local, expect, &all)
}

/// Accepts a member set that a peer has proposed, once all its servers are reachable.
fn agree(expect: usize, servers: &[Server], all: &Peers<'_>) -> BootstrapStep {
    if servers.len() != expect {
        let proposed = servers.len();
        return BootstrapStep::Wait(format!("{proposed} servers were proposed, {expect} are expected"));
    }
    let is_absent = |server: &&Server| all.get(&server.id).is_none_or(|peer| peer.server != **server);
    let absent: Vec<_> = servers.iter().filter(is_absent).collect();
    if absent.is_empty() {
        return BootstrapStep::RecordIntent(RecordIntent::Form(servers.to_vec()));
    }
    BootstrapStep::Wait(format!("waiting for {} to answer", names(absent.into_iter())))
}

/// Proposes a member set if no server has done so. Once the expected servers all see each other, the one with
/// the lowest ID proposes.
fn propose(local: &PeerInfo, expect: usize, all: &Peers<'_>) -> BootstrapStep {
    let mut undecided = all.clone();
    undecided.retain(|_, peer| peer.intent.is_none());
    if undecided.len() < expect {
        let seen = names(undecided.values().map(|peer| &peer.server));
        return BootstrapStep::Wait(format!("found {} of {expect} servers: {seen}", undecided.len()));
    }
    let ids: BTreeSet<u64> = undecided.keys().copied().collect();
    let disagreeing =
        undecided.values().find(|peer| peer.server.id != local.server.id && peer.visible_peers != ids);
    if let Some(peer) = disagreeing {
        return BootstrapStep::Wait(format!("server {} does not see the same servers yet", peer.server.name));
    }
    let chosen: Vec<Server> = undecided.values().take(expect).map(|peer| peer.server.clone()).collect();
    match chosen.first() {
        Some(first) if first.id == local.server.id => BootstrapStep::RecordIntent(RecordIntent::Form(chosen)),
        Some(first) => {
            BootstrapStep::Wait(format!("waiting for server {} to propose the cluster", first.name))
        }
        None => BootstrapStep::Wait("no servers found".to_owned()),
    }
}

/// Returns the reason why two servers cannot bootstrap a cluster together, if any.
fn incompatibility(local: &PeerInfo, peer: &PeerInfo) -> Option<String> {
    if peer.expect != local.expect {
        return Some(format!(
            "server {} has --bootstrap-expect {}, but this server has {}: use the same number on all servers",
            peer.server.name, peer.expect, local.expect
        ));
    }
    (peer.state != local.state).then(|| {
        format!(
            "server {} runs minijob {} and this server runs {}, which have different state formats: run the same version on all servers",
            peer.server.name, peer.version, local.version
        )
    })
}

/// Returns an error message if two servers have the same name or address.
fn find_duplicate(all: &Peers<'_>) -> Option<String> {
    let (mut by_name, mut by_addr) = (BTreeMap::new(), BTreeMap::new());
    for PeerInfo { server, .. } in all.values() {
        if let Some(other) = by_name.insert(&server.name, &server.addr) {
            return Some(format!(
                "the servers at {other} and {} are both named {}: give each a unique --name",
                server.addr, server.name
            ));
        }
        if let Some(other) = by_addr.insert(&server.addr, &server.name) {
            return Some(format!(
                "servers {other} and {} both advertise the address {}: give each a unique --advertise",
                server.name, server.addr
            ));
        }
    }
    None
}

fn is_wire_compatible(local: &PeerInfo, peer: &PeerInfo) -> bool {
    peer.wire >= local.min_wire && peer.min_wire <= local.wire
}

fn are_different_clusters(one: u64, other: u64) -> bool {
    one != 0 && other != 0 && one != other
}

fn duplicate_id_message(local: &PeerInfo, peer: &PeerInfo) -> String {
    format!(
        "the server at {} has the same ID as this server ({}), so its data directory is a copy: stop it, empty its data directory and start it",
        peer.server.addr, local.server.name
    )
}

fn wire_mismatch_message(local: &PeerInfo, peer: &PeerInfo) -> String {
    format!(
        "server {} at {} runs minijob {} with wire version {}, but this server runs minijob {} with wire version {}: upgrade the older one",
        peer.server.name, peer.server.addr, peer.version, peer.wire, local.version, local.wire
    )
}

fn state_too_new_message(local: &PeerInfo, peer: &PeerInfo) -> String {
    format!(
        "the cluster of server {} uses state version {}, but minijob {} on this server supports at most version {}: upgrade this server to minijob {}",
        peer.server.name, peer.cluster_version, local.version, local.state, peer.version
    )
}

fn other_cluster_message(cluster: u64, peer: &PeerInfo) -> String {
    format!(
        "this server belongs to cluster {cluster:x}, but server {} at {} belongs to cluster {:x}: remove one of them \
         from --join, or stop this server and empty its data directory to move it to that cluster",
        peer.server.name, peer.server.addr, peer.cluster
    )
}

fn two_clusters_message(one: &PeerInfo, other: &PeerInfo) -> String {
    format!(
        "server {} belongs to cluster {:x} and server {} to cluster {:x}: list only servers of one cluster in --join",
        one.server.name, one.cluster, other.server.name, other.cluster
    )
}

fn conflicting_intent_message(server: &Server) -> String {
    format!(
        "this server agreed to create a cluster with {} at {}, but that server has committed to a different cluster: \
         stop this server, empty its data directory and start it again",
        server.name, server.addr
    )
}

fn names<'a>(servers: impl Iterator<Item = &'a Server>) -> String {
    servers.map(|server| server.name.as_str()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests;
