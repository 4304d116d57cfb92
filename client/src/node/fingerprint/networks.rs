//! Resolves an interface name, a network or an address to one of the node's addresses.

use std::net::IpAddr;

use nix::ifaddrs::getifaddrs;

/// Returns the address of this machine that is meant: itself, the first of an interface (`eth0`), or the first within a network (`10.0.0.0/8`).
///
/// # Errors
/// What there is instead, when there is none.
pub fn address(text: &str) -> Result<IpAddr, String> {
    if let Ok(address) = text.parse() {
        return Ok(address);
    }
    let own: Vec<(String, IpAddr)> = own();
    let within =
        text.split_once('/').and_then(|(network, bits)| Some((network.parse().ok()?, bits.parse().ok()?)));
    let is_meant = |(name, address): &&(String, IpAddr)| match within {
        Some((network, bits)) => is_within(*address, network, bits),
        None => name == text,
    };
    own.iter().find(is_meant).map(|(_, address)| *address).ok_or_else(|| {
        let there = own.iter().map(|(name, address)| format!("{name} ({address})")).collect::<Vec<_>>();
        format!("this machine has no address at `{text}`; it has {}", there.join(", "))
    })
}

/// Returns the addresses of all interfaces, those of version 4 first: what readers of registries take surely. Those of one link alone are left out.
fn own() -> Vec<(String, IpAddr)> {
    let mut own: Vec<(String, IpAddr)> = getifaddrs()
        .into_iter()
        .flatten()
        .filter_map(|interface| {
            let address = interface.address?;
            let four = address.as_sockaddr_in().map(|four| IpAddr::V4(four.ip()));
            let six = address.as_sockaddr_in6().map(|six| six.ip());
            let six = six.filter(|six| !six.is_unicast_link_local()).map(IpAddr::V6);
            Some((interface.interface_name, four.or(six)?))
        })
        .collect();
    own.sort_by_key(|(_, address)| address.is_ipv6());
    own
}

fn is_within(address: IpAddr, network: IpAddr, bits: u32) -> bool {
    match (address, network) {
        (IpAddr::V4(address), IpAddr::V4(network)) if bits <= 32 => {
            let mask = u32::MAX.checked_shl(32 - bits).unwrap_or(0);
            address.to_bits() & mask == network.to_bits() & mask
        }
        (IpAddr::V6(address), IpAddr::V6(network)) if bits <= 128 => {
            let mask = u128::MAX.checked_shl(128 - bits).unwrap_or(0);
            address.to_bits() & mask == network.to_bits() & mask
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_found_by_its_interface_by_its_network_and_by_itself() {
        let loopback: IpAddr = "127.0.0.1".parse().expect("an address");
        assert_eq!(address("lo"), Ok(loopback));
        assert_eq!(address("127.0.0.0/8"), Ok(loopback));
        assert_eq!(address("10.9.8.7"), "10.9.8.7".parse().map_err(|_| String::new()));
        let none = address("nosuch0").expect_err("there is none");
        assert!(none.contains("lo (127.0.0.1)"), "{none}");
    }

    #[test]
    fn a_network_has_what_begins_like_it() {
        let is = |address: &str, network: &str, bits| {
            is_within(address.parse().expect("an address"), network.parse().expect("an address"), bits)
        };
        assert!(is("10.1.2.3", "10.0.0.0", 8) && !is("11.0.0.1", "10.0.0.0", 8));
        assert!(is("10.1.2.3", "0.0.0.0", 0) && is("fd00::1", "fd00::", 8) && !is("fd00::1", "10.0.0.0", 8));
        assert!(!is("10.0.0.1", "10.0.0.0", 33));
    }
}
