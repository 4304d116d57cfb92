//! Keeps a detected node address valid when the network changes.
//!
//! The agent may start before the network is up, and DHCP may replace an address later. In both cases a new
//! session follows, so the address is checked before each registration and needs no polling.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use proto::model::NodeIdentity;
use tokio::sync::watch;

use crate::node::fingerprint::networks;
use crate::runner::tasks::node_settings::NodeSettings;

/// How long resolving the name of a server may delay a registration.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressSource {
    /// The configuration. Only a reload changes the address.
    Configured,
    /// The route to the servers.
    Route,
}

/// Replaces a detected address in the node's identity and in the settings of its tasks.
#[derive(Debug)]
pub struct NodeAddress {
    identity: watch::Sender<NodeIdentity>,
    settings: watch::Sender<Arc<NodeSettings>>,
    is_detected: bool,
    /// Whether no server has answered yet. The route at the start of the agent may be a default route that leads nowhere.
    is_provisional: AtomicBool,
}

impl NodeAddress {
    #[must_use]
    pub fn new(
        source: AddressSource,
        identity: &watch::Sender<NodeIdentity>,
        settings: &watch::Sender<Arc<NodeSettings>>,
    ) -> Self {
        Self {
            identity: identity.clone(),
            settings: settings.clone(),
            is_detected: source != AddressSource::Configured,
            is_provisional: AtomicBool::new(true),
        }
    }

    /// Takes the address from the route to `server` unless the current one has proven itself.
    pub(super) async fn refresh(&self, server: &str) {
        let old = self.identity.borrow().address.clone();
        if !self.is_detected {
            return;
        }
        let resolved = tokio::time::timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host(server)).await;
        let Some(new) = resolved.into_iter().flatten().flatten().find_map(source_address) else { return };
        let is_provisional = self.is_provisional.swap(false, Ordering::Relaxed);

        let current = old.parse().ok().filter(|old| networks::is_local(*old));
        if current.is_none_or(|old| is_better(new, old, is_provisional)) {
            let new = new.to_string();
            tracing::warn!(old, new, "the node's address has changed");
            self.identity.send_modify(|identity| {
                self.settings.send_modify(|settings| Arc::make_mut(settings).node.address.clone_from(&new));
                identity.address = new;
            });
        }
    }
}

/// A second route must not move the services, unless it leads from a public network to a private one.
fn is_better(new: IpAddr, old: IpAddr, is_provisional: bool) -> bool {
    let is_private = |address| match address {
        // Tailscale and other VPNs use 100.64.0.0/10.
        IpAddr::V4(address) => address.is_private() || matches!(address.octets(), [100, 64..128, ..]),
        IpAddr::V6(address) => address.is_unique_local(),
    };
    new != old && !new.is_loopback() && (is_provisional || (is_private(new) && !is_private(old)))
}

/// Returns the local address of the route to the first server that has one. Blocks while it resolves names.
#[must_use]
pub fn toward(servers: &[String]) -> Option<IpAddr> {
    servers.iter().filter_map(|server| server.to_socket_addrs().ok()).flatten().find_map(source_address)
}

/// Connecting a UDP socket sends no packets. It only makes the kernel choose a route.
fn source_address(remote: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(if remote.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect(remote).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
