//! Finds the client of a request that may have passed other proxies.

use core::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

#[must_use]
pub fn contains(networks: &[IpNet], address: IpAddr) -> bool {
    networks.iter().any(|network| network.contains(&address))
}

/// Returns the last address of `X-Forwarded-For` and `peer` that is not a trusted proxy. Earlier entries may be forged.
/// Returns `None` if a trusted proxy has written something other than an address.
pub fn address<'h>(
    peer: IpAddr,
    forwarded_for: impl DoubleEndedIterator<Item = &'h [u8]>,
    trusted: &[IpNet],
) -> Option<IpAddr> {
    let mut client = peer;
    for entry in forwarded_for.rev().flat_map(|value| value.rsplit(|byte| *byte == b',')) {
        if !contains(trusted, client) {
            break;
        }

        let entry = str::from_utf8(entry).ok()?.trim();
        // Some load balancers add the port.
        let parsed =
            entry.parse::<IpAddr>().or_else(|_| entry.parse::<SocketAddr>().map(|socket| socket.ip()));
        client = parsed.ok()?.to_canonical();
    }
    Some(client)
}

/// Returns the address that the limits count a client under. One IPv6 client controls a whole /64.
#[must_use]
pub fn limit_key(address: IpAddr) -> IpAddr {
    // An IPv4 address has no such prefix, so it stays unchanged.
    IpNet::new(address, 64).map_or(address, |network| network.network())
}

/// Returns the address under which a client counts for the health of a route. An IPv6 subscriber often has a /56.
#[must_use]
pub fn visitor_key(address: IpAddr) -> IpAddr {
    IpNet::new(address, 56).map_or(address, |network| network.network())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_trusted_proxies_can_name_the_client() {
        let trusted = ["10.0.0.0/8".parse().unwrap()];
        let client = |peer: &str, headers: &[&str]| {
            address(peer.parse().unwrap(), headers.iter().map(|it| it.as_bytes()), &trusted)
                .map(|it| it.to_string())
        };
        assert_eq!(client("192.0.2.1", &["10.0.0.9"]).unwrap(), "192.0.2.1");
        assert_eq!(client("10.0.0.1", &[]).unwrap(), "10.0.0.1");
        assert_eq!(client("10.0.0.1", &["junk", "10.0.0.9, 192.0.2.1:55", "10.0.0.2"]).unwrap(), "192.0.2.1");
        assert_eq!(client("10.0.0.1", &["10.0.0.9, unknown"]), None);
    }
}
