//! Cluster membership: peer discovery, bootstrap, joining, dead-server cleanup and certificates.
//!
//! Until it belongs to a cluster, a server exchanges its status with the configured peers and with every peer that
//! contacted it. After that it answers status requests and, while it is the leader, adds servers that ask to join.

mod address;
mod bootstrap;
pub mod certificates;
mod client;
mod cluster_version;
mod dead_servers;
mod fitness;
mod intent;
mod join;
mod join_list;
mod key_rotation;
mod quorum;
mod service;
mod wire;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use proto::error::Error;
use proto::wire::WIRE_VERSION;
use proto::wire::v1::peer_server::PeerServer;
use tokio::time::Instant;

pub use intent::IntentError;
pub use quorum::{replaced_notice, watch_quorum};
pub use service::Service;

use server_core::membership::bootstrap::{PeerInfo, RecordIntent, Server, decide};
use server_core::membership::leadership_transfer::Defect;
use server_core::state::{MAX_CLUSTER_VERSION, State};

use self::client::PeerClients;
use self::join_list::JoinAddress;
use crate::cluster::Cluster;
use crate::membership::certificates::Certificates;
use crate::raft::{ClusterId, DISK_VERSION, Dial, Member, MemberStatus, PEER_WIRE_OLDEST};
use crate::sync_arc::SyncArc;

/// The most peers that discovery tracks, configured and discovered.
const PEERS_MAX: usize = 32;

/// Time between discovery rounds, and between checks for learners to promote.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// How long the status of a peer stays valid: three rounds, including one that waits for a timeout.
const STATUS_TTL: Duration = Duration::from_secs(4);

#[derive(Clone)]
pub struct Config {
    /// The directory that stores the bootstrap intent.
    pub data_dir: PathBuf,
    pub own: Server,
    /// Peer addresses as `host:port`. May include this server's own address.
    pub join: Vec<String>,
    /// Number of servers that bootstrap a new cluster. With 0, this server only joins an existing cluster.
    pub expect: u32,
    /// Connects to peers, authenticated by the cluster key.
    pub dial: Arc<dyn Dial>,
    /// This server's certificates. `None` on a standalone server without a cluster key.
    pub certificates: Option<Certificates>,
    /// Set to the cluster id as soon as the state has one.
    pub cluster: ClusterId,
}

/// Bootstraps or joins a cluster, and admits other servers to it. Cheap to clone.
#[derive(Clone)]
pub struct Membership {
    shared: SyncArc<Shared>,
}

struct Shared {
    config: Config,
    cluster: Cluster,
    clients: PeerClients,
    intent: Mutex<Option<RecordIntent>>,
    /// Known peers, by their dialed or advertised address.
    peers: Mutex<BTreeMap<String, PeerEntry>>,
    /// The addresses that each entry of the join list resolved to most recently.
    join_list: Mutex<Vec<Vec<JoinAddress>>>,
    /// Serializes membership changes.
    change_lock: tokio::sync::Mutex<()>,
    /// The result of the leader's last fitness check. The lock serializes the checks.
    last_defect: tokio::sync::Mutex<Option<Defect>>,
}

#[derive(Clone, Debug, Default)]
struct PeerEntry {
    /// The peer's last status and the time it was received.
    last_info: Option<(PeerInfo, Instant)>,
    /// The last logged error, kept to avoid logging it again.
    last_error: Option<String>,
}

/// Returns whether a data directory has a bootstrap intent. Such a server never bootstraps a single-server
/// cluster.
///
/// # Errors
/// [`IntentError`] if the intent file is unreadable or corrupt.
pub fn has_bootstrap_intent(data_dir: &std::path::Path) -> Result<bool, IntentError> {
    intent::read(data_dir).map(|intent| intent.is_some())
}

/// Returns whether the server with this data directory has found an existing cluster to join.
#[must_use]
pub fn is_joining(data_dir: &std::path::Path) -> bool {
    matches!(intent::read(data_dir), Ok(Some(RecordIntent::Join(_))))
}

impl Membership {
    /// Loads the bootstrap intent. The caller must then run [`Membership::run`].
    ///
    /// # Errors
    /// [`IntentError`] if the intent file is unreadable or corrupt.
    pub fn new(config: Config, cluster: Cluster) -> Result<Self, IntentError> {
        let intent = intent::read(&config.data_dir)?;
        // Set before the server listens, so that it never accepts Raft messages from another cluster.
        config.cluster.set(own_cluster_id(&cluster).unwrap_or(0));
        let shared = Shared {
            clients: PeerClients::new(config.dial.clone()),
            intent: Mutex::new(intent),
            peers: Mutex::default(),
            join_list: Mutex::default(),
            change_lock: tokio::sync::Mutex::new(()),
            last_defect: tokio::sync::Mutex::new(None),
            config,
            cluster,
        };
        Ok(Self { shared: SyncArc::new(shared) })
    }

    /// Returns the gRPC service for other servers. The caller must restrict access to servers.
    #[must_use]
    pub fn service(&self) -> PeerServer<Service> {
        PeerServer::new(Service { membership: self.clone() })
    }

    /// Bootstraps or joins a cluster, and runs the leader's membership loops. Runs until canceled.
    pub async fn run(self) {
        tokio::join!(
            bootstrap::run(&self),
            join::promote(&self),
            key_rotation::run(&self),
            dead_servers::run(&self),
            cluster_version::run(&self),
            address::run(&self),
            self.publish_cluster_id()
        );
    }

    pub(crate) fn data_dir(&self) -> &std::path::Path {
        &self.shared.config.data_dir
    }

    /// Returns whether a majority of the voters responds, including this server.
    pub async fn reaches_quorum(&self) -> bool {
        let members = self.shared.cluster.raft().members();
        let is_voter = |id| members.iter().any(|status| status.member.id == id && status.is_voter);
        let own = self.local_info().cluster;
        let all = self.all_peer_info().await;
        let voters = all.iter().filter(|(member, _)| is_voter(member.id));
        let responds = |info: &PeerInfo| !info.has_replaced(own);
        voters.clone().filter(|(_, info)| info.as_ref().is_some_and(responds)).count() > voters.count() / 2
    }

    /// Exchanges status with the server at `addr` and returns its status.
    ///
    /// # Errors
    /// `unavailable` if the server does not respond in time, or the error that it returns.
    pub async fn peer_info(&self, addr: &str) -> Result<PeerInfo, Error> {
        let response = self.shared.clients.peer_info(addr, wire::info_to_wire(&self.local_info())).await?;
        wire::info_from_wire(response)
    }

    /// Fetches the current status of every member, including this server. The status is `None` if a member
    /// does not respond or a different server has its address.
    async fn all_peer_info(&self) -> Vec<(Member, Option<PeerInfo>)> {
        let (own, members) = (self.local_info(), self.shared.cluster.raft().members());
        let info = members.into_iter().map(async |MemberStatus { member, .. }| {
            let info = match member.id == own.server.id {
                true => Some(own.clone()),
                false => self.peer_info(&member.addr).await.ok().filter(|info| info.server.id == member.id),
            };
            (member, info)
        });
        join_all(info).await
    }

    /// Returns each server's name and key fingerprints, or `None` for the keys of a server that does not respond.
    pub async fn all_key_fingerprints(&self) -> Vec<(String, Option<Vec<u64>>)> {
        let info = self.all_peer_info().await.into_iter();
        info.map(|(member, info)| (member.name, info.map(|info| info.keys))).collect()
    }

    /// Returns the fingerprint of the key that encrypts the cluster CA, or `None` if this server does not
    /// have that key.
    #[must_use]
    pub fn sealed_with(&self, state: &State) -> Option<u64> {
        let of_ca = self.shared.config.certificates.as_ref()?.sealed_with(state)?;
        // The data key follows the CA a moment later, and the old key is needed until then.
        Some(state.data_key_in_use().map_or(of_ca, |key| key.wrapped_by))
    }

    /// Removes a server from the cluster. Works only on the leader.
    ///
    /// # Errors
    /// `conflict` during another membership change, `not_leader` on a follower, or `unavailable` if no quorum
    /// confirms the change.
    pub async fn remove(&self, id: u64) -> Result<(), Error> {
        let _guard = self.shared.change_lock.lock().await;
        self.shared.cluster.raft().remove(id).await.map_err(join::to_api_error)
    }

    /// Returns the status that this server reports to its peers.
    #[must_use]
    pub fn local_info(&self) -> PeerInfo {
        let Shared { config, cluster, .. } = &*self.shared;
        let certificates = config.certificates.as_ref();
        let (formed, state) = (!cluster.raft().members().is_empty(), cluster.snapshot());
        let mut own = PeerInfo {
            server: config.own.clone(),
            wire: WIRE_VERSION,
            min_wire: PEER_WIRE_OLDEST,
            state: MAX_CLUSTER_VERSION,
            cluster_version: state.cluster_version,
            disk: DISK_VERSION,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster: own_cluster_id(cluster).unwrap_or(0),
            replaces: state.epochs.ancestors.iter().map(|epoch| epoch.0).collect(),
            formed,
            expect: config.expect,
            visible_peers: [config.own.id].into(),
            intent: self.shared.intent.lock().clone(),
            applied: cluster.raft().metrics().applied.unwrap_or(0),
            keys: certificates.map_or_else(Vec::new, Certificates::key_fingerprints),
            free_disk: cluster.free_disk(),
            snapshot_failure: cluster.snapshot_failure(),
            state_digest: cluster.view().digest(),
            data_dir: Some(self.data_dir().display().to_string()),
            certificate_expires_at: certificates.and_then(Certificates::certificate_expires_at),
            wall: proto::time::now(),
        };
        let fresh = self.fresh_peers().into_iter().filter(is_candidate);
        own.visible_peers.extend(fresh.map(|peer| peer.server.id));
        own
    }

    fn decide(&self) -> server_core::membership::bootstrap::BootstrapStep {
        let (own, peers) = (self.local_info(), self.fresh_peers());
        decide(&own, &peers, self.potential_peers())
    }

    /// Returns the peer statuses that are newer than `STATUS_TTL`.
    fn fresh_peers(&self) -> Vec<PeerInfo> {
        let recent = |(info, at): &(PeerInfo, Instant)| (at.elapsed() < STATUS_TTL).then(|| info.clone());
        let peers = self.shared.peers.lock();
        peers.values().filter_map(|entry| entry.last_info.as_ref().and_then(recent)).collect()
    }

    /// Returns how many other servers could take part in a bootstrap, including those that have not responded
    /// yet.
    fn potential_peers(&self) -> usize {
        let Config { own, expect, .. } = &self.shared.config;
        let list = self.shared.join_list.lock().clone();
        let peers = self.shared.peers.lock();
        let known =
            peers.iter().filter_map(|(addr, entry)| Some((addr.as_str(), &entry.last_info.as_ref()?.0)));
        join_list::count_others(own, *expect, &list, &known.collect())
    }

    /// Records the status of a peer that contacted this server, so that discovery polls it too.
    fn record_peer(&self, info: PeerInfo) {
        let mut peers = self.shared.peers.lock();
        let addr = info.server.addr.clone();
        if peers.len() < PEERS_MAX || peers.contains_key(&addr) {
            peers.insert(addr, PeerEntry { last_info: Some((info, Instant::now())), last_error: None });
        }
    }

    /// Passes the cluster id to the Raft transport as soon as it is known.
    async fn publish_cluster_id(&self) {
        if self.shared.cluster.raft().has_joined().wait_for(|has_joined| *has_joined).await.is_err() {
            return;
        }

        let mut revisions = self.shared.cluster.revisions();
        loop {
            if let Some(id) = own_cluster_id(&self.shared.cluster) {
                self.shared.config.cluster.set(id);
            }
            if revisions.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Returns the id of this server's cluster, or `None` while it applies entries from before it joined. Those entries can
/// predate a recovery, and with their cluster id this server would reject its own leader.
fn own_cluster_id(cluster: &Cluster) -> Option<u64> {
    if !*cluster.raft().has_joined().borrow() {
        return None;
    }
    cluster.snapshot().cluster_id().map(|id| id.0)
}

/// Returns whether a server could take part in bootstrapping a new cluster.
fn is_candidate(peer: &PeerInfo) -> bool {
    !peer.formed && peer.expect > 1 && peer.intent.is_none()
}
