//! `ports` of a service: what of a container is reached from outside.

use std::net::IpAddr;

use jobspec::validate::PORTS_PER_GROUP;
use proto::model::Protocol;

use super::project::Project;
use super::value::{Node, Span, Value};

/// A port of a container that the node passes on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Published {
    pub at: Span,
    /// Its own name, where it has one.
    pub name: Option<String>,
    /// Within the container.
    pub target: u16,
    /// On the node; none: one that is free.
    pub host: Option<u16>,
    pub address: Option<IpAddr>,
    pub protocol: Protocol,
}

const SHORT: &str = "`HOST:CONTAINER`, as in `8080:80`";

/// Reads `ports`, each of a range by itself, those that are written twice once.
pub(super) fn ports(project: &mut Project<'_>, node: &Node) -> Vec<Published> {
    let Value::List(items) = &node.value else {
        return project.expected(node, "ports", "a list", "write `ports: [\"8080:80\"]`").unwrap_or_default();
    };
    let mut ports: Vec<Published> = Vec::new();
    for item in items {
        let written = match &item.value {
            Value::Map(_) => long(project, item),
            _ => short(project, item),
        };
        let Some(written) = written else { continue };
        for port in each(project, item, written) {
            let is_same = |other: &&mut Published| {
                (other.target, other.host, other.address) == (port.target, port.host, port.address)
            };
            match ports.iter_mut().find(is_same) {
                Some(other) if other.protocol != port.protocol => other.protocol = Protocol::Both,
                Some(_) => {}
                None => ports.push(port),
            }
        }
        if ports.len() > PORTS_PER_GROUP {
            let message = format!("more than {} ports, and so many is the most", PORTS_PER_GROUP);
            project.fault(
                item.at,
                message,
                "`network_mode: host` has all ports of the node without naming them",
            );
            return Vec::new();
        }
    }
    ports
}

/// What is written of one entry: ports are ranges, the first and the last.
struct Written {
    name: Option<String>,
    target: (u16, u16),
    host: Option<(u16, u16)>,
    address: Option<IpAddr>,
    protocol: Protocol,
}

fn short(project: &mut Project<'_>, node: &Node) -> Option<Written> {
    let text = project.text(node, "ports")?.trim();
    let (rest, protocol) = text.rsplit_once('/').unwrap_or((text, "tcp"));
    let protocol = self::protocol(project, node, protocol)?;
    let (before, target) =
        rest.rsplit_once(':').map_or((None, rest), |(before, target)| (Some(before), target));
    let (address, host) =
        before.map(|before| before.rsplit_once(':').unwrap_or(("", before))).unwrap_or_default();
    let address = address.trim_start_matches('[').trim_end_matches(']');
    let wrong = |project: &mut Project<'_>| project.expected(node, "ports", SHORT, "");
    let Some(target) = range(target) else { return wrong(project) };
    let host = match host {
        "" | "0" => None,
        host => match range(host) {
            None => return wrong(project),
            host => host,
        },
    };
    let Ok(address) = address_of(address) else { return wrong(project) };
    Some(Written { name: None, target, host, address, protocol })
}

fn long(project: &mut Project<'_>, node: &Node) -> Option<Written> {
    const KEYS: [&str; 7] = ["target", "published", "host_ip", "protocol", "mode", "name", "app_protocol"];
    project.known_keys(node, "a port", &KEYS);
    let range_of = |project: &mut Project<'_>, key: &str| {
        let node = node.get(key)?;
        match node.text().and_then(range) {
            None => project.expected(node, key, "a port from 1 to 65535", ""),
            range => range,
        }
    };
    let target = range_of(project, "target");
    if node.get("target").is_none() {
        project.fault(node.at, "the port has no `target`", "name the port of the container: `target: 80`");
    }
    let host = match project.text_of(node, "published") {
        None | Some("" | "0") => None,
        Some(_) => Some(range_of(project, "published")?),
    };
    let address = match project.text_of(node, "host_ip").map(address_of) {
        Some(Err(())) => return project.expected(node.get("host_ip")?, "host_ip", "an address", ""),
        Some(Ok(address)) => address,
        None => None,
    };
    let protocol = match project.text_of(node, "protocol") {
        Some(text) => self::protocol(project, node, text)?,
        None => Protocol::Tcp,
    };
    let name = project.text_of(node, "name").map(str::to_owned);
    Some(Written { name, target: target?, host, address, protocol })
}

fn protocol(project: &mut Project<'_>, node: &Node, text: &str) -> Option<Protocol> {
    match text.to_ascii_lowercase().as_str() {
        "tcp" => Some(Protocol::Tcp),
        "udp" => Some(Protocol::Udp),
        _ => project.expected(
            node,
            "ports",
            "a port for `tcp` or `udp`",
            "nothing else is passed on to containers",
        ),
    }
}

/// Returns the first and the last port of `80` or `8000-8010`.
fn range(text: &str) -> Option<(u16, u16)> {
    let port = |text: &str| text.trim().parse::<u16>().ok().filter(|port| *port > 0);
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last) = (port(first)?, port(last)?);
    (first <= last).then_some((first, last))
}

/// Returns an address; none where it means all of them.
fn address_of(text: &str) -> Result<Option<IpAddr>, ()> {
    if text.is_empty() {
        return Ok(None);
    }
    let address: IpAddr = text.parse().map_err(|_| ())?;
    Ok(Some(address).filter(|address| !address.is_unspecified()))
}

/// Takes ranges apart.
fn each(project: &mut Project<'_>, node: &Node, written: Written) -> Vec<Published> {
    let Written { name, target, host, address, protocol } = written;
    let length = |(first, last): (u16, u16)| usize::from(last - first) + 1;
    let port = |target, host| Published { at: node.at, name: name.clone(), target, host, address, protocol };
    // Enough to be refused by their number, whatever the range.
    let targets = (target.0..=target.1).take(PORTS_PER_GROUP + 1);
    match host {
        None => targets.map(|target| port(target, None)).collect(),
        Some(host) if length(host) == length(target) => {
            targets.zip(host.0..=host.1).map(|(target, host)| port(target, Some(host))).collect()
        }
        Some(host) if length(target) == 1 => {
            let text = format!(
                "port {} gets any that is free on the node, not one of {}-{}: write one number to have a certain one",
                target.0, host.0, host.1
            );
            project.note(node.at, text);
            vec![port(target.0, None)]
        }
        Some(_) => {
            project.fault(node.at, format!("{} are two ranges of different lengths", node.shown()), "");
            Vec::new()
        }
    }
}
