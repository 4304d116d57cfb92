//! Both ends of a peer link. The node that accepts the link announces its ready allocations, and the node that opened it
//! acknowledges each announcement. Each end therefore notices when the other one falls silent.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use pki::tls::{PeerId, PeerTls};
use proto::catalog::{FLAPPING_LINK, NodeEntry, UNREACHABLE_PREFIX};
use proto::ids::NodeId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::Peers;
use crate::tunnel::{self, Announcement, Request, SETUP_TIMEOUT, Socket as _, Stream, within};

const HEARTBEAT: Duration = Duration::from_secs(1);
/// The copies of a node that has been silent for this long are tried last.
const LATE_AFTER: Duration = Duration::from_millis(1_500);
/// A node that has been silent for this long is dead. The end of a link alone changes nothing, because the peer's
/// process may have been upgraded.
const DEAD_AFTER: Duration = Duration::from_secs(5);

/// A node that dies twice within this time stays a problem for as long, and its copies are tried last.
const FLAP_WINDOW: Duration = Duration::from_secs(60);
/// The shortest time between two changes from one node. It bounds the work that a node can cause.
const CHANGE_INTERVAL: Duration = Duration::from_millis(10);
/// How often to check that the node accepts new connections. A firewall that is enabled later keeps the link itself open.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
const MIN_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// The number of concurrent handshakes with one node. It keeps a burst below that node's limit on new connections.
const MAX_HANDSHAKES: usize = 128;

#[derive(Debug)]
pub struct Link {
    pub(super) node: NodeId,
    /// The first key that the catalog had for the node. Another key needs another link.
    key: OnceLock<[u8; 32]>,
    status: Mutex<Status>,
    handshakes: Semaphore,
}

#[derive(Debug)]
struct Status {
    /// The time of the last announcement, or else of the link's creation.
    heard_at: Instant,
    /// The address at which the node answered, and the token that resets the connections to it. `None` while it is dead.
    alive: Option<(SocketAddr, CancellationToken)>,
    /// The last error since the last announcement.
    error: Option<String>,
    probe_error: Option<String>,
    /// When the node last died, and whether that was within [`FLAP_WINDOW`] after the death before.
    died: Option<(Instant, bool)>,
}

impl Status {
    fn record_death(&mut self) {
        let is_repeated = self.died.is_some_and(|(at, _)| at.elapsed() < FLAP_WINDOW);
        self.died = Some((Instant::now(), is_repeated));
    }

    fn is_flapping(&self) -> bool {
        self.died.is_some_and(|(at, is_repeated)| is_repeated && at.elapsed() < FLAP_WINDOW)
    }
}

impl Link {
    pub(super) fn new(node: NodeId, key: Option<[u8; 32]>) -> Self {
        let key = key.map(OnceLock::from).unwrap_or_default();
        let status =
            Status { heard_at: Instant::now(), alive: None, error: None, probe_error: None, died: None };
        Self { node, key, status: Mutex::new(status), handshakes: Semaphore::new(MAX_HANDSHAKES) }
    }

    /// Opens a tunnel to the node. The token is canceled when the node dies or leaves the catalog.
    ///
    /// # Errors
    /// Fails if the node is dead or dies meanwhile, or like [`tunnel::open`].
    pub async fn open(&self, tls: &PeerTls) -> io::Result<(Box<Stream>, CancellationToken)> {
        let (address, reset) = self.status.lock().alive.clone().ok_or(io::ErrorKind::HostUnreachable)?;
        let open = async {
            let _permit = self.handshakes.acquire().await;
            self.dial(tls, address).await
        };
        let stream = reset.run_until_cancelled(open).await.ok_or(io::ErrorKind::HostUnreachable)??;
        Ok((stream, reset))
    }

    async fn dial(&self, tls: &PeerTls, address: SocketAddr) -> io::Result<Box<Stream>> {
        tunnel::open(tls, self.node, self.key.get().copied(), address).await
    }

    /// Returns whether the link still leads to the node of this entry.
    pub(super) fn matches(&self, entry: &NodeEntry) -> bool {
        entry.key.is_none_or(|key| *self.key.get_or_init(|| key) == key)
    }

    fn address(&self) -> Option<SocketAddr> {
        self.status.lock().alive.as_ref().map(|(address, _)| *address)
    }

    pub(super) fn is_late(&self) -> bool {
        let status = self.status.lock();
        status.heard_at.elapsed() > LATE_AFTER || status.probe_error.is_some() || status.is_flapping()
    }

    pub(super) fn has_result(&self) -> bool {
        let status = self.status.lock();
        status.alive.is_some() || status.error.is_some()
    }

    /// Resets the connections to the node. Returns whether it was alive.
    pub(super) fn close(&self) -> bool {
        self.status.lock().alive.take().inspect(|(_, reset)| reset.cancel()).is_some()
    }

    /// Returns the name and the message of the problem if the node is dead or accepts no new connections. A node without a tunnel is no problem of
    /// this node: it reports the reason itself, and the reason may be a deliberate setting.
    pub(super) fn problem(&self, entry: &NodeEntry) -> Option<(String, String)> {
        let (status, NodeEntry { name, address, .. }) = (self.status.lock(), entry);
        let port = entry.tunnel_port.filter(|port| *port != 0)?;
        let error = match status.heard_at.elapsed() >= DEAD_AFTER {
            _ if status.is_flapping() => FLAPPING_LINK,
            true => status.error.as_deref().unwrap_or("timed out"),
            false => status.probe_error.as_deref()?,
        };
        let message = format!(
            "cannot reach the services on node `{name}` at {address}: {error}; open TCP port {port} on `{name}` \
             for the other nodes"
        );
        Some((format!("{UNREACHABLE_PREFIX}{name}"), message))
    }
}

/// Keeps the link connected, and declares the node dead when it is silent.
pub(super) async fn maintain(peers: Arc<Peers>, link: Arc<Link>) {
    let reconnect = async {
        let (mut backoff, mut is_logged) = (MIN_BACKOFF, false);
        loop {
            let before = link.status.lock().heard_at;
            let Err(error) = subscribe(&peers, &link).await;
            if link.status.lock().heard_at != before {
                (backoff, is_logged) = (MIN_BACKOFF, false);
            }
            let error = pki::tls::with_explanation(error).to_string();
            if backoff == MAX_BACKOFF && !std::mem::replace(&mut is_logged, true) {
                tracing::warn!(node = %link.node, "cannot reach the services of a node: {error}");
            }
            link.status.lock().error = Some(error);
            if !*peers.passes.borrow() {
                peers.needs_pass.notify_one();
            }
            sleep(backoff).await;
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    };
    let watch = async {
        loop {
            let left = DEAD_AFTER.checked_sub(link.status.lock().heard_at.elapsed());
            if left.is_none() && link.close() {
                tracing::warn!(node = %link.node, "node is unreachable; resetting the connections to it");
                link.status.lock().record_death();
                peers.set_ready(&link, None);
            }
            sleep(left.unwrap_or(DEAD_AFTER)).await;
        }
    };
    // After a pause of this process, the announcements that have arrived meanwhile must be read first.
    tokio::select! {
        biased;
        () = reconnect => {}
        () = watch => {}
        () = probe(&link) => {}
    }
}

/// Opens and resets a TCP connection at intervals. A failure resets nothing, because the open connections still work.
async fn probe(link: &Link) {
    loop {
        let has_failed = link.status.lock().probe_error.is_some();
        sleep(if has_failed { HEARTBEAT } else { PROBE_INTERVAL }).await;
        let error = match link.address() {
            Some(address) => tunnel::dial(address).await.err(),
            None => None,
        };
        link.status.lock().probe_error = error.map(|error| error.to_string());
    }
}

/// Connects to the first address of the node that answers.
async fn connect(peers: &Peers, link: &Link) -> io::Result<Box<Stream>> {
    let tls = peers.tls.as_ref().ok_or_else(|| io::Error::other("the cluster does not use TLS"))?;
    // The reconnect after an upgrade must not depend on a name server.
    if let Some(address) = link.address()
        && let Ok(stream) = within(LATE_AFTER, link.dial(tls, address)).await
    {
        return Ok(stream);
    }
    let entry = peers.tables.catalog.borrow().nodes().get(&link.node).cloned();
    let Some(NodeEntry { address, tunnel_port: Some(port @ 1..), .. }) = entry else {
        return Err(io::Error::other("service names are turned off or unavailable on that node"));
    };
    let mut result = Err(io::Error::other("the host name has no address"));
    for address in tokio::net::lookup_host((address.trim_matches(['[', ']']), port)).await? {
        result = link.dial(tls, address).await;
        if result.is_ok() {
            break;
        }
    }
    result
}

/// Opens the link and reads announcements until it fails.
async fn subscribe(peers: &Peers, link: &Link) -> io::Result<std::convert::Infallible> {
    let mut stream = Box::pin(connect(peers, link)).await?;
    within(SETUP_TIMEOUT, tunnel::request(&mut stream, &Request::Link)).await?.map_err(io::Error::other)?;
    let address = stream.tcp().peer_addr()?;
    let (mut ready, mut is_changed) = (BTreeSet::new(), true);
    loop {
        let announcement: Announcement = within(DEAD_AFTER, tunnel::read(&mut stream)).await?;
        announcement.apply(&mut ready)?;
        is_changed |= !announcement.changes.is_empty();
        if announcement.has_more {
            continue;
        }
        {
            let mut status = link.status.lock();
            is_changed |= status.alive.is_none();
            let reset = status.alive.take().map(|(_, reset)| reset).unwrap_or_default();
            (status.heard_at, status.alive, status.error) = (Instant::now(), Some((address, reset)), None);
        }
        if std::mem::take(&mut is_changed) {
            peers.set_ready(link, Some(ready.clone()));
            sleep(CHANGE_INTERVAL).await;
        }
        let acknowledge = async {
            stream.write_u8(0).await?;
            stream.flush().await
        };
        within(DEAD_AFTER, acknowledge).await?;
    }
}

impl Peers {
    /// Serves a link that `peer` has opened, until the link fails. Resets the node's connections if it falls silent.
    pub async fn announce(&self, peer: PeerId, stream: &mut Stream) {
        let (mut ready, mut sent) = (self.ready.subscribe(), Arc::default());
        loop {
            let now = ready.borrow_and_update().clone();
            let exchange = async {
                for announcement in Announcement::between(&sent, &now) {
                    tunnel::write(stream, &announcement).await?;
                }
                stream.read_u8().await
            };
            match timeout(DEAD_AFTER, exchange).await {
                Ok(Ok(_)) if self.admit(peer).is_some() => sent = now,
                Ok(_) => return,
                Err(_) => break,
            }
            timeout(HEARTBEAT, ready.changed()).await.ok();
        }
        // Another link of the node may still work, for example after its reboot.
        let mut state = self.state.lock();
        if let Some(caller) =
            state.callers.get(&peer).filter(|caller| caller.heard_at.elapsed() >= DEAD_AFTER)
        {
            caller.reset.cancel();
            state.callers.remove(&peer);
        }
    }
}
