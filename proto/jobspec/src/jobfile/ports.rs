//! `ports`: names of ports on the node's address.

use std::collections::BTreeMap;
use std::net::IpAddr;

use proto::model::{Port, Protocol};

use super::keys::Level;
use super::table::Table;
use crate::validate::PORTS_PER_GROUP;
use crate::yaml::{Mark, Node, Reader, Value, pairs, shown};

/// Reads `ports`. A port whose description is wrong is still known by its name, so that what uses it is not wrong as well.
pub(super) fn ports(reader: &mut Reader<'_>, node: &Node) -> BTreeMap<String, Port> {
    let hint = "ports have names: `ports: {http: {static: 8080}}`, or `{http: {}}` for one that is free";
    let entries = pairs(reader, node, "ports", hint);
    if entries.len() > PORTS_PER_GROUP {
        let message = format!("{} ports, at most {} in a group", entries.len(), PORTS_PER_GROUP);
        reader.fault(node.at, message, "");
        return BTreeMap::new();
    }
    let mut taken: BTreeMap<u16, Mark> = BTreeMap::new();
    let mut ports = BTreeMap::new();
    for (key, value) in entries {
        let Some(name) = reader.name(key, "port") else { continue };
        let port = port(reader, value, &name, &mut taken);
        ports.insert(name, port);
    }
    ports
}

fn port(reader: &mut Reader<'_>, node: &Node, name: &str, taken: &mut BTreeMap<u16, Mark>) -> Port {
    if let Value::Text { text, .. } = &node.value {
        let number = if text.parse::<u16>().is_ok() { text } else { "8080" };
        let hint = format!("write `{name}: {{static: {number}}}`, or `{name}: {{}}` for one that is free");
        reader.fault(node.at, format!("port `{name}` is {}, expected a mapping", shown(node)), hint);
        return Port::DYNAMIC;
    }
    let table = Table::read(reader, node, &[Level::Port], name);
    let mut number =
        |key| table.get(key).and_then(|node| reader.whole(node, key, 1..=65535)).map(|n| n as u16);
    let (fixed, to) = (number("static"), number("to"));
    if let (Some(number), Some(value)) = (fixed, table.get("static"))
        && let Some(before) = taken.insert(number, value.at)
    {
        let message = format!("port {number} is used twice in this group, first on line {}", before.line);
        let hint = "one name is enough for TCP and UDP: `protocol: both`";
        reader.fault(value.at, message, hint);
    }
    let protocol = table.get("protocol").and_then(|node| reader.word(node, "protocol", &Protocol::WORDS));
    let address = table.get("address").and_then(|node| address(reader, node));
    Port { number: fixed, to, protocol: protocol.unwrap_or_default(), address }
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
