//! Checks that a connection to a port of this node has reached the task that declares the port.
//!
//! Any program on the node can bind the same port on another address, or while the task does not listen. The kernel
//! records the cgroup of each socket, and `sock_diag(7)` reports it since Linux 5.8.

use std::cell::RefCell;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;

use nix::net::if_::if_nameindex;
use rustix::net::AddressFamily;
use tokio::net::TcpStream;

use crate::callers::Protocol;
use crate::{cgroups, netlink};

// From `linux/sock_diag.h` and `linux/inet_diag.h`.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const INET_DIAG_CGROUP_ID: u16 = 21;
const ALL_STATES: [u8; 4] = [0xff; 4];
const NO_INTERFACE: u32 = 0;
const NO_COOKIE: [u8; 8] = [0xff; 8];
/// The size of `struct inet_diag_msg`, which precedes the attributes.
const DESCRIPTION_BYTES: usize = 72;
const RESPONSE_BYTES: usize = 512;

thread_local! {
    static DIAGNOSTICS: RefCell<Option<OwnedFd>> = const { RefCell::new(None) };
}

/// Returns whether the other end of `socket` is outside all of `own`, which are paths of cgroups.
/// Without a readable path, as under an agent that is not root, no socket counts as foreign.
pub fn is_foreign(socket: &TcpStream, own: &[String]) -> bool {
    if own.is_empty() {
        return false;
    }

    let Some(root) = cgroups::root() else { return false };
    let (Ok(server), Ok(client)) = (socket.peer_addr(), socket.local_addr()) else { return true };

    match cgroup_of_server(server, client) {
        Some(id) => {
            let mut directories = own.iter().map(|path| root.join(path));
            !directories.any(|directory| cgroups::contains(&directory, id) || cgroups::is_hidden(&directory))
        }
        // If the kernel does not describe this end either, it lacks the feature.
        None => cgroup_of(client, server, NO_INTERFACE).is_some(),
    }
}

fn cgroup_of_server(server: SocketAddr, client: SocketAddr) -> Option<u64> {
    // With `TCP_DEFER_ACCEPT`, the connection has no socket yet. Port 0 matches only the listener.
    let remotes = [client, SocketAddr::new(client.ip(), 0)];
    let find_on = |interface| remotes.iter().find_map(|remote| cgroup_of(server, *remote, interface));

    // A socket with `SO_BINDTODEVICE` is found only on its interface.
    find_on(NO_INTERFACE)
        .or_else(|| if_nameindex().ok()?.iter().find_map(|interface| find_on(interface.index())))
}

fn cgroup_of(local: SocketAddr, remote: SocketAddr, interface: u32) -> Option<u64> {
    // The fields of `struct inet_diag_req_v2`.
    let family = if local.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let fields: [&[u8]; 8] = [
        &[family.as_raw() as u8, Protocol::Tcp as u8, 0, 0],
        &ALL_STATES,
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &padded(local.ip()),
        &padded(remote.ip()),
        &interface.to_ne_bytes(),
        &NO_COOKIE,
    ];
    let request = netlink::message(SOCK_DIAG_BY_FAMILY, 0, &fields.concat());

    let open = || netlink::open(Some(rustix::net::netlink::SOCK_DIAG), 0).ok();
    let diagnostics = DIAGNOSTICS.take().or_else(open)?;
    let mut buffer = [0; RESPONSE_BYTES];
    let response = netlink::request(&diagnostics, &request, &mut buffer);
    DIAGNOSTICS.set(Some(diagnostics));

    let (_, description) = netlink::messages(response.ok()?).next()?;
    let id = netlink::find_attribute(description.get(DESCRIPTION_BYTES..)?, INET_DIAG_CGROUP_ID)?;
    Some(u64::from_ne_bytes(*id.first_chunk()?))
}

fn padded(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => (u128::from(address.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(address) => address.octets(),
    }
}
