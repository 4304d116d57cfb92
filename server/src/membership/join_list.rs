//! Resolves the `--join` list and counts the other servers in it.
//!
//! A name can be another spelling of this server's address, or can stand for several servers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use server_core::membership::bootstrap::{PeerInfo, Server};
use tokio::net::lookup_host;
use tokio::time::timeout;

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The addresses that `/etc/hosts` gives to `localhost` and, on Debian, to the host name.
const OWN_NAME_ADDRESSES: [IpAddr; 3] = [
    IpAddr::V4(Ipv4Addr::LOCALHOST),
    IpAddr::V4(Ipv4Addr::new(127, 0, 1, 1)),
    IpAddr::V6(Ipv6Addr::LOCALHOST),
];

/// One address of an entry in the join list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct JoinAddress {
    pub(super) addr: String,
    /// Whether the address means this server even if it does not respond. That is the case if a name resolves
    /// to an address of this host that the server does not listen on.
    pub(super) is_own: bool,
}

/// Returns the addresses of one entry. An entry that does not resolve is returned unchanged, so that dialing it
/// reports the error.
pub(super) async fn resolve(entry: &str, own: &Server) -> Vec<JoinAddress> {
    let unchanged = vec![JoinAddress { addr: entry.to_owned(), is_own: entry == own.addr }];
    if entry == own.addr || entry.parse::<SocketAddr>().is_ok() {
        return unchanged;
    }
    let Ok(Ok(found)) = timeout(RESOLVE_TIMEOUT, lookup_host(entry)).await else { return unchanged };
    let address = |addr: SocketAddr| JoinAddress {
        addr: addr.to_string(),
        is_own: own.addr.ends_with(&format!(":{}", addr.port())) && is_local(addr),
    };
    found.map(address).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Returns whether the address belongs to this host. Connecting a UDP socket only selects a route.
fn is_local(addr: SocketAddr) -> bool {
    let any =
        if addr.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { IpAddr::V6(Ipv6Addr::UNSPECIFIED) };
    let source =
        UdpSocket::bind((any, 0)).and_then(|socket| socket.connect(addr).and_then(|()| socket.local_addr()));
    OWN_NAME_ADDRESSES.contains(&addr.ip()) || source.is_ok_and(|source| source.ip() == addr.ip())
}

/// Returns how many other servers could take part in a bootstrap. `known` has the last status from each address
/// that has responded.
pub(super) fn count_others(
    own: &Server,
    expect: u32,
    list: &[Vec<JoinAddress>],
    known: &BTreeMap<&str, &PeerInfo>,
) -> usize {
    let is_silent = |address: &JoinAddress| {
        !address.is_own && address.addr != own.addr && !known.contains_key(address.addr.as_str())
    };
    let is_listed = |addr: &str| list.iter().flatten().any(|address| address.addr == addr);
    // A server that bootstraps alone waits for every address, because no second server confirms its decision.
    // Otherwise one response per name is enough, because a host may not listen on all of its addresses.
    let silent: BTreeSet<_> = list
        .iter()
        .filter(|entry| if expect == 1 { entry.iter().any(is_silent) } else { entry.iter().all(is_silent) })
        .collect();
    let bootstrapping: BTreeSet<u64> = known
        .iter()
        .filter(|(addr, info)| if expect == 1 { info.expect > 0 && is_listed(addr) } else { info.expect > 1 })
        .map(|(_, info)| info.server.id)
        .filter(|id| *id != own.id)
        .collect();
    silent.len() + bootstrapping.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own() -> Server {
        Server { id: 1, addr: "192.0.2.1:4650".into(), name: "s1".into() }
    }

    async fn others(expect: u32, entries: &[&str]) -> usize {
        let own = own();
        let list = futures::future::join_all(entries.iter().map(|entry| resolve(entry, &own))).await;
        count_others(&own, expect, &list, &BTreeMap::new())
    }

    #[tokio::test]
    async fn own_names_and_duplicates_are_not_other_servers() {
        assert_eq!(others(1, &["192.0.2.1:4650", "localhost:4650", "192.0.2.1:4650"]).await, 0);
        assert_eq!(others(1, &["localhost:4651"]).await, 1, "another port is another server");
        assert_eq!(
            others(3, &["localhost:4650", "192.0.2.2:4650", "192.0.2.2:4650", "192.0.2.3:4650"]).await,
            2
        );
    }

    #[test]
    fn name_of_several_servers_does_not_bootstrap_one_of_them_alone() {
        let address = |addr: &str| JoinAddress { addr: addr.into(), is_own: false };
        let list = [vec![address("192.0.2.1:4650"), address("192.0.2.2:4650")]];
        assert_eq!(count_others(&own(), 1, &list, &BTreeMap::new()), 1);
    }
}
