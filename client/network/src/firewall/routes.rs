//! Checks the range of virtual addresses against the host's routes, and gives it a route if the host has no default one.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use super::command::run;

/// An interface that discards its packets. `connect` fails without a route, before any rule sees the packet. A route
/// through loopback would deliver to the host's listeners while the rules are missing.
const INTERFACE: &str = "minijob0";
/// The source address of connections through [`INTERFACE`].
const SOURCE: Ipv4Addr = Ipv4Addr::new(169, 254, 53, 1);
/// Shorter prefixes count as default routes. VPN clients replace the default route with two of length 1.
const MIN_PREFIX: u8 = 8;

/// The routes of all tables that overlap the range. The table `local` has one for each address of the host.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Routes {
    /// The interfaces of the default routes.
    pub(super) uplinks: BTreeSet<String>,
    /// A route that leads elsewhere, as `ip route` prints it.
    pub(super) conflict: Option<String>,
    has_default: bool,
    /// Whether the range already has its route through [`INTERFACE`].
    has_own: bool,
}

impl Routes {
    pub(super) async fn read(range: Ipv4Net) -> io::Result<Self> {
        let script = format!("route show table all match {range}\nroute show table all root {range}\n");
        Ok(Self::parse(&run("ip -4 -oneline -batch -", &script).await?, range))
    }

    fn parse(listing: &str, range: Ipv4Net) -> Self {
        let mut routes = Self::default();
        for line in listing.lines() {
            let words: Vec<&str> = line.split_whitespace().collect();
            // A type such as `local` or `blackhole` may precede the destination.
            let Some(destination) = words.iter().find_map(|word| parse_destination(word)) else { continue };
            let interfaces = words.windows(2).filter(|pair| pair[0] == "dev").map(|pair| pair[1].to_owned());

            if words.contains(&INTERFACE) {
                routes.has_own |= destination == range;
            } else if destination.prefix_len() < MIN_PREFIX {
                let is_unicast = parse_destination(words[0]).is_some();
                let is_in_main_table = !words.contains(&"table");
                routes.has_default |= is_unicast && is_in_main_table;
                routes.uplinks.extend(interfaces);
            } else {
                routes.conflict.get_or_insert_with(|| words.join(" "));
            }
        }
        routes
    }

    /// Adds or removes the range's own route. It stays when a default route appears, because connections use it.
    pub(super) async fn provide(&self, range: Ipv4Net) -> io::Result<()> {
        if self.has_own && self.conflict.is_none() {
            return Ok(());
        }

        remove().await?;
        if self.has_default || self.conflict.is_some() {
            return Ok(());
        }

        let script = format!(
            "link add {INTERFACE} type bridge\nlink set {INTERFACE} arp off up\n\
             address add {SOURCE}/32 dev {INTERFACE} scope link\nroute add {range} dev {INTERFACE}\n"
        );
        run("ip -batch -", &script).await.map(drop)
    }
}

pub(super) async fn remove() -> io::Result<()> {
    if nix::net::if_::if_nametoindex(INTERFACE).is_ok() {
        run(&format!("ip link delete {INTERFACE}"), "").await?;
    }
    Ok(())
}

fn parse_destination(word: &str) -> Option<Ipv4Net> {
    match word {
        "default" => Some(Ipv4Net::default()),
        _ => word.parse().or_else(|_| word.parse::<Ipv4Addr>().map(Ipv4Net::from)).ok(),
    }
}

#[cfg(test)]
mod tests {
    use proto::catalog::DEFAULT_RANGE;

    use super::*;

    #[test]
    fn only_specific_routes_conflict() {
        let parse = |listing| Routes::parse(listing, DEFAULT_RANGE);
        let vpn = parse("default via 10.0.0.1 dev br0\n128.0.0.0/1 via 10.8.0.1 dev tun0\n");
        assert_eq!((vpn.conflict, vpn.has_default), (None, true));
        assert_eq!(vpn.uplinks, ["br0".to_owned(), "tun0".to_owned()].into());
        let isolated =
            parse("unreachable default\ndefault dev wg0 table 7\n198.18.0.0/16 dev minijob0 scope link");
        assert_eq!((isolated.conflict, isolated.has_default, isolated.has_own), (None, false, true));
        for route in ["198.18.0.0/15 via 10.0.0.9 dev eth0", "local 198.18.0.1 dev eth0 table local"] {
            assert_eq!(parse(route).conflict.as_deref(), Some(route));
        }
    }
}
