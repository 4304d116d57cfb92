//! Both ends of a peer link. The node that accepts the link announces its allocations, and the node that opened it
//! acknowledges each announcement. Each end therefore notices when the other one falls silent.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use client_core::names::CopyStatuses;
use parking_lot::Mutex;
use pki::tls::{PeerId, PeerTls};
use proto::catalog::{FLAPPING_LINK, NodeEntry, UNREACHABLE_PREFIX};
use proto::ids::NodeId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::Peers;
use crate::tick;
use crate::tunnel::{self, Announcement, Request, SETUP_TIMEOUT, Socket as _, Stream, within};

const HEARTBEAT: Duration = Duration::from_secs(1);
/// The copies of a node that has been silent for this long are tried last.
const LATE_AFTER: Duration = Duration::from_millis(1_500);
/// A node that has been silent for this long is dead. The end of a link alone changes nothing, because the peer's
/// process may have been upgraded.
const DEAD_AFTER: Duration = Duration::from_secs(5);

/// A node that dies twice within this time is *flapping*. For the same time afterward, it is reported as a
/// problem and its copies are tried last.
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
    /// `None` while the node is dead.
    alive: Option<Alive>,
    /// The last error since the last announcement.
    error: Option<String>,
    /// Why the last test connection of [`probe`] has failed, if it has.
    probe_error: Option<String>,
    last_death: Option<Death>,
}

#[derive(Clone, Debug)]
struct Alive {
    /// The address at which the node answered.
    address: SocketAddr,
    /// Resets the connections to the node.
    reset: CancellationToken,
}

#[derive(Clone, Copy, Debug)]
struct Death {
    at: Instant,
    /// Whether the death before was at most [`FLAP_WINDOW`] earlier.
    is_repeated: bool,
}

impl Status {
    fn record_death(&mut self) {
        let is_repeated = self.last_death.is_some_and(|death| death.at.elapsed() < FLAP_WINDOW);
        self.last_death = Some(Death { at: Instant::now(), is_repeated });
    }

    /// Returns whether the node was dead before.
    fn record_announcement(&mut self, address: SocketAddr) -> bool {
        let was_dead = self.alive.is_none();
        // The open connections hold the token, so it must outlast a reconnect.
        let reset = self.alive.take().map(|alive| alive.reset).unwrap_or_default();
        self.alive = Some(Alive { address, reset });
        self.heard_at = Instant::now();
        self.error = None;
        was_dead
    }

    fn is_flapping(&self) -> bool {
        self.last_death.is_some_and(|death| death.is_repeated && death.at.elapsed() < FLAP_WINDOW)
    }
}

impl Link {
    pub(super) fn new(node: NodeId, key: Option<[u8; 32]>) -> Self {
        let key = key.map(OnceLock::from).unwrap_or_default();
        let status = Status {
            heard_at: Instant::now(),
            alive: None,
            error: None,
            probe_error: None,
            last_death: None,
        };
        Self { node, key, status: Mutex::new(status), handshakes: Semaphore::new(MAX_HANDSHAKES) }
    }

    /// Opens a tunnel to the node. The token is canceled when the node dies or leaves the catalog.
    ///
    /// # Errors
    /// Fails if the node is dead or dies meanwhile, or like [`tunnel::open`].
    pub async fn open(&self, tls: &PeerTls) -> io::Result<(Box<Stream>, CancellationToken)> {
        let Alive { address, reset } =
            self.status.lock().alive.clone().ok_or(io::ErrorKind::HostUnreachable)?;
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

    /// Returns whether the link still leads to the node of this entry. A link without a key adopts the entry's.
    pub(super) fn adopt_or_check_key(&self, entry: &NodeEntry) -> bool {
        entry.key.is_none_or(|key| *self.key.get_or_init(|| key) == key)
    }

    fn address(&self) -> Option<SocketAddr> {
        self.status.lock().alive.as_ref().map(|alive| alive.address)
    }

    /// Returns whether the node's copies should be tried last.
    pub(super) fn is_late(&self) -> bool {
        let status = self.status.lock();
        status.heard_at.elapsed() > LATE_AFTER || status.probe_error.is_some() || status.is_flapping()
    }

    /// Returns whether an attempt to reach the node has failed or is late.
    pub(super) fn has_failed(&self) -> bool {
        let status = self.status.lock();
        status.error.is_some() || status.heard_at.elapsed() > LATE_AFTER
    }

    /// Resets the connections to the node. Returns whether it was alive.
    pub(super) fn close(&self) -> bool {
        self.status.lock().alive.take().inspect(|alive| alive.reset.cancel()).is_some()
    }

    /// Returns the name and the message of the problem if the node is dead or accepts no new connections. A node
    /// without a tunnel is no problem of this node: it reports the reason itself, which may be a deliberate setting.
    pub(super) fn problem(&self, entry: &NodeEntry) -> Option<(String, String)> {
        let NodeEntry { name, address, .. } = entry;
        let status = self.status.lock();
        let port = entry.tunnel_port.filter(|port| *port != 0)?;
        let error = if status.is_flapping() {
            FLAPPING_LINK
        } else if status.heard_at.elapsed() >= DEAD_AFTER {
            status.error.as_deref().unwrap_or("timed out")
        } else {
            status.probe_error.as_deref()?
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
    // After a pause of this process, the announcements that have arrived meanwhile must be read first.
    tokio::select! {
        biased;
        () = keep_subscribed(&peers, &link) => {}
        () = detect_death(&peers, &link) => {}
        () = probe(&link) => {}
    }
}

/// Opens the link again after each failure. Logs once per outage, when the backoff has reached its maximum.
async fn keep_subscribed(peers: &Peers, link: &Link) {
    let mut backoff = MIN_BACKOFF;
    let mut is_logged = false;
    loop {
        let heard_before = link.status.lock().heard_at;
        let Err(error) = subscribe(peers, link).await;
        let has_answered = link.status.lock().heard_at != heard_before;
        if has_answered {
            backoff = MIN_BACKOFF;
            is_logged = false;
        }

        let error = pki::tls::with_explanation(error).to_string();
        if backoff == MAX_BACKOFF && !is_logged {
            is_logged = true;
            tracing::warn!(node = %link.node, "cannot reach the services of a node: {error}");
        }
        link.status.lock().error = Some(error);

        // An error also counts as the first result, for which `Peers::settled` may be waiting.
        let is_settled = *peers.passes.borrow();
        if !is_settled {
            peers.needs_pass.notify_one();
        }

        sleep(backoff).await;
        backoff = (backoff * 2).min(MAX_BACKOFF);
    }
}

/// Resets the connections to the node whenever it has been silent for [`DEAD_AFTER`].
async fn detect_death(peers: &Peers, link: &Link) {
    loop {
        let time_left = DEAD_AFTER.checked_sub(link.status.lock().heard_at.elapsed());
        if time_left.is_none() && link.close() {
            tracing::warn!(node = %link.node, "node is unreachable; resetting the connections to it");
            link.status.lock().record_death();
            peers.set_statuses(link, None);
        }
        sleep(time_left.unwrap_or(DEAD_AFTER)).await;
    }
}

/// Opens and resets a TCP connection at intervals. A failure resets nothing, because the open connections still work.
async fn probe(link: &Link) {
    loop {
        let has_failed = link.status.lock().probe_error.is_some();
        tick::wait(if has_failed { HEARTBEAT } else { PROBE_INTERVAL }).await;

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

    let mut statuses = CopyStatuses::new();
    // The first announcement replaces the set from the previous connection, even if it is empty.
    let mut is_changed = true;
    loop {
        let announcement: Announcement = within(DEAD_AFTER, tunnel::read(&mut stream)).await?;
        announcement.apply(&mut statuses)?;
        is_changed |= !announcement.changes.is_empty();
        if announcement.has_more {
            continue;
        }

        let was_dead = link.status.lock().record_announcement(address);
        if is_changed || was_dead {
            is_changed = false;
            peers.set_statuses(link, Some(statuses.clone()));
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
        let mut statuses = self.own.subscribe();
        let mut sent = Arc::default();
        loop {
            let now = statuses.borrow_and_update().clone();
            let exchange = async {
                for announcement in Announcement::between(&sent, &now) {
                    tunnel::write(stream, &announcement).await?;
                }
                stream.read_u8().await
            };
            match timeout(DEAD_AFTER, exchange).await {
                Ok(Ok(_)) if self.admit(peer).is_some() => sent = now,
                // The link was closed, or the node has left the catalog.
                Ok(_) => return,
                // The node is silent.
                Err(_) => break,
            }
            // After a timeout, the next announcement is a heartbeat.
            timeout_at(tick::next(HEARTBEAT), statuses.changed()).await.ok();
        }

        // Another link of the node may still work, for example after its reboot.
        let mut state = self.state.lock();
        if let Some(caller) = state.callers.get(&peer)
            && caller.heard_at.elapsed() >= DEAD_AFTER
        {
            caller.reset.cancel();
            state.callers.remove(&peer);
        }
    }
}
