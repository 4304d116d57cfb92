//! The `ports` of a group.

use std::collections::BTreeMap;
use std::net::IpAddr;

use proto::model::{Port, Protocol};

use super::emit::YamlWriter;
use super::keys::Shape::Text;
use super::keys::{Level, keys};
use super::short_forms;
use super::syntax::{Syntax, integer, keyword};
use super::table::by_name;
use crate::validate::{PORT_NUMBER, PORTS_PER_GROUP};
use crate::yaml::{Node, Reader, Value, describe_node, pairs};

keys!(PORT_KEYS: Level::Port => Port {
    static(number): integer(PORT_NUMBER).optional(),
        "A fixed port number; the group is only placed on nodes where it is free";
    to: integer(PORT_NUMBER).optional(),
        "The port under the service's name, and inside a container (default: the same as on the node)";
    protocol: keyword(&Protocol::WORDS), "The protocol to forward to the container (default: `tcp`)";
    address: Syntax::scalar(Text, address, |address| format!("\"{address}\"")).optional(),
        "The node address on which to publish the container's port, or `127.0.0.1` for a process that listens only there (default: `all`)";
});

/// Decodes `ports`. An invalid port keeps its name, so that references to it cause no follow-up errors.
pub(super) fn ports(reader: &mut Reader<'_>, node: &Node) -> BTreeMap<String, Port> {
    if short_forms::is_list(node) {
        return short_forms::ports(reader, node);
    }
    let hint = "write `ports: {http: {static: 8080}}`, or `ports: {http: {}}` for a dynamic port";
    let entries = pairs(reader, node, "ports", hint);
    if !reader.check_count(node.at, "ports in a group", entries.len(), PORTS_PER_GROUP, "") {
        return BTreeMap::new();
    }
    by_name(reader, entries, "port", |reader, node, name| Some(port(reader, node, name)))
}

fn port(reader: &mut Reader<'_>, node: &Node, name: &str) -> Port {
    if let Value::Text { text, .. } = &node.value {
        let port = match short_forms::parse_ports(text).as_deref() {
            Some([port]) if text.contains(':') => *port,
            Some([port]) => Port { number: port.to, to: None, ..*port },
            _ => Port { number: Some(8080), ..Port::DYNAMIC },
        };
        let hint = format!("write `{name}: {}`, or `{name}: {{}}` for a dynamic port", render_port(&port));
        reader.error(node.at, format!("port `{name}` is {}, expected a mapping", describe_node(node)), hint);
        return Port::DYNAMIC;
    }
    PORT_KEYS.decode_node(reader, node, name, Port::DYNAMIC)
}

/// Decodes the address on which a port is published. `None` means all addresses of the node.
fn address(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<IpAddr> {
    let text = reader.text(node, key)?;
    match text.parse() {
        Ok(address) => Some(address),
        Err(_) if text == "all" => None,
        Err(_) => reader.expected(node, key, "an address of the node such as `127.0.0.1`, or `all`", ""),
    }
}

/// Writes each port on one line.
pub(super) fn render_ports(out: &mut YamlWriter, key: &str, ports: &BTreeMap<String, Port>) {
    out.map_of(key, ports, |out, name, port| out.yaml(name, &render_port(port)));
}

fn render_port(port: &Port) -> String {
    let mut keys = YamlWriter::brief();
    PORT_KEYS.print(&mut keys, port, &Port::DYNAMIC);
    format!("{{{}}}", keys.finish().trim_end().replace('\n', ", "))
}
