//! Notifications from the kernel, which save polling with child processes.

use rustix::net::Protocol;
use tokio::io::Interest;
use tokio::net::UdpSocket;

use super::rules::TABLE;
use crate::netlink;

const RTMGRP_IPV4_ROUTE: u32 = 0x40;
/// The bit of `NFNLGRP_NFTABLES`.
const NFTABLES_GROUP: u32 = 0x40;
// From `linux/netfilter/nf_tables.h`. The first attribute of each of these messages is the name of the table.
const NFT_MSG_NEWTABLE: u16 = 0xa00;
const NFT_MSG_DELRULE: u16 = 0xa08;
const TABLE_NAME_ATTRIBUTE: u16 = 1;
const BUFFER_BYTES: usize = 8192;

#[derive(Debug)]
pub(super) struct Monitor {
    /// A netlink socket. Tokio can wait for any datagram socket through this type.
    socket: Option<UdpSocket>,
    is_relevant: fn(u16, &[u8]) -> bool,
}

impl Monitor {
    pub(super) fn routes() -> Self {
        Self::new(None, RTMGRP_IPV4_ROUTE, |_, _| true)
    }

    /// Reports changes to the chains and rules of minijob's table.
    pub(super) fn own_rules() -> Self {
        let is_relevant = |kind, body: &[u8]| is_own_rule(kind, body) == Some(true);
        Self::new(Some(rustix::net::netlink::NETFILTER), NFTABLES_GROUP, is_relevant)
    }

    /// Reports changes to the chains and rules of all other tables.
    pub(super) fn other_rules() -> Self {
        let is_relevant = |kind, body: &[u8]| is_own_rule(kind, body) == Some(false);
        Self::new(Some(rustix::net::netlink::NETFILTER), NFTABLES_GROUP, is_relevant)
    }

    /// Without a socket, nothing is reported. Every caller also has a timer.
    fn new(protocol: Option<Protocol>, groups: u32, is_relevant: fn(u16, &[u8]) -> bool) -> Self {
        let socket = netlink::open(protocol, groups)
            .and_then(|socket| UdpSocket::from_std(socket.into()))
            .inspect_err(|error| tracing::warn!(%error, "cannot subscribe to network changes"));
        Self { socket: socket.ok(), is_relevant }
    }

    /// Waits for a change, or for the loss of notifications. Cancel-safe.
    pub(super) async fn changed(&self) {
        let Some(socket) = &self.socket else { return std::future::pending().await };
        let read = || {
            let mut buffer = [0; BUFFER_BYTES];
            let datagram = netlink::receive(socket, &mut buffer)?;
            Ok(netlink::messages(datagram).any(|(kind, body)| (self.is_relevant)(kind, body)))
        };
        while let Ok(false) = socket.async_io(Interest::READABLE, read).await {}
    }

    /// Discards the notifications that have arrived so far.
    pub(super) fn discard(&self) {
        let Some(socket) = &self.socket else { return };
        loop {
            // A read removes a whole datagram. `ENOBUFS` reports lost notifications, and more may follow it.
            if let Err(error) = netlink::receive(socket, &mut [0])
                && error.raw_os_error() != Some(nix::libc::ENOBUFS)
            {
                return;
            }
        }
    }
}

/// Returns whether a message concerns minijob's table, or `None` if it is not about a table, a chain or a
/// rule.
fn is_own_rule(kind: u16, body: &[u8]) -> Option<bool> {
    if !(NFT_MSG_NEWTABLE..=NFT_MSG_DELRULE).contains(&kind) {
        return None;
    }

    let table = netlink::find(body, &[TABLE_NAME_ATTRIBUTE])?;
    Some(table.strip_suffix(b"\0") == Some(TABLE.as_bytes()))
}
