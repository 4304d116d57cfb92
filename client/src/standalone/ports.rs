//! Picks free host ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::RangeInclusive;

use proto::model::Port;

/// The range of dynamic ports, the same as on cluster nodes. It lies below the kernel's ephemeral range.
const DYNAMIC: RangeInclusive<u16> = 20_000..=32_000;

/// All dynamic ports are in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no free port in the range {}-{} on this host", DYNAMIC.start(), DYNAMIC.end())]
pub(super) struct NoFreePortError;

/// Assigns a port to every name. Static ports are kept. A dynamic port is the first free one that is not in
/// `reserved`, searching from an offset derived from `seed`.
pub(super) fn choose(
    requested: &BTreeMap<String, Port>,
    reserved: &BTreeSet<u16>,
    seed: u64,
    is_free: impl Fn(u16) -> bool,
) -> Result<BTreeMap<String, u16>, NoFreePortError> {
    let count = u64::from(DYNAMIC.end() - DYNAMIC.start()) + 1;
    let at = |offset: u64| DYNAMIC.start() + ((seed % count + offset) % count) as u16;
    let mut taken = reserved.clone();
    let mut chosen = BTreeMap::new();
    for (name, port) in requested {
        let number = match port.number {
            Some(number) => number,
            None => {
                let mut candidates = (0..count).map(at).filter(|port| !taken.contains(port));
                candidates.find(|port| is_free(*port)).ok_or(NoFreePortError)?
            }
        };
        taken.insert(number);
        chosen.insert(name.clone(), number);
    }
    Ok(chosen)
}

/// Returns whether the port is currently free for both TCP and UDP. Another process can still take it
/// afterward.
pub(super) fn is_free(port: u16) -> bool {
    let any = (Ipv4Addr::UNSPECIFIED, port);
    TcpListener::bind(any).is_ok() && UdpSocket::bind(any).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requested_ports(ports: &[(&str, Port)]) -> BTreeMap<String, Port> {
        ports.iter().map(|(name, port)| ((*name).to_owned(), *port)).collect()
    }

    #[test]
    fn static_ports_are_kept_and_dynamic_ports_are_distinct() {
        let desired = requested_ports(&[("a", Port::DYNAMIC), ("b", Port::DYNAMIC), ("c", Port::fixed(80))]);
        let reserved = BTreeSet::from([32_000]);
        let chosen = choose(&desired, &reserved, 12_000, |port| port != 20_000).expect("ports are free");
        let expected = [("a".to_owned(), 20_001), ("b".to_owned(), 20_002), ("c".to_owned(), 80)];
        assert_eq!(chosen, BTreeMap::from(expected));
    }

    #[test]
    fn exhausted_range_is_an_error() {
        let chosen = choose(&requested_ports(&[("a", Port::DYNAMIC)]), &BTreeSet::new(), 7, |_| false);
        assert_eq!(chosen, Err(NoFreePortError));
        assert_eq!(NoFreePortError.to_string(), "no free port in the range 20000-32000 on this host");
    }

    #[test]
    fn bound_port_is_not_free() {
        let listener = TcpListener::bind("0.0.0.0:0").expect("a port");
        assert!(!is_free(listener.local_addr().expect("an address").port()));
    }
}
