//! The `ports` of a group.

use std::collections::BTreeMap;
use std::net::IpAddr;

use proto::model::{Port, Protocol};

use super::keys::Shape::{Keywords, Text};
use super::keys::{Key, Level, integer, key};
use super::table::Table;
use crate::validate::{PORT_NUMBER, PORTS_PER_GROUP};
use crate::yaml::{Node, Reader, Value, describe_node, pairs};

pub(super) const PORT_KEYS: &[Key] = &[
    key(
        "static",
        integer(PORT_NUMBER),
        "A fixed port number; the group is only placed on nodes where it is free",
    ),
    key("to", integer(PORT_NUMBER), "The port inside the container (default: the same as on the node)"),
    key(
        "protocol",
        Keywords(&["tcp", "udp", "both"]),
        "The protocol to forward to the container (default: `tcp`)",
    ),
    key("address", Text, "The node address on which to publish the container's port (default: `all`)"),
];

/// Decodes `ports`. An invalid port keeps its name, so that references to it cause no follow-up errors.
pub(super) fn ports(reader: &mut Reader<'_>, node: &Node) -> BTreeMap<String, Port> {
    let hint = "write `ports: {http: {static: 8080}}`, or `ports: {http: {}}` for a dynamic port";
    let entries = pairs(reader, node, "ports", hint);
    if entries.len() > PORTS_PER_GROUP {
        let message = format!("too many ports in a group: {} (limit {})", entries.len(), PORTS_PER_GROUP);
        reader.error(node.at, message, "");
        return BTreeMap::new();
    }
    let mut ports = BTreeMap::new();
    for (key, value) in entries {
        let Some(name) = reader.text(key, "port") else { continue };
        ports.insert(name.to_owned(), port(reader, value, name));
    }
    ports
}

fn port(reader: &mut Reader<'_>, node: &Node, name: &str) -> Port {
    if let Value::Text { text, .. } = &node.value {
        let number = if text.parse::<u16>().is_ok() { text } else { "8080" };
        let hint = format!("write `{name}: {{static: {number}}}`, or `{name}: {{}}` for a dynamic port");
        reader.error(node.at, format!("port `{name}` is {}, expected a mapping", describe_node(node)), hint);
        return Port::DYNAMIC;
    }
    let table = Table::read(reader, node, &[Level::Port], name);
    Port {
        number: table.integer(reader, "static", PORT_NUMBER),
        to: table.integer(reader, "to", PORT_NUMBER),
        protocol: table.keyword(reader, "protocol", &Protocol::WORDS).unwrap_or_default(),
        address: table.get("address").and_then(|node| address(reader, node)),
    }
}

/// Decodes the address on which a port is published. `None` means all addresses of the node.
fn address(reader: &mut Reader<'_>, node: &Node) -> Option<IpAddr> {
    let text = reader.text(node, "address")?;
    match text.parse() {
        Ok(address) => Some(address),
        Err(_) if text == "all" => None,
        Err(_) => {
            reader.expected(node, "address", "an address of the node such as `127.0.0.1`, or `all`", "")
        }
    }
}

pub(super) fn render_port(port: &Port) -> String {
    let protocol =
        (port.protocol != Protocol::default()).then(|| format!("protocol: {}", port.protocol.as_str()));
    let parts = [
        port.number.map(|number| format!("static: {number}")),
        port.to.map(|to| format!("to: {to}")),
        protocol,
        port.address.map(|address| format!("address: \"{address}\"")),
    ];
    format!("{{{}}}", parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
}
