//! Chooses the addresses at which the hosts reach each other.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use proto::catalog::DEFAULT_TUNNEL_PORT;
use proto::error::Error;

use super::cluster::Cluster;
use super::host::Host;
use crate::address::DEFAULT_PORT;

/// Returns an address for each host: those of a private network if they work, and otherwise those that `ssh` uses.
pub(super) fn choose(hosts: &[Host], cluster: &Cluster) -> Result<Vec<IpAddr>, Error> {
    let mut tried = Vec::new();
    let mut problems = Vec::new();

    for guess in [private_address, Host::public_address] {
        let addresses = hosts
            .iter()
            .map(|host| known_address(host, cluster).or_else(|| guess(host)))
            .collect::<Option<Vec<_>>>();
        let Some(addresses) = addresses.filter(|addresses| *addresses != tried) else { continue };

        let found = check(hosts, &addresses, cluster)?;
        if found.is_empty() {
            return Ok(addresses);
        }
        problems.extend(found);
        tried = addresses;
    }

    Err(Error::refused("the hosts cannot reach each other, so nothing was changed").details(problems).hint(format!(
        "open the TCP ports {DEFAULT_PORT} and {DEFAULT_TUNNEL_PORT} between them, or choose addresses with `--ssh USER@HOST=ADDRESS,..`"
    )))
}

fn known_address(host: &Host, cluster: &Cluster) -> Option<IpAddr> {
    let of_node = cluster.own_node(host).and_then(|node| node.address.trim_matches(['[', ']']).parse().ok());
    let is_planned =
        |address: &IpAddr| cluster.join.contains(&SocketAddr::new(*address, DEFAULT_PORT).to_string());
    of_node
        .or(host.destination.address)
        .or_else(|| host.own_addresses().chain(host.public_address()).find(is_planned))
}

fn private_address(host: &Host) -> Option<IpAddr> {
    host.arrival_address().into_iter().chain(host.own_addresses()).find(|address| match address {
        // Tailscale and other VPNs use 100.64.0.0/10.
        IpAddr::V4(address) => address.is_private() || matches!(address.octets(), [100, 64..128, ..]),
        IpAddr::V6(address) => address.is_unique_local(),
    })
}

/// Tests the connections from and to each new host, and returns the problems.
fn check(hosts: &[Host], addresses: &[IpAddr], cluster: &Cluster) -> Result<Vec<String>, Error> {
    let mut seen = BTreeSet::new();
    if let Some(shared) = addresses.iter().find(|address| !seen.insert(**address)) {
        return Ok(vec![format!("two hosts have the address {shared}")]);
    }

    let is_new = |host| cluster.own_node(host).is_none();
    let mut problems = Vec::new();
    for (from, own) in hosts.iter().zip(addresses) {
        let others = hosts
            .iter()
            .zip(addresses)
            .filter(|(to, address)| *address != own && (is_new(from) || is_new(to)));
        let others: Vec<String> = others.map(|(_, address)| address.to_string()).collect();

        // Nothing listens yet, so a refusal counts as an answer. A firewall usually drops the packet.
        let blocked = from.run(&format!(
            r#"for address in {}; do for port in {DEFAULT_PORT} {DEFAULT_TUNNEL_PORT}; do
              LC_ALL=C timeout 3 bash -c "</dev/tcp/$address/$port && echo open" 2>&1 | grep -q -e open -e refused || echo "$address port $port" &
            done; done; wait"#,
            others.join(" ")
        ))?;
        if !blocked.is_empty() {
            problems.push(format!(
                "{from} cannot reach {}",
                Vec::from_iter(BTreeSet::from_iter(blocked.lines())).join(", ")
            ));
        }
    }
    Ok(problems)
}
