//! Finds the allocation from which a redirected connection or query comes.
//!
//! The source is the kernel's connection tracking entry. It has the addresses from before the redirect, and the mark of
//! a local sender's cgroup. Unlike the sender's socket, it still exists when a client has sent its data and exited.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::Duration;

use client_core::names::{LocalAlloc, Source};
use proto::ids::AllocId;
use tokio::net::TcpStream;

use crate::cgroups;
use crate::netlink::{self, attribute, nested};
use crate::tables::Tables;

/// How long the agent may take to report a task that has just started. Docker's resolver gives up after 4 seconds.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(3);

/// Large enough for one connection tracking entry.
const ENTRY_BYTES: usize = 1024;

// From `linux/netfilter/nfnetlink_conntrack.h`.
const IPCTNL_MSG_CT_GET: u16 = 0x101;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_MARK: u16 = 8;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_IP_V4_SRC: u16 = 1;
const CTA_IP_V4_DST: u16 = 2;
const CTA_IP_V6_SRC: u16 = 3;
const CTA_IP_V6_DST: u16 = 4;
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_SRC_PORT: u16 = 2;
const CTA_PROTO_DST_PORT: u16 = 3;

thread_local! {
    static CONNTRACK: RefCell<Option<OwnedFd>> = const { RefCell::new(None) };
    /// The allocations by the marks of their cgroups. An entry is checked against the table before it is used.
    static MARKS: RefCell<BTreeMap<u32, (AllocId, Source)>> = const { RefCell::new(BTreeMap::new()) };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Tcp = 6,
    Udp = 17,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A socket in the host's network namespace, by the mark of its cgroup.
    Host(u32),
    Container(Ipv4Addr),
}

/// A connection or an exchange of datagrams that the firewall rules have redirected to this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Flow {
    pub(crate) origin: Origin,
    /// The address that the caller used.
    pub(crate) destination: SocketAddr,
}

/// Returns the allocation that opened an accepted connection. Waits up to 3 seconds for a task that has just started.
/// Returns `None` at once if the connection was not redirected.
pub async fn identify(tables: &Tables, stream: &TcpStream) -> Option<AllocId> {
    Flow::of_stream(stream)?.origin.wait_for_alloc(tables).await
}

impl Flow {
    pub(crate) fn of_stream(stream: &TcpStream) -> Option<Self> {
        Self::find(Protocol::Tcp, stream.peer_addr().ok()?, stream.local_addr().ok()?)
    }

    /// Looks up a flow by the addresses that this process sees. Returns `None` if it was not redirected.
    pub(crate) fn find(protocol: Protocol, peer: SocketAddr, local: SocketAddr) -> Option<Self> {
        let mut buffer = [0; ENTRY_BYTES];
        let response = get_entry(protocol, peer, local, &mut buffer)
            .inspect_err(|error| tracing::debug!(%peer, %error, "cannot find a tracked connection"))
            .ok()?;
        let (_, entry) = netlink::messages(response).next()?;

        let word = |path: &[u16]| Some(u32::from_be_bytes(*netlink::find(entry, path)?.first_chunk()?));
        let address = |kind| word(&[CTA_TUPLE_ORIG, CTA_TUPLE_IP, kind]).map(Ipv4Addr::from);
        let port = netlink::find(entry, &[CTA_TUPLE_ORIG, CTA_TUPLE_PROTO, CTA_PROTO_DST_PORT])?;
        let host = match netlink::find(entry, &[CTA_TUPLE_ORIG, CTA_TUPLE_IP, CTA_IP_V6_DST]) {
            Some(octets) => IpAddr::from(*octets.first_chunk::<16>()?),
            None => address(CTA_IP_V4_DST)?.into(),
        };
        let destination = SocketAddr::new(host, u16::from_be_bytes(*port.first_chunk()?));
        // The kernel redirects local packets to loopback, and the others to the address of their interface.
        let origin = if local.ip().is_loopback() {
            Origin::Host(word(&[CTA_MARK])?)
        } else {
            Origin::Container(address(CTA_IP_V4_SRC)?)
        };

        let was_redirected = destination != local;
        was_redirected.then_some(Self { origin, destination })
    }
}

/// Requests the entry of a connection. The kernel may have changed the peer's port, so only the reply tuple is known.
fn get_entry(
    protocol: Protocol,
    peer: SocketAddr,
    local: SocketAddr,
    buffer: &mut [u8],
) -> io::Result<&[u8]> {
    let address = |address: SocketAddr, v4, v6| match address.ip() {
        IpAddr::V4(ip) => attribute(v4, &ip.octets()),
        IpAddr::V6(ip) => attribute(v6, &ip.octets()),
    };
    let addresses =
        [address(local, CTA_IP_V4_SRC, CTA_IP_V6_SRC), address(peer, CTA_IP_V4_DST, CTA_IP_V6_DST)];
    let family = if local.is_ipv4() { nix::libc::AF_INET } else { nix::libc::AF_INET6 };
    let ports = [
        attribute(CTA_PROTO_NUM, &[protocol as u8]),
        attribute(CTA_PROTO_SRC_PORT, &local.port().to_be_bytes()),
        attribute(CTA_PROTO_DST_PORT, &peer.port().to_be_bytes()),
    ];
    let tuple = nested(CTA_TUPLE_REPLY, &[nested(CTA_TUPLE_IP, &addresses), nested(CTA_TUPLE_PROTO, &ports)]);
    let request = netlink::netfilter_message_for(family as u8, IPCTNL_MSG_CT_GET, 0, 0, &[tuple]);

    // Each thread keeps its socket, so that it needs no lock and gets only its own responses.
    let socket = match CONNTRACK.take() {
        Some(socket) => socket,
        None => netlink::open(Some(rustix::net::netlink::NETFILTER), 0)?,
    };
    let response = netlink::request(&socket, &request, buffer);
    CONNTRACK.set(Some(socket));
    response
}

impl Origin {
    pub(crate) async fn wait_for_alloc(self, tables: &Tables) -> Option<AllocId> {
        let mut allocs = tables.allocs.subscribe();
        let mut found = None;
        let known = allocs.wait_for(|allocs| {
            found = self.alloc(allocs);
            found.is_some()
        });
        // After a timeout, `found` is still `None`.
        drop(tokio::time::timeout(START_TIMEOUT, known).await);
        found
    }

    pub(crate) fn alloc(self, allocs: &BTreeMap<AllocId, LocalAlloc>) -> Option<AllocId> {
        match self {
            Self::Host(mark) => alloc_with_mark(allocs, mark),
            Self::Container(address) => {
                let source = Source::Address(address);
                let mut owners = allocs.iter().filter(|(_, alloc)| alloc.sources.contains(&source));
                // A one-off task can share the address of its job. Between two jobs, the caller is unknown.
                let (id, first) = owners.next()?;
                owners.all(|(_, other)| other.group.job == first.group.job).then_some(*id)
            }
        }
    }
}

fn alloc_with_mark(allocs: &BTreeMap<AllocId, LocalAlloc>, mark: u32) -> Option<AllocId> {
    MARKS.with_borrow_mut(|marks| {
        let has_source = |id, source| allocs.get(id).is_some_and(|own| own.sources.contains(source));
        let is_cached = marks.get(&mark).is_some_and(|(id, source)| has_source(id, source));
        if !is_cached {
            *marks = read_marks(allocs)?;
        }
        marks.get(&mark).map(|(id, _)| *id)
    })
}

/// Computes the marks of the cgroups that exist. Returns `None` if cgroup v2 is not mounted.
fn read_marks(allocs: &BTreeMap<AllocId, LocalAlloc>) -> Option<BTreeMap<u32, (AllocId, Source)>> {
    let root = cgroups::root()?;
    let mut marks = BTreeMap::new();
    for (id, alloc) in allocs {
        for source in &alloc.sources {
            if let Source::Cgroup(path) = source
                && let Some(mark) = cgroups::mark(&root, path)
            {
                marks.insert(mark, (*id, source.clone()));
            }
        }
    }
    Some(marks)
}
