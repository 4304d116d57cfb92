//! Converts the `ports` of a service.

use std::net::{AddrParseError, IpAddr};
use std::ops::RangeInclusive;

use jobspec::jobfile::PortMapping;
use jobspec::validate::PORTS_PER_GROUP;
use proto::model::Protocol;

use super::project::Project;
use super::value::{Node, Span, Value};

/// A container port that is published on the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PublishedPort {
    pub at: Span,
    /// The name from the long syntax, if any.
    pub name: Option<String>,
    /// The port in the container.
    pub target: u16,
    /// The port on the node. `None` means a dynamic port.
    pub host: Option<u16>,
    pub address: Option<IpAddr>,
    pub protocol: Protocol,
    /// Whether Swarm would publish the port on its routing mesh, which it does without `mode: host`.
    pub is_on_mesh: bool,
}

impl PublishedPort {
    /// Returns a TCP port whose number on the node the agent chooses.
    pub const fn dynamic(at: Span, target: u16) -> Self {
        Self { at, name: None, target, host: None, address: None, protocol: Protocol::Tcp, is_on_mesh: false }
    }
}

const SHORT_SYNTAX: &str = "`HOST:CONTAINER`, as in `8080:80`";

/// Reads `ports`, expanding ranges and merging duplicates.
pub(super) fn ports(project: &mut Project<'_>, node: &Node) -> Vec<PublishedPort> {
    let mut ports: Vec<PublishedPort> = Vec::new();
    for item in project.items(node, "ports", "a list", "write `ports: [\"8080:80\"]`") {
        let raw = match &item.value {
            Value::Map(_) => parse_long(project, item),
            _ => parse_short(project, item),
        };
        let Some(raw) = raw else { continue };
        for port in expand(project, item, raw) {
            let is_same = |other: &&mut PublishedPort| {
                (other.target, other.host, other.address) == (port.target, port.host, port.address)
            };
            match ports.iter_mut().find(is_same) {
                Some(other) if other.protocol != port.protocol => other.protocol = Protocol::Both,
                Some(_) => {}
                None => ports.push(port),
            }
        }
        if ports.len() > PORTS_PER_GROUP {
            let message = format!("a service can have at most {} ports", PORTS_PER_GROUP);
            let hint = "use `network_mode: host` to expose all ports without listing them";
            project.error(item.at, message, hint);
            return Vec::new();
        }
    }
    ports
}

/// One entry of `ports`. Port ranges are inclusive.
struct PortEntry {
    name: Option<String>,
    target: (u16, u16),
    host: Option<(u16, u16)>,
    address: Option<IpAddr>,
    protocol: Protocol,
}

fn parse_short(project: &mut Project<'_>, node: &Node) -> Option<PortEntry> {
    let text = project.text(node, "ports")?.trim();
    let (rest, protocol) = text.rsplit_once('/').unwrap_or((text, "tcp"));
    let protocol = self::protocol(project, node, protocol)?;
    let Some(PortMapping { address, host, container }) = PortMapping::parse(rest) else {
        return project.expected(node, "ports", SHORT_SYNTAX, "");
    };
    let host = host.map(RangeInclusive::into_inner);
    Some(PortEntry { name: None, target: container.into_inner(), host, address, protocol })
}

fn parse_long(project: &mut Project<'_>, node: &Node) -> Option<PortEntry> {
    const KEYS: [&str; 7] = ["target", "published", "host_ip", "protocol", "mode", "name", "app_protocol"];
    project.check_keys(node, "a port", &KEYS);
    let range_of = |project: &mut Project<'_>, key: &str| {
        let node = node.get(key)?;
        node.text().and_then(range).or_else(|| project.expected(node, key, "a port from 1 to 65535", ""))
    };
    let target = range_of(project, "target");
    if node.get("target").is_none() {
        project.error(node.at, "the port has no `target`", "set the container port: `target: 80`");
    }
    let host = match project.optional_text(node, "published") {
        None | Some("" | "0") => None,
        Some(_) => Some(range_of(project, "published")?),
    };
    let address = match project.optional_text(node, "host_ip").map(parse_host_ip) {
        Some(Err(_)) => return project.expected(node.get("host_ip")?, "host_ip", "an address", ""),
        Some(Ok(address)) => address,
        None => None,
    };
    let protocol = project.optional_text(node, "protocol").unwrap_or("tcp");
    let protocol = self::protocol(project, node, protocol)?;
    let name = project.optional_text(node, "name").map(str::to_owned);
    Some(PortEntry { name, target: target?, host, address, protocol })
}

fn protocol(project: &mut Project<'_>, node: &Node, text: &str) -> Option<Protocol> {
    match text.to_ascii_lowercase().as_str() {
        "tcp" | "" => Some(Protocol::Tcp),
        "udp" => Some(Protocol::Udp),
        _ => {
            project.expected(node, "ports", "a port for `tcp` or `udp`", "other protocols are not supported")
        }
    }
}

/// Returns the first and the last port of `80` or `8000-8010`.
fn range(text: &str) -> Option<(u16, u16)> {
    PortMapping::parse_range(text).map(RangeInclusive::into_inner)
}

/// Parses a host IP address. `0.0.0.0` is kept, because unlike an empty address it excludes IPv6.
fn parse_host_ip(text: &str) -> Result<Option<IpAddr>, AddrParseError> {
    if text.is_empty() { Ok(None) } else { text.parse().map(Some) }
}

fn expand(project: &mut Project<'_>, node: &Node, raw: PortEntry) -> Vec<PublishedPort> {
    let PortEntry { name, target, host, address, protocol } = raw;
    let length = |(first, last): (u16, u16)| usize::from(last - first) + 1;
    let is_on_mesh = node.get("mode").and_then(Node::text) != Some("host");
    let port = |target, host| PublishedPort {
        at: node.at,
        name: name.clone(),
        target,
        host,
        address,
        protocol,
        is_on_mesh,
    };
    // One port beyond the limit is enough for the caller to reject the range.
    let targets = (target.0..=target.1).take(PORTS_PER_GROUP + 1);
    match host {
        None => targets.map(|target| port(target, None)).collect(),
        Some(host) if length(host) == length(target) => {
            targets.zip(host.0..=host.1).map(|(target, host)| port(target, Some(host))).collect()
        }
        // Swarm publishes the whole range, and Compose one port of it.
        Some(host) if length(target) == 1 && project.is_stack() => {
            (host.0..=host.1).take(PORTS_PER_GROUP + 1).map(|host| port(target.0, Some(host))).collect()
        }
        Some(host) if length(target) == 1 => {
            let text = format!(
                "port {} in `ports` gets a dynamic host port instead of one in {}-{}: specify a single host port to fix its number",
                target.0, host.0, host.1
            );
            project.note(node.at, text);
            vec![port(target.0, None)]
        }
        Some(_) => {
            let message = format!("the port ranges in {} have different lengths", node.describe());
            project.error(node.at, message, "");
            Vec::new()
        }
    }
}
