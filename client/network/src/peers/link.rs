//! Both ends of a peer link. The node that accepts the link announces its allocations, and the node that opened it
//! acknowledges each announcement. Each end therefore notices when the other one falls silent.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use client_core::names::CopyStatuses;
use client_core::names::probes::ProbeHistory;
use parking_lot::Mutex;
use pki::tls::{PeerId, PeerTls};
use proto::catalog::{FLAPPING_LINK, NodeEntry, UNREACHABLE_PREFIX};
use proto::ids::NodeId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{Notify, Semaphore};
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

/// A node is *flapping* if it has two outages within this time, or if it loses half of its probes. For the same time
/// afterward, it is reported as a problem and its copies are tried last. In an outage, it is dead or answers no probes.
const FLAP_WINDOW: Duration = Duration::from_secs(60);
/// The shortest time between two changes from one node. It bounds the work that a node can cause.
const CHANGE_INTERVAL: Duration = Duration::from_millis(10);
/// How often to check that the node accepts new connections. A firewall that is enabled later keeps the link itself open.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// A probe ends before the kernel repeats its first packet, which it does after a second.
const PROBE_TIMEOUT: Duration = Duration::from_millis(900);
/// How often to check that a packet of the full size reaches the node. Heartbeats and probes are small, so a wrong MTU
/// does not affect them.
const MTU_PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// Shorter than [`SETUP_TIMEOUT`], after which the node closes the connection in any case.
const MTU_PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// This many lost MTU probes in a row mean that the network drops large packets.
const MAX_LOST_MTU_PROBES: u8 = 3;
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
    needs_probe: Notify,
}

#[derive(Debug)]
struct Status {
    /// The time of the last announcement, or else of the link's creation.
    heard_at: Instant,
    /// `None` while the node is dead.
    alive: Option<Alive>,
    /// The last error since the last announcement.
    error: Option<String>,
    probes: ProbeHistory,
    /// Why the node accepts no new connections, if [`probe`] has found that.
    probe_error: Option<String>,
    /// The number of MTU probes that were lost since the last one that arrived.
    lost_mtu_probes: u8,
    /// The start of the latest outage.
    outage_at: Option<Instant>,
    /// The last time at which the node was found to be flapping.
    flapped_at: Option<Instant>,
}

#[derive(Clone, Debug)]
struct Alive {
    /// The address at which the node answered.
    address: SocketAddr,
    /// Resets the connections to the node.
    reset: CancellationToken,
}

impl Status {
    /// Counts an outage, unless it continues one that the probes have found.
    fn record_outage(&mut self) {
        if self.probes.is_blocked() {
            return;
        }

        let now = Instant::now();
        if self.outage_at.is_some_and(|at| now - at < FLAP_WINDOW) {
            self.flapped_at = Some(now);
        }
        self.outage_at = Some(now);
    }

    /// Records the result of a probe. `None` is a success.
    fn record_probe(&mut self, error: Option<io::Error>) {
        let is_lost = error.as_ref().is_some_and(|error| error.kind() == io::ErrorKind::TimedOut);
        let mut probes = self.probes;
        probes.record(is_lost);

        // A node that has died during the probe has its outage counted already.
        if probes.is_blocked() && self.alive.is_some() {
            self.record_outage();
        }
        if probes.is_lossy() {
            self.flapped_at = Some(Instant::now());
        }

        let is_conclusive = !is_lost || probes.is_blocked();
        self.probe_error = error.filter(|_| is_conclusive).map(|error| error.to_string());
        self.probes = probes;
    }

    fn record_mtu_probe(&mut self, has_arrived: bool) {
        // A stalled node and general packet loss also leave the probe unanswered. Both have their own reports.
        let do_small_packets_arrive = self.heard_at.elapsed() <= LATE_AFTER && !self.is_suspect();

        if has_arrived {
            self.lost_mtu_probes = 0;
        } else if do_small_packets_arrive {
            self.lost_mtu_probes = self.lost_mtu_probes.saturating_add(1);
        }
    }

    const fn drops_large_packets(&self) -> bool {
        self.lost_mtu_probes >= MAX_LOST_MTU_PROBES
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

    const fn is_suspect(&self) -> bool {
        self.probes.has_losses() || self.probe_error.is_some()
    }

    fn is_flapping(&self) -> bool {
        self.flapped_at.is_some_and(|at| at.elapsed() < FLAP_WINDOW)
    }
}

impl Link {
    pub(super) fn new(node: NodeId, key: Option<[u8; 32]>) -> Self {
        let key = key.map(OnceLock::from).unwrap_or_default();
        let status = Status {
            heard_at: Instant::now(),
            alive: None,
            error: None,
            probes: ProbeHistory::default(),
            probe_error: None,
            lost_mtu_probes: 0,
            outage_at: None,
            flapped_at: None,
        };
        let handshakes = Semaphore::new(MAX_HANDSHAKES);
        Self { node, key, status: Mutex::new(status), handshakes, needs_probe: Notify::new() }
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
        status.heard_at.elapsed() > LATE_AFTER
            || status.probe_error.is_some()
            || status.drops_large_packets()
            || status.is_flapping()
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

    /// Returns the name and the message of the problem if the node is flapping, dead, accepts no new connections or
    /// receives no large packets. A node without a tunnel is no problem of this node: it reports the reason itself, which
    /// may be a deliberate setting.
    pub(super) fn problem(&self, entry: &NodeEntry) -> Option<(String, String)> {
        let NodeEntry { name, address, .. } = entry;
        let status = self.status.lock();
        let port = entry.tunnel_port.filter(|port| *port != 0)?;
        let closed_port = |error| format!("{error}; open TCP port {port} on `{name}` for the other nodes");
        let cause = if status.is_flapping() {
            format!(
                "{FLAPPING_LINK}; check the load of both nodes, and the network to TCP port {port} on `{name}`"
            )
        } else if !entry.is_up {
            // The loss explains the silence. Flapping is still reported, because it outlasts the node's return.
            return None;
        } else if status.heard_at.elapsed() >= DEAD_AFTER {
            closed_port(status.error.as_deref().unwrap_or("timed out"))
        } else if let Some(error) = &status.probe_error {
            closed_port(error)
        } else if status.drops_large_packets() {
            format!(
                "large packets to TCP port {port} are lost; check the MTU of both nodes and of the network"
            )
        } else {
            return None;
        };

        let message = format!("cannot reach the services on node `{name}` at {address}: {cause}");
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
        () = probe_mtu(&link) => {}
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
            link.status.lock().record_outage();
            peers.set_statuses(link, None);
        }
        sleep(time_left.unwrap_or(DEAD_AFTER)).await;
    }
}

/// Opens and resets a TCP connection at intervals, and every second after a loss. A failure resets nothing, because
/// the open connections still work.
async fn probe(link: &Link) {
    loop {
        let is_suspect = link.status.lock().is_suspect();
        if is_suspect {
            tick::wait(HEARTBEAT).await;
        } else {
            // A late heartbeat ends the wait early.
            timeout_at(tick::next(PROBE_INTERVAL), link.needs_probe.notified()).await.ok();
        }

        let error = match link.address() {
            Some(address) => within(PROBE_TIMEOUT, tunnel::dial(address)).await.err(),
            // The losses before a death must expire, or they would count against the node after its return.
            None => None,
        };
        link.status.lock().record_probe(error);
    }
}

/// Sends a packet of the full size at intervals, and every second after a loss. A failure resets nothing, because
/// connections with small messages still work.
async fn probe_mtu(link: &Link) {
    loop {
        let has_losses = link.status.lock().lost_mtu_probes > 0;
        tick::wait(if has_losses { HEARTBEAT } else { MTU_PROBE_INTERVAL }).await;

        // A node that is dead or accepts no connection has its own report.
        let Some(address) = link.address() else { continue };
        let Ok(socket) = within(PROBE_TIMEOUT, tunnel::dial(address)).await else { continue };

        // The node answers with a reset, so every result except the timeout is a success.
        let has_arrived = timeout(MTU_PROBE_TIMEOUT, tunnel::send_full_packet(socket)).await.is_ok();
        link.status.lock().record_mtu_probe(has_arrived);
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
async fn subscribe(peers: &Peers, link: &Link) -> io::Result<!> {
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

        // Packet loss delays heartbeats.
        if link.status.lock().heard_at.elapsed() > LATE_AFTER {
            link.needs_probe.notify_one();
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Replays events: `x` is a lost probe, `.` a successful one, `D` a death and `A` an announcement.
    fn is_flapping_after(events: &str) -> bool {
        let link = Link::new(NodeId(1), None);
        let address = SocketAddr::from(([127, 0, 0, 1], 4652));
        let mut status = link.status.lock();
        status.record_announcement(address);

        for event in events.chars() {
            match event {
                'x' => status.record_probe(Some(io::ErrorKind::TimedOut.into())),
                '.' => status.record_probe(None),
                'D' => {
                    status.alive = None;
                    status.record_outage();
                }
                _ => _ = status.record_announcement(address),
            }
        }
        status.is_flapping()
    }

    #[test]
    fn two_outages_of_either_kind_are_flapping() {
        for events in ["DAD", "D..Axxxxx", "xxxxx................D", "xxxxx................xxxxx"] {
            assert!(is_flapping_after(events), "{events}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lost_mtu_probes_count_only_while_small_packets_arrive() {
        let link = Link::new(NodeId(1), None);
        let drops_after_losses = |count| {
            let mut status = link.status.lock();
            status.record_mtu_probe(true);
            (0..count).for_each(|_| status.record_mtu_probe(false));
            status.drops_large_packets()
        };
        assert!(drops_after_losses(3));
        assert!(!drops_after_losses(2));

        link.status.lock().probes.record(true);
        assert!(!drops_after_losses(3), "a small probe was lost too");

        link.status.lock().probes = ProbeHistory::default();
        sleep(LATE_AFTER * 2).await;
        assert!(!drops_after_losses(3), "the heartbeats are late too");
    }

    #[test]
    fn outage_that_both_heartbeats_and_probes_find_counts_once() {
        for events in ["xxxxxxxxxxxx", "xxxxxD..A..", "xxxxDx..A..", "xxxxD................Axxxx"] {
            assert!(!is_flapping_after(events), "{events}");
        }
    }
}
