//! Compose's lists of `ports` and `volumes`, such as `["8080:80"]` and `["uploads:/app/uploads"]`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use proto::ids::JobKey;
use proto::model::DEFAULT_NAMESPACE;
use proto::model::{Group, Mount, Port, Program, Protocol, Volume, VolumeSource};
use proto::names::MAX_NAME_LEN;

use super::paths;
use super::table::list;
use crate::validate::PORTS_PER_GROUP;
use crate::yaml::{Node, Reader, Value};

/// `[[ADDRESS:]HOST:]CONTAINER`, where each port may be a range such as `8000-8010`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortMapping {
    /// `0.0.0.0` is kept, because unlike a missing address it excludes IPv6.
    pub address: Option<IpAddr>,
    /// `None` means dynamic ports.
    pub host: Option<RangeInclusive<u16>>,
    pub container: RangeInclusive<u16>,
}

impl PortMapping {
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (before, container) = text.rsplit_once(':').unwrap_or(("", text));
        let (address, host) = before.rsplit_once(':').unwrap_or(("", before));
        let address = address.trim_start_matches('[').trim_end_matches(']');

        Some(Self {
            address: if address.is_empty() { None } else { Some(address.parse().ok()?) },
            host: if matches!(host, "" | "0") { None } else { Some(Self::parse_range(host)?) },
            container: Self::parse_range(container)?,
        })
    }

    /// Parses `80` or `8000-8010`.
    #[must_use]
    pub fn parse_range(text: &str) -> Option<RangeInclusive<u16>> {
        let port = |text: &str| text.trim().parse::<u16>().ok().filter(|port| *port > 0);
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        Some(port(first)?..=port(last)?).filter(|range| !range.is_empty())
    }
}

pub(super) fn is_list(node: &Node) -> bool {
    matches!(node.value, Value::List(_))
}

/// Returns the ports of one entry, or `None` if it is invalid.
pub(super) fn parse_ports(text: &str) -> Option<Vec<Port>> {
    let (mapping, protocol) = match text.rsplit_once('/') {
        None => (text, Protocol::Tcp),
        Some((mapping, "tcp")) => (mapping, Protocol::Tcp),
        Some((mapping, "udp")) => (mapping, Protocol::Udp),
        Some(_) => return None,
    };
    let PortMapping { address, mut host, container } = PortMapping::parse(mapping)?;
    if host.as_ref().is_some_and(|host| host.len() != container.len()) {
        return None;
    }

    let port = |to| Port { number: host.as_mut().and_then(Iterator::next), to: Some(to), protocol, address };
    Some(container.take(PORTS_PER_GROUP + 1).map(port).collect())
}

/// Decodes a list of ports. Each is named after its number in the container, such as `port-80`.
pub(super) fn ports(reader: &mut Reader<'_>, node: &Node) -> BTreeMap<String, Port> {
    let mut ports = BTreeMap::<String, Port>::new();
    list(reader, node, "ports", "", |reader, item| {
        if ports.len() > PORTS_PER_GROUP {
            return None;
        }
        let Some(parsed) = item.as_text().and_then(parse_ports) else {
            let hint = "for a port with a name, write `ports: {http: {static: 8080, to: 80}}`";
            return reader.expected(item, "ports", "`HOST:CONTAINER`, such as `8080:80`", hint);
        };

        for port in parsed {
            let is_same = |other: &&mut Port| Port { protocol: port.protocol, ..**other } == port;
            match ports.values_mut().find(is_same) {
                Some(other) if other.protocol != port.protocol => other.protocol = Protocol::Both,
                Some(_) => {}
                None => drop(ports.insert(free_name(&ports, &format!("port-{}", port.to?)), port)),
            }
        }
        Some(())
    });
    ports
}

/// Declares each volume of a list, and mounts it in the group's only task. As in Compose, the name of a Docker volume
/// begins with that of its project, which is the job.
pub(super) fn add_volumes(reader: &mut Reader<'_>, node: &Node, job: &JobKey, group: &mut Group) {
    const MAX_ENTRIES: usize = 100;
    let Value::List(items) = &node.value else { return };
    if !reader.check_count(node.at, "volumes in a list", items.len(), MAX_ENTRIES, "") {
        return;
    }
    if group.tasks.len() > 1 && !items.is_empty() {
        let hint = "write `volumes: {data: {docker: NAME}}`, and `mounts: [{volume: data, to: PATH}]` in each task that needs it";
        return reader.error(node.at, "a list of `volumes` needs a group with one task", hint);
    }
    let Some(task) = group.tasks.values_mut().next() else { return };

    for item in items {
        let Some(text) = paths::literal(reader, item, "volumes") else { continue };
        let (source, to, modes) = match (&Vec::from_iter(text.split(':'))[..], &mut task.program) {
            ([path], Program::Container(container)) if path.starts_with('/') => {
                container.anonymous_volumes.push(text.clone());
                continue;
            }
            (&[source, to], _) if to.starts_with('/') => (source, to, "rw"),
            (&[source, to, modes], _) if to.starts_with('/') => (source, to, modes),
            _ => {
                reader.expected::<()>(item, "volumes", "`SOURCE:PATH`, such as `uploads:/app/uploads`", "");
                continue;
            }
        };

        let volume = match source.chars().next() {
            Some('/') => Volume { create: true, ..Volume::new(VolumeSource::Path(source.to_owned())) },
            // The node may be another host than that of the file, where an empty directory would hide the mistake.
            Some('.') => Volume::new(VolumeSource::Path(paths::resolve(reader, item, "volumes", source))),
            Some(first) if first.is_ascii_alphanumeric() => {
                Volume::new(VolumeSource::Docker(docker_name(job, reader.inputs.namespace, source)))
            }
            _ => {
                reader.expected::<()>(item, "volumes", "a name or a path before the `:`", "");
                continue;
            }
        };
        let known = group.volumes.iter().find(|(_, other)| **other == volume).map(|(name, _)| name.clone());
        let name = known.unwrap_or_else(|| free_name(&group.volumes, source));
        group.volumes.insert(name.clone(), volume);

        let options =
            modes.split(',').filter(|mode| !matches!(*mode, "ro" | "rw")).map(str::to_owned).collect();
        let read_only = modes.split(',').any(|mode| mode == "ro");
        task.mounts.push(Mount { volume: name, to: to.to_owned(), read_only, options });
    }
}

/// Docker has one set of names per node, so the same file needs other names in a second namespace.
fn docker_name(job: &JobKey, default_namespace: Option<&str>, volume: &str) -> String {
    let JobKey { namespace, name } = job;
    match default_namespace.filter(|_| namespace == DEFAULT_NAMESPACE).unwrap_or(namespace) {
        DEFAULT_NAMESPACE => format!("{name}_{volume}"),
        namespace => format!("{namespace}.{name}_{volume}"),
    }
}

/// Derives a valid name from `text` that `taken` does not have yet.
fn free_name<T>(taken: &BTreeMap<String, T>, text: &str) -> String {
    const SUFFIX_ROOM: usize = 6;
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let mut base = Vec::from_iter(words).join("-").to_lowercase();
    base.truncate(MAX_NAME_LEN - SUFFIX_ROOM);
    let base = if base.is_empty() { "dir" } else { base.trim_end_matches('-') };

    let numbered = (2..=taken.len() + 1).map(|number| format!("{base}-{number}"));
    [base.to_owned()].into_iter().chain(numbered).find(|name| !taken.contains_key(name)).unwrap_or_default()
}
