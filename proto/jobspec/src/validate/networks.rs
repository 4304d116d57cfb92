//! Rules for the named networks of a group, and for the containers that join them.

use std::net::IpAddr;

use ipnet::IpNet;
use proto::model::{Container, Group, NamedNetwork, Subnet};

use super::report::{Path, Report};
use super::{CONTAINER_ENTRIES, docker};
use crate::yaml::{did_you_mean, nearest, quote};

/// Names that select a network mode in Docker. Joining `host` by name would bypass the agent's permissions.
const RESERVED: [&str; 4] = ["bridge", "default", "host", "none"];

/// Returns the message and the hint for a network that would have no effect.
pub(crate) fn unused(name: &str) -> (String, &'static str) {
    let message = format!("no container joins network {}", quote(name));
    (message, "add it to a task's `docker.networks`, or remove it")
}

pub(super) fn check(report: &mut Report, at: Path<'_>, group: &Group) {
    for (key, network) in &group.networks {
        let (at, name) = (at.key(key), &network.name);
        if let Some(invalid) = [key, name].into_iter().find(|name| !docker::is_name(name)) {
            let message = format!("{} is not a valid network name", quote(invalid));
            report.add(at, message).hint(docker::NAME_RULE).at_key();
        } else if RESERVED.contains(&name.as_str()) {
            let hint = "set another `name`; to select a network mode, write `docker: {network: MODE}`";
            report.add(at, format!("Docker reserves the network name `{name}`")).hint(hint).at_key();
        } else if !group.joins(key) {
            let (message, hint) = unused(key);
            report.add(at, message).hint(hint).at_key().absent();
        }
        let plain = NamedNetwork { name: name.clone(), external: true, ..NamedNetwork::default() };
        if network.external && *network != plain {
            let message = "an `external` network is never created, so its other settings have no effect";
            let hint = "remove all keys except `name` and `external`";
            report.add(at.key("external"), message).hint(hint).at_key();
        }
        docker::check_driver(report, at, network.driver.as_deref(), &network.options, &network.labels);
        report.list(at.key("subnets"), &network.subnets, CONTAINER_ENTRIES, check_subnet);
    }
}

fn check_subnet(report: &mut Report, at: Path<'_>, subnet: &Subnet) {
    let Some(range) = parse_cidr(&subnet.subnet) else {
        report.expected(at.key("subnet"), &subnet.subnet, "CIDR notation, such as `172.29.0.0/24`");
        return;
    };
    let is_inside = |text: &str| text.parse().is_ok_and(|address: IpAddr| range.contains(&address));
    let gateway = subnet.gateway.iter().map(|address| ("gateway", address));
    let auxiliary = subnet.aux_addresses.values().map(|address| ("aux_addresses", address));
    for (key, address) in gateway.chain(auxiliary).filter(|(_, address)| !is_inside(address)) {
        report.add(at.key(key), format!("{} is not an address in {}", quote(address), subnet.subnet));
    }
    if let Some(part) = &subnet.ip_range
        && !parse_cidr(part).is_some_and(|part| range.contains(&part))
    {
        report.expected(at.key("ip_range"), part, &format!("a part of {} in CIDR notation", subnet.subnet));
    }
}

/// Checks the `docker.networks` of a container, which are at `at`.
pub(super) fn check_endpoints(report: &mut Report, at: Path<'_>, container: &Container, group: &Group) {
    if !report.entries(at, container.networks.len(), CONTAINER_ENTRIES) {
        return;
    }
    for (name, endpoint) in &container.networks {
        let Some(network) = group.networks.get(name) else {
            let near = nearest(name, group.networks.keys().map(String::as_str)).map(did_you_mean);
            let hint =
                near.unwrap_or_else(|| "declare it under `networks` in the job or the group".to_owned());
            report.add(at, format!("the group has no network {}", quote(name))).hint(hint);
            continue;
        };
        let at = at.key(name);
        report.list(at.key("aliases"), &endpoint.aliases, CONTAINER_ENTRIES, |report, at, alias| {
            if let Err(expected) = docker::check_value("aliases", alias) {
                report.expected(at, alias, expected);
            }
        });
        let ranges = || network.subnets.iter().filter_map(|subnet| parse_cidr(&subnet.subnet));
        for address in endpoint.addresses().filter(|_| !network.external) {
            if !ranges().any(|range| range.contains(&address)) {
                let message = format!("{address} is not in the `subnets` of network {}", quote(name));
                report.add(at, message).hint("a static address needs a subnet that contains it").at_key();
            }
        }
    }
}

fn parse_cidr(text: &str) -> Option<IpNet> {
    let (address, bits) = text.split_once('/')?;
    IpNet::new(address.parse().ok()?, bits.parse().ok()?).ok()
}
