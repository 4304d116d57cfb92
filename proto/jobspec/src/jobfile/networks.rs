//! The `networks` of a job or a group, and the `docker.networks` of a container.

use std::collections::BTreeMap;
use std::str::FromStr;

use proto::model::{Endpoint, Group, NamedNetwork, Subnet};

use super::emit::YamlWriter;
use super::keys::Shape::{Section, Text};
use super::keys::{Level, keys};
use super::syntax::{Syntax, boolean, custom_sections, strings, text, text_map};
use super::table::{self, Table, by_name};
use crate::validate::{JOB_STORED_BYTES, encoded_size};
use crate::yaml::{Node, Reader, Value, pairs};

keys!(NETWORK_KEYS: Level::Network => NamedNetwork {
    name: text().always_printed(), "The name in Docker (default: the network's key)";
    external: boolean(), "Require an existing network, and never create, change or remove it";
    cluster: boolean(), "Resolve the names on the network across nodes, through service names";
    internal: boolean(), "Give the network no route to the outside";
    ipv6: boolean(), "Also give containers an IPv6 address";
    driver: text().optional(), "The network driver (default: `bridge`)";
    options: text_map("write `options: {parent: eth0}`"), "Driver options";
    subnets: custom_sections(Level::Subnet, SUBNETS_HINT, subnet, render_subnet),
        "The address ranges (default: chosen by Docker)";
    labels: text_map("write `labels: {owner: shop}`"), "Labels that the network gets when it is created";
});

keys!(SUBNET_KEYS: Level::Subnet => Subnet {
    subnet: text().always_printed().print_only(), "The range in CIDR notation: `172.29.0.0/24`";
    gateway: text().optional(), "The gateway's address";
    ip_range: text().optional(),
        "The part of the subnet from which Docker assigns addresses, in CIDR notation";
    aux_addresses: text_map("write `aux_addresses: {nas: 172.29.0.5}`"),
        "Addresses that Docker must not assign, by host name";
});

keys!(ENDPOINT_KEYS: Level::Endpoint => Endpoint {
    aliases: strings(ENDPOINTS_HINT), "Additional host names of the container on this network";
    ipv4_address: address("an IPv4 address").optional(),
        "A static IPv4 address within the network's `subnets`";
    ipv6_address: address("an IPv6 address").optional(),
        "A static IPv6 address within the network's `subnets`";
});

const SUBNETS_HINT: &str = "write `subnets: [{subnet: 172.29.0.0/24}]`";
const ENDPOINTS_HINT: &str = "write `networks: [backend]`, or `networks: {backend: {aliases: [db]}}`";

/// Returns the syntax of the `networks` of a job or a group.
pub(super) fn networks() -> Syntax<BTreeMap<String, NamedNetwork>> {
    Syntax::custom(Section(Level::Network).map(), decode_networks, |out, key, networks: &BTreeMap<_, _>| {
        out.map_of(key, networks, |out, name, network| {
            out.nested(name, |out| NETWORK_KEYS.print(out, network, &NamedNetwork::default()));
        });
    })
}

fn decode_networks(reader: &mut Reader<'_>, node: &Node) -> BTreeMap<String, NamedNetwork> {
    let hint =
        "write `networks: {backend: {}}`, and `docker: {networks: [backend]}` in each task that joins it";
    let entries = pairs(reader, node, "networks", hint);
    by_name(reader, entries, "network", |reader, node, name| {
        let default = NamedNetwork { name: name.to_owned(), ..NamedNetwork::default() };
        Some(NETWORK_KEYS.decode_node(reader, node, name, default))
    })
}

fn subnet(reader: &mut Reader<'_>, table: &Table<'_>) -> Option<Subnet> {
    table.require(reader, "subnet", "the entry has no `subnet`", SUBNETS_HINT);
    let default = Subnet { subnet: table.text(reader, "subnet")?, ..Subnet::default() };
    Some(SUBNET_KEYS.decode(reader, table, default))
}

fn render_subnet(out: &mut YamlWriter, subnet: &Subnet) {
    SUBNET_KEYS.print(out, subnet, &Subnet::default());
}

pub(super) fn endpoints() -> Syntax<BTreeMap<String, Endpoint>> {
    Syntax::custom(Text.list().or(Section(Level::Endpoint).map()), decode_endpoints, render_endpoints)
}

/// Decodes `docker.networks`: a list of names, or a mapping from names to endpoints.
fn decode_endpoints(reader: &mut Reader<'_>, node: &Node) -> BTreeMap<String, Endpoint> {
    if let Value::List(_) = node.value {
        let names = table::strings(reader, node, "networks", ENDPOINTS_HINT);
        return names.into_iter().map(|name| (name, Endpoint::default())).collect();
    }
    let entries = pairs(reader, node, "networks", ENDPOINTS_HINT);
    by_name(reader, entries, "network", |reader, node, name| {
        Some(ENDPOINT_KEYS.decode_node(reader, node, name, Endpoint::default()))
    })
}

fn address<T: FromStr + ToString + PartialEq + 'static>(expected: &'static str) -> Syntax<T> {
    Syntax::new(
        Text,
        move |reader, node, key| {
            reader.text(node, key)?.parse().ok().or_else(|| reader.expected(node, key, expected, ""))
        },
        |out, key, address: &T| out.text(key, &address.to_string()),
    )
}

/// Copies each of the job's networks to the groups that join it and do not declare it themselves.
pub(super) fn inherit(reader: &mut Reader<'_>, job: &Table<'_>, groups: &mut BTreeMap<String, Box<Group>>) {
    let mut bytes = 0;
    for (name, network) in job.get("networks").map(|node| decode_networks(reader, node)).unwrap_or_default() {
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

fn render_endpoints(out: &mut YamlWriter, key: &str, endpoints: &BTreeMap<String, Endpoint>) {
    out.map_of(key, endpoints, |out, name, endpoint| {
        if *endpoint == Endpoint::default() {
            return out.yaml(name, "{}");
        }
        out.nested(name, |out| ENDPOINT_KEYS.print(out, endpoint, &Endpoint::default()));
    });
}
