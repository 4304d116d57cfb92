//! The host's resolver configuration.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};

use client_core::names::resolve::{BARE_FIRST_NAME_SERVER, NAME_SERVER};

pub(crate) const DNS_PORT: u16 = 53;
/// glibc, musl and Go ignore further name servers.
pub(crate) const MAX_SERVERS: usize = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ResolvConf {
    /// Never empty.
    pub(crate) servers: Vec<SocketAddr>,
    /// The first search domain, in lowercase and without a final dot.
    pub(crate) search_domain: Option<String>,
    pub(crate) sets_ndots: bool,
}

impl ResolvConf {
    pub(crate) fn of_host() -> Self {
        Self::read("/etc/resolv.conf")
    }

    /// A missing file has the same defaults as in glibc.
    pub(crate) fn read(path: &str) -> Self {
        let text = std::fs::read(path).unwrap_or_default();
        Self::parse(&String::from_utf8_lossy(&text), &rustix::system::uname().nodename().to_string_lossy())
    }

    fn parse(text: &str, host_name: &str) -> Self {
        let mut servers = Vec::new();
        let mut sets_ndots = false;
        // Without a `search` or `domain` line, the domain of the host name applies.
        let mut domain = host_name.split_once('.').map(|(_, domain)| domain);
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => servers.extend(words.next().and_then(parse_server)),
                Some("search" | "domain") => domain = words.next(),
                Some("options") => sets_ndots |= words.any(|option| option.starts_with("ndots:")),
                _ => {}
            }
        }

        servers.truncate(MAX_SERVERS);
        if servers.is_empty() {
            servers.push((Ipv4Addr::LOCALHOST, DNS_PORT).into());
        }

        let domain = domain.map(|domain| domain.trim_end_matches('.').to_ascii_lowercase());
        Self { servers, search_domain: domain.filter(|domain| !domain.is_empty()), sets_ndots }
    }
}

/// Returns the name servers that Docker is configured to give to containers instead of the host's.
pub(crate) fn docker_servers() -> Vec<SocketAddr> {
    // A missing or invalid file configures no servers.
    let text = std::fs::read("/etc/docker/daemon.json").unwrap_or_default();
    let config: serde_json::Value = serde_json::from_slice(&text).unwrap_or_default();
    let servers = config["dns"].as_array().into_iter().flatten();
    servers.filter_map(|server| parse_server(server.as_str()?)).take(MAX_SERVERS).collect()
}

fn parse_server(text: &str) -> Option<SocketAddr> {
    if let Some((address, interface)) = text.split_once('%') {
        let scope = interface.parse().or_else(|_| nix::net::if_::if_nametoindex(interface)).ok()?;
        return Some(SocketAddrV6::new(address.parse().ok()?, DNS_PORT, 0, scope).into());
    }

    match text.parse().ok()? {
        // These addresses lead to this process, so forwarding to them would loop.
        IpAddr::V4(NAME_SERVER | BARE_FIRST_NAME_SERVER) => None,
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Some((Ipv4Addr::LOCALHOST, DNS_PORT).into()),
        address => Some((address, DNS_PORT).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_servers_and_the_first_search_domain() {
        let text = "# nameserver 1.1.1.1\nnameserver fe80::1%7\nnameserver 169.254.53.53\nnameserver 0.0.0.0\n\
                    domain old.example\nsearch Corp.Example. other.example\noptions edns0 ndots:2\n";
        let conf = ResolvConf::parse(text, "host.lan");
        assert_eq!(conf.servers, ["[fe80::1%7]:53".parse().unwrap(), "127.0.0.1:53".parse().unwrap()]);
        assert_eq!((conf.search_domain.as_deref(), conf.sets_ndots), (Some("corp.example"), true));
    }

    #[test]
    fn defaults_match_glibc() {
        let conf = ResolvConf::parse("", "host.lan");
        assert_eq!(conf.servers, ["127.0.0.1:53".parse().unwrap()]);
        assert_eq!((conf.search_domain.as_deref(), conf.sets_ndots), (Some("lan"), false));
        assert_eq!(ResolvConf::parse("search .", "host.lan").search_domain, None);
    }
}
