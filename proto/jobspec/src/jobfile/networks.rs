//! The `networks` of a job or a group, and the `docker.networks` of a container.

use std::collections::BTreeMap;
use std::str::FromStr;

use proto::model::{Endpoint, Group, NamedNetwork, Subnet};

use super::emit::YamlWriter;
use super::keys::Shape::{Bool, List, Map, Section, Text};
use super::keys::{Key, Level, key};
use super::table::{Table, strings, tables};
use crate::validate::{JOB_STORED_BYTES, encoded_size};
use crate::yaml::{Node, Reader, Value, pairs};

pub(super) const NETWORKS: Key =
    key("networks", Map(&Section(Level::Network)), "Docker networks that containers can join, by name");

pub(super) const NETWORK_KEYS: &[Key] = &[
    key("name", Text, "The name in Docker (default: the network's key)"),
    key("external", Bool, "Require an existing network, and never create, change or remove it"),
    key("internal", Bool, "Give the network no route to the outside"),
    key("ipv6", Bool, "Also give containers an IPv6 address"),
    key("driver", Text, "The network driver (default: `bridge`)"),
    key("options", Map(&Text), "Driver options"),
    key("subnets", List(&Section(Level::Subnet)), "The address ranges (default: chosen by Docker)"),
    key("labels", Map(&Text), "Labels that the network gets when it is created"),
];

pub(super) const SUBNET_KEYS: &[Key] = &[
    key("subnet", Text, "The range in CIDR notation: `172.29.0.0/24`"),
    key("gateway", Text, "The gateway's address"),
    key("ip_range", Text, "The part of the subnet from which Docker assigns addresses, in CIDR notation"),
    key("aux_addresses", Map(&Text), "Addresses that Docker must not assign, by host name"),
];

pub(super) const ENDPOINT_KEYS: &[Key] = &[
    key("aliases", List(&Text), "Additional host names of the container on this network"),
    key("ipv4_address", Text, "A static IPv4 address within the network's `subnets`"),
    key("ipv6_address", Text, "A static IPv6 address within the network's `subnets`"),
];

/// Decodes the `networks` of a job or a group.
pub(super) fn networks(reader: &mut Reader<'_>, owner: &Table<'_>) -> BTreeMap<String, NamedNetwork> {
    let Some(node) = owner.get("networks") else { return BTreeMap::new() };
    let hint =
        "write `networks: {backend: {}}`, and `docker: {networks: [backend]}` in each task that joins it";
    by_name(reader, node, Level::Network, hint, |reader, table, name| NamedNetwork {
        name: table.text(reader, "name").unwrap_or_else(|| name.to_owned()),
        external: table.flag(reader, "external"),
        internal: table.flag(reader, "internal"),
        ipv6: table.flag(reader, "ipv6"),
        driver: table.text(reader, "driver"),
        options: table.text_map(reader, "options", "write `options: {parent: eth0}`"),
        subnets: table.get("subnets").map(|node| subnets(reader, node)).unwrap_or_default(),
        labels: table.text_map(reader, "labels", "write `labels: {owner: shop}`"),
    })
}

fn subnets(reader: &mut Reader<'_>, node: &Node) -> Vec<Subnet> {
    let hint = "write `subnets: [{subnet: 172.29.0.0/24}]`";
    tables(reader, node, "subnets", Level::Subnet, hint, |reader, table| {
        let subnet = table.require(reader, "subnet", "the entry has no `subnet`", hint)?;
        Some(Subnet {
            subnet: reader.text(subnet, "subnet")?.to_owned(),
            gateway: table.text(reader, "gateway"),
            ip_range: table.text(reader, "ip_range"),
            aux_addresses: table.text_map(
                reader,
                "aux_addresses",
                "write `aux_addresses: {nas: 172.29.0.5}`",
            ),
        })
    })
}

/// Decodes `docker.networks`: a list of names, or a mapping from names to endpoints.
pub(super) fn endpoints(reader: &mut Reader<'_>, node: &Node) -> BTreeMap<String, Endpoint> {
    let hint = "write `networks: [backend]`, or `networks: {backend: {aliases: [db]}}`";
    if let Value::List(_) = node.value {
        let names = strings(reader, node, "networks", hint);
        return names.into_iter().map(|name| (name, Endpoint::default())).collect();
    }
    by_name(reader, node, Level::Endpoint, hint, |reader, table, _| Endpoint {
        aliases: table.get("aliases").map(|node| strings(reader, node, "aliases", hint)).unwrap_or_default(),
        ipv4_address: address(reader, table, "ipv4_address", "an IPv4 address"),
        ipv6_address: address(reader, table, "ipv6_address", "an IPv6 address"),
    })
}

fn by_name<T>(
    reader: &mut Reader<'_>,
    node: &Node,
    level: Level,
    hint: &str,
    decode: impl Fn(&mut Reader<'_>, &Table<'_>, &str) -> T,
) -> BTreeMap<String, T> {
    let mut decoded = BTreeMap::new();
    for (key, value) in pairs(reader, node, "networks", hint) {
        let Some(name) = reader.text(key, "network") else { continue };
        let table = Table::read(reader, value, &[level], name);
        decoded.insert(name.to_owned(), decode(reader, &table, name));
    }
    decoded
}

fn address<T: FromStr>(reader: &mut Reader<'_>, table: &Table<'_>, key: &str, expected: &str) -> Option<T> {
    let node = table.get(key)?;
    reader.text(node, key)?.parse().ok().or_else(|| reader.expected(node, key, expected, ""))
}

/// Copies each of the job's networks to the groups that join it and do not declare it themselves.
pub(super) fn inherit(reader: &mut Reader<'_>, job: &Table<'_>, groups: &mut BTreeMap<String, Box<Group>>) {
    let mut bytes = 0;
    for (name, network) in networks(reader, job) {
        let mut is_used = false;
        for group in groups.values_mut().filter(|it| it.joins(&name) && !it.networks.contains_key(&name)) {
            // Once the job is too large, more copies would only use memory.
            if bytes <= JOB_STORED_BYTES {
                group.networks.insert(name.clone(), network.clone());
                bytes += encoded_size(&network);
            }
            is_used = true;
        }
        if !is_used {
            let (message, hint) = crate::validate::networks::unused(&name);
            reader.missing(job.key_at("networks"), message, hint);
        }
    }
}

pub(super) fn render_networks(out: &mut YamlWriter, networks: &BTreeMap<String, NamedNetwork>) {
    out.open_map(4, "networks", networks.is_empty());
    for (name, network) in networks {
        out.open(6, name);
        out.text(8, "name", &network.name);
        out.flag(8, "external", network.external);
        out.flag(8, "internal", network.internal);
        out.flag(8, "ipv6", network.ipv6);
        network.driver.iter().for_each(|driver| out.text(8, "driver", driver));
        out.map(8, "options", &network.options);
        out.open_list(8, "subnets", network.subnets.is_empty());
        for subnet in &network.subnets {
            out.item_entry(10, "subnet", &subnet.subnet);
            subnet.gateway.iter().for_each(|gateway| out.text(12, "gateway", gateway));
            subnet.ip_range.iter().for_each(|range| out.text(12, "ip_range", range));
            out.map(12, "aux_addresses", &subnet.aux_addresses);
        }
        out.map(8, "labels", &network.labels);
    }
}

pub(super) fn render_endpoints(out: &mut YamlWriter, endpoints: &BTreeMap<String, Endpoint>) {
    out.open_map(10, "networks", endpoints.is_empty());
    for (name, endpoint) in endpoints {
        if *endpoint == Endpoint::default() {
            out.yaml(12, name, "{}");
            continue;
        }
        out.open(12, name);
        out.open_list(14, "aliases", endpoint.aliases.is_empty());
        endpoint.aliases.iter().for_each(|alias| out.item(16, alias));
        endpoint.ipv4_address.iter().for_each(|address| out.text(14, "ipv4_address", &address.to_string()));
        endpoint.ipv6_address.iter().for_each(|address| out.text(14, "ipv6_address", &address.to_string()));
    }
}
