//! Determines a host's role in a cluster: server and agent, or agent only.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _};

use nix::ifaddrs::getifaddrs;
use proto::error::Error;

use crate::address::Address;
use crate::install::{LocalServer, Setup};

/// Determines this host's role. It runs a server if one of the server addresses is local, and otherwise only
/// an agent. Resolves host names. `advertise` is this host's server address, for an additional server or to resolve
/// an ambiguity.
///
/// # Errors
/// `Kind::Invalid` if the advertised address is neither local nor listed, or if several server addresses are local.
pub fn detect(join: &[Address], advertise: Option<SocketAddr>) -> Result<Setup, Error> {
    let unknown = |cause| Error::internal(format!("cannot list this host's addresses: {cause}"));
    let local = getifaddrs().map_err(unknown)?.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))
    });
    let local: BTreeSet<IpAddr> = local.collect();
    // A name that does not resolve may belong to a host that is set up later.
    let look_up = |server: &Address| -> Vec<SocketAddr> {
        server.host_and_port().to_socket_addrs().map(Iterator::collect).unwrap_or_default()
    };
    let found: Vec<Vec<SocketAddr>> = join.iter().map(look_up).collect();
    decide(join, advertise, &found, &local)
}

/// Determines the role from the resolved server addresses and the local addresses.
fn decide(
    join: &[Address],
    advertise: Option<SocketAddr>,
    found: &[Vec<SocketAddr>],
    local: &BTreeSet<IpAddr>,
) -> Result<Setup, Error> {
    let is_local = |address: &SocketAddr| local.contains(&address.ip());
    let local_servers: Vec<SocketAddr> =
        found.iter().filter_map(|found| found.iter().copied().find(is_local)).collect();
    let is_listed = |address: &SocketAddr| found.iter().any(|found| found.contains(address));
    let own = match (advertise, &local_servers[..]) {
        (Some(own), _) if is_local(&own) || is_listed(&own) => Some(own),
        (Some(own), _) => {
            let message = format!("{own} is not an address of this host");
            return Err(Error::invalid(message).hint(format!(
                "this host's addresses are {}; behind NAT, also list the address in --join",
                format_addresses(local)
            )));
        }
        (None, []) => None,
        (None, [own]) => Some(*own),
        (None, [first, second, ..]) => {
            let message =
                format!("both {first} and {second} belong to this host, but it can run only one server");
            let hint = "list other hosts, or choose one address with --advertise ADDRESS:PORT";
            return Err(Error::invalid(message).hint(hint));
        }
    };
    let expect = u32::try_from(join.len()).unwrap_or(u32::MAX);
    let server = own.map(|own| {
        // Behind NAT, the packets arrive at an address that DHCP may change.
        let any = if own.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let listen = if is_local(&own) { own } else { SocketAddr::new(any, own.port()) };

        // An additional server joins the existing cluster instead of bootstrapping one.
        LocalServer { listen, expect: if is_listed(&own) { expect } else { 0 } }
    });

    let advertise = own.filter(|own| !is_local(own)).map(|own| own.ip());
    Ok(Setup::Cluster {
        servers: join.iter().map(Address::host_and_port).collect(),
        local: server,
        advertise,
    })
}

fn format_addresses(local: &BTreeSet<IpAddr>) -> String {
    let others = local.iter().filter(|ip| !ip.is_loopback());
    others.map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const THREE_SERVERS: &str = "10.0.0.1,10.0.0.2,10.0.0.3";

    fn role_for(join: &str, advertise: Option<&str>, local: &[&str]) -> Result<Setup, Error> {
        let join = Address::parse_list(join).expect("addresses");
        let found: Vec<Vec<SocketAddr>> =
            join.iter().map(|server| server.host_and_port().parse().into_iter().collect()).collect();
        let local = local.iter().map(|ip| ip.parse().expect("an address")).collect();
        let advertise = advertise.map(|address| address.parse().expect("an address"));
        decide(&join, advertise, &found, &local)
    }

    fn local_server(setup: Result<Setup, Error>) -> Option<(String, u32)> {
        let Setup::Cluster { local, .. } = setup.expect("decided") else {
            panic!("expected a cluster setup")
        };
        local.map(|own| (own.listen.to_string(), own.expect))
    }

    #[test]
    fn listed_host_is_a_server_and_others_are_agents() {
        let local = ["127.0.0.1", "10.0.0.2"];
        assert_eq!(
            local_server(role_for(THREE_SERVERS, None, &local)),
            Some(("10.0.0.2:4650".to_owned(), 3))
        );
        assert_eq!(local_server(role_for(THREE_SERVERS, None, &["127.0.0.1", "10.0.0.7"])), None);
        assert_eq!(
            local_server(role_for("db.example:4650,10.0.0.2", None, &local)),
            Some(("10.0.0.2:4650".to_owned(), 2))
        );
    }

    #[test]
    fn additional_server_joins_without_bootstrapping() {
        let fourth = role_for(THREE_SERVERS, Some("10.0.0.4:4650"), &["10.0.0.4"]);
        assert_eq!(local_server(fourth), Some(("10.0.0.4:4650".to_owned(), 0)));
        let error =
            role_for(THREE_SERVERS, Some("10.0.0.9:4650"), &["127.0.0.1", "10.0.0.4"]).expect_err("not ours");
        assert!(error.message.contains("10.0.0.9") && error.hint.contains("10.0.0.4"), "{error:?}");
    }

    #[test]
    fn configuration_is_readable_with_ipv6_and_behind_nat() {
        for (join, own, local, listen, first_server) in [
            ("[fd00::1],fd00::2", "[fd00::2]:4650", "fd00::2", "[fd00::2]:4650", "[fd00::2]:4650"),
            (THREE_SERVERS, "10.0.0.2:4650", "192.168.0.5", "0.0.0.0:4650", "127.0.0.1:4650"),
        ] {
            let setup = role_for(join, Some(own), &[local]).unwrap();
            let server = crate::config::testing::server(&setup.server_yml().unwrap(), &[]).unwrap();
            let agent = crate::config::testing::agent(&setup.agent_yml(), &[]).unwrap();

            assert_eq!(server.listen.value.to_string(), listen);
            assert_eq!(server.advertise.value.as_deref().unwrap_or(listen), own);
            assert_eq!(agent.servers.value[0].host_and_port(), first_server);
        }
    }

    #[test]
    fn two_local_addresses_require_advertise() {
        let two = "10.0.0.1:4650,10.0.0.1:4651";
        let error = role_for(two, None, &["10.0.0.1"]).expect_err("both");
        assert!(error.hint.contains("--advertise"), "{error:?}");
        let explicit = role_for(two, Some("10.0.0.1:4651"), &["10.0.0.1"]);
        assert_eq!(local_server(explicit), Some(("10.0.0.1:4651".to_owned(), 2)));
    }
}
