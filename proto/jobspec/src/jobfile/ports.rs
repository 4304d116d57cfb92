//! The `ports` of a group.

use std::collections::BTreeMap;
use std::net::IpAddr;

use proto::model::{Port, Protocol};

use super::keys::Shape::{Text, Words};
use super::keys::{Key, Level, key, whole};
use super::table::Table;
use crate::validate::{PORT_NUMBER, PORTS_PER_GROUP};
use crate::yaml::{Node, Reader, Value, pairs, shown};

pub(super) const PORT_KEYS: &[Key] = &[
    key("static", whole(PORT_NUMBER), "This port of the node, or the group does not fit"),
    key(
        "to",
        whole(PORT_NUMBER),
        "The port that a container listens on; the same number if it is not written",
    ),
    key(
        "protocol",
        Words(&["tcp", "udp", "both"]),
        "What is passed on to a container; `tcp` if it is not written",
    ),
    key(
        "address",
        Text,
        "The address of the node at which a container's port is open; `all` if it is not written",
    ),
];

/// Reads `ports`. A port whose description is wrong is still known by its name, so that what uses it is not wrong as well.
pub(super) fn ports(reader: &mut Reader<'_>, node: &Node) -> BTreeMap<String, Port> {
    let hint = "ports have names: `ports: {http: {static: 8080}}`, or `{http: {}}` for one that is free";
    let entries = pairs(reader, node, "ports", hint);
    if entries.len() > PORTS_PER_GROUP {
        let message = format!("{} ports, at most {} in a group", entries.len(), PORTS_PER_GROUP);
        reader.fault(node.at, message, "");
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
        let hint = format!("write `{name}: {{static: {number}}}`, or `{name}: {{}}` for one that is free");
        reader.fault(node.at, format!("port `{name}` is {}, expected a mapping", shown(node)), hint);
        return Port::DYNAMIC;
    }
    let table = Table::read(reader, node, &[Level::Port], name);
    Port {
        number: table.whole(reader, "static", PORT_NUMBER),
        to: table.whole(reader, "to", PORT_NUMBER),
        protocol: table.word(reader, "protocol", &Protocol::WORDS).unwrap_or_default(),
        address: table.get("address").and_then(|node| address(reader, node)),
    }
}

/// Reads the address at which a port is passed on; none: all that the node has.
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
        (port.protocol != Protocol::default()).then(|| format!("protocol: {}", port.protocol.word()));
    let parts = [
        port.number.map(|number| format!("static: {number}")),
        port.to.map(|to| format!("to: {to}")),
        protocol,
        port.address.map(|address| format!("address: \"{address}\"")),
    ];
    format!("{{{}}}", parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
}
