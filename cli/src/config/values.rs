//! Parsers for values that appear in several configuration files and flags.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

#[cfg(feature = "daemons")]
use client::artifacts::Limits;
#[cfg(feature = "daemons")]
use client::drivers::docker;
use jobspec::validate::META_ENTRIES;
use jobspec::yaml::{Entries, Node, Reader, Value, list_items, pairs};
use proto::names;
use proto::units;

use crate::address::{self, Address, MAX_SERVERS};

/// Minimum image retention, so that an hourly job does not pull its image on every run.
const MIN_KEEP_IMAGES: Duration = Duration::from_hours(1);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResourceAmounts {
    /// CPU in millicores.
    pub cpu: Option<u32>,
    /// Memory in bytes.
    pub memory: Option<u64>,
}

/// The range of the Raft election timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DurationRange {
    pub min: Duration,
    pub max: Duration,
}

pub(super) fn node_name(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<String> {
    reader.parse(node, key, parse_node_name)
}

/// Decodes an IP address and a port.
pub(super) fn socket(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<SocketAddr> {
    reader.parse(node, key, address::parse_listen)
}

pub(super) fn port_or_address(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<SocketAddr> {
    reader.parse(node, key, parse_port_or_address)
}

/// Parses a listen address. A port by itself means all addresses.
pub fn parse_port_or_address(text: &str) -> Result<SocketAddr, String> {
    let parsed =
        text.parse().map(any).or_else(|_| text.parse()).ok().filter(|it: &SocketAddr| it.port() != 0);
    parsed.ok_or_else(|| "expected a port, or an IP address and a port, such as `203.0.113.7:443`".to_owned())
}

/// Returns a port on all IPv4 and IPv6 addresses.
pub(super) fn any(port: u16) -> SocketAddr {
    (std::net::Ipv6Addr::UNSPECIFIED, port).into()
}

pub(super) fn boolean(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<bool> {
    reader.keyword(node, key, &[("true", true), ("false", false)])
}

/// Decodes an absolute path. Relative paths are rejected because a daemon has no meaningful working
/// directory.
pub(super) fn path(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<PathBuf> {
    reader.parse(node, key, parse_absolute_path)
}

/// # Errors
/// Returns a message if the path is relative or contains `..`.
pub fn parse_absolute_path(text: &str) -> Result<PathBuf, String> {
    let path = Path::new(text);
    if !path.is_absolute() || path.components().any(|part| part == Component::ParentDir) {
        return Err(format!("expected an absolute path without `..`, not `{text}`"));
    }
    Ok(path.components().collect())
}

/// Decodes a non-empty list of server addresses.
pub(super) fn servers(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<Vec<Address>> {
    servers_with(|text| Address::parse_list(text).map_err(|error| error.message), reader, node, key)
}

pub(super) fn servers_with(
    parse: fn(&str) -> Result<Vec<Address>, String>,
    reader: &mut Reader<'_>,
    node: &Node,
    key: &str,
) -> Option<Vec<Address>> {
    let mut addresses = Vec::new();
    for item in list_items(reader, node, key)? {
        addresses.extend(reader.parse(item, key, parse)?);
    }
    if addresses.is_empty() || addresses.len() > MAX_SERVERS {
        return reader.expected(node, key, &format!("1 to {} servers", MAX_SERVERS), "");
    }
    Some(addresses)
}

/// Decodes `join`, a list of server addresses that may be empty.
pub(super) fn join_servers(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<Vec<Address>> {
    match &node.value {
        Value::List(items) if items.is_empty() => Some(Vec::new()),
        _ => servers(reader, node, key),
    }
}

/// Decodes node metadata, a mapping of strings.
pub(super) fn meta(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<BTreeMap<String, String>> {
    let mut entries = BTreeMap::new();
    for (name, value) in pairs(reader, node, key, "") {
        let text = reader.text(value, key)?;
        let name_text = reader.text(name, key)?;
        if name_text.is_empty() {
            return reader.expected(name, key, "a key that is not empty", "");
        }
        entries.insert(name_text.to_owned(), text.to_owned());
    }
    if entries.len() > META_ENTRIES {
        return reader.expected(node, key, &format!("at most {META_ENTRIES} entries"), "");
    }
    Some(entries)
}

/// Decodes `{cpu: 500m, memory: 512MiB}`.
pub(super) fn amounts(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<ResourceAmounts> {
    let table = Entries::read(reader, node, key, &["cpu", "memory"]);
    let cpu = table.decode(reader, "cpu", |reader, node, key| reader.cpu(node, key));
    let memory = table.decode(reader, "memory", |reader, node, key| reader.size(node, key, 0));
    Some(ResourceAmounts { cpu, memory })
}

/// Parses a flag value such as `cpu=500m,memory=512MiB`.
///
/// # Errors
/// Returns a message if a key is unknown or an amount is invalid.
pub fn parse_amounts(text: &str) -> Result<ResourceAmounts, String> {
    let mut amounts = ResourceAmounts::default();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        match part.split_once('=') {
            Some(("cpu", cpu)) => amounts.cpu = Some(units::parse_cpu(cpu).map_err(|it| it.to_string())?),
            Some(("memory", size)) => {
                amounts.memory = Some(units::parse_size(size).map_err(|it| it.to_string())?)
            }
            _ => {
                let expected = "cpu=AMOUNT and memory=SIZE, such as cpu=500m,memory=512MiB";
                return Err(format!("`{part}`: expected {expected}"));
            }
        }
    }
    Ok(amounts)
}

/// Decodes `{socket: /var/run/docker.sock, auth_file: /etc/minijob/registries.json, keep_images: 7d}`.
#[cfg(feature = "daemons")]
pub(super) fn docker_config(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<docker::Config> {
    let table = Entries::read(reader, node, key, &["socket", "auth_file", "keep_images"]);
    let defaults = docker::Config::default();
    let socket = table.parse(reader, "socket", parse_docker_socket);
    let auth_file = table.decode(reader, "auth_file", path);
    let keep = table.duration(reader, "keep_images", MIN_KEEP_IMAGES);
    Some(docker::Config {
        socket: socket.unwrap_or(defaults.socket),
        auth_file,
        keep_images: keep.unwrap_or(defaults.keep_images),
    })
}

/// Decodes the `artifacts` section of agent.yml.
#[cfg(feature = "daemons")]
pub(super) fn artifact_limits(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<Limits> {
    const KEYS: &[&str] = &["max_download", "max_unpacked", "max_entries", "cache_size"];
    let table = Entries::read(reader, node, key, KEYS);
    let defaults = Limits::default();
    let entries =
        table.get("max_entries").and_then(|node| reader.integer(node, "max_entries", 1..=u32::MAX.into()));
    let mut size =
        |key, default| table.get(key).and_then(|node| reader.size(node, key, 1)).unwrap_or(default);
    Some(Limits {
        max_download: size("max_download", defaults.max_download),
        max_unpacked: size("max_unpacked", defaults.max_unpacked),
        max_entries: entries.map_or(defaults.max_entries, i64::unsigned_abs),
        cache_size: size("cache_size", defaults.cache_size),
    })
}

/// Parses the path of the Docker socket, with an optional `unix://` prefix.
///
/// # Errors
/// Returns a message if the path is relative or contains `..`.
pub fn parse_docker_socket(text: &str) -> Result<PathBuf, String> {
    parse_absolute_path(text.strip_prefix("unix://").unwrap_or(text))
}

/// Parses a range such as `500ms..1s`.
///
/// # Errors
/// Returns a message unless both durations are valid and `0 < min < max`.
pub fn parse_duration_range(text: &str) -> Result<DurationRange, String> {
    let expected = || format!("`{text}`: expected a minimum and a maximum duration, such as `1s..2s`");
    let (min, max) = text.split_once("..").ok_or_else(expected)?;
    let duration = |text: &str| units::parse_duration(text.trim()).map_err(|reason| reason.to_string());
    let range = DurationRange { min: duration(min)?, max: duration(max)? };
    if range.min.is_zero() || range.min >= range.max { Err(expected()) } else { Ok(range) }
}

/// # Errors
/// Returns a message if the duration is invalid or zero.
pub fn parse_positive_duration(text: &str) -> Result<Duration, String> {
    let duration = units::parse_duration(text).map_err(|reason| reason.to_string())?;
    if duration.is_zero() { Err("must be greater than zero".to_owned()) } else { Ok(duration) }
}

/// Parses `KEY=VALUE`.
///
/// # Errors
/// Returns a message if the `=` is missing or the key is empty.
pub fn parse_meta(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE, such as rack=r1")?;
    if key.is_empty() {
        return Err("the key is empty: expected KEY=VALUE, such as rack=r1".to_owned());
    }
    Ok((key.to_owned(), value.to_owned()))
}

/// Parses `NAME=/a/directory`.
///
/// # Errors
/// Returns a message if the `=` is missing, or if the name or path is invalid.
pub fn parse_volume(text: &str) -> Result<(String, PathBuf), String> {
    let (name, path) = text.split_once('=').ok_or("expected NAME=DIR, such as pgdata=/srv/pg")?;
    Ok((parse_name(name)?, parse_absolute_path(path)?))
}

/// Parses a name such as that of a job or a namespace. The error is the naming rule.
pub fn parse_name(text: &str) -> Result<String, String> {
    if names::is_name(text) { Ok(text.to_owned()) } else { Err(names::rule_hint(names::RULE, text)) }
}

/// # Errors
/// Returns the naming rule if the name is invalid.
pub fn parse_node_name(text: &str) -> Result<String, String> {
    if names::is_host_name(text) {
        Ok(text.to_owned())
    } else {
        Err(names::rule_hint(names::HOST_RULE, text))
    }
}

pub(super) fn text(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<String> {
    reader.text(node, key).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn meta_value_may_contain_equals_signs() {
        assert_eq!(parse_meta("rack=r1"), Ok(("rack".into(), "r1".into())));
        assert_eq!(parse_meta("a=b=c"), Ok(("a".into(), "b=c".into())));
        assert!(parse_meta("rack").is_err() && parse_meta("=r1").is_err());
    }

    #[test]
    fn a_volume_is_a_name_and_an_absolute_path() {
        assert_eq!(parse_volume("pg=/srv/pg/"), Ok(("pg".into(), "/srv/pg".into())));
        assert!(
            parse_volume("pg").is_err()
                && parse_volume("pg=srv").is_err()
                && parse_volume("PG=/srv").is_err()
        );
        assert!(parse_volume("pg=/srv/../etc").is_err());
    }

    #[test]
    fn amounts_need_their_units() {
        let both = ResourceAmounts { cpu: Some(500), memory: Some(512 << 20) };
        assert_eq!(parse_amounts("cpu=500m, memory=512MiB"), Ok(both));
        assert_eq!(parse_amounts("cpu=2").map(|amounts| amounts.memory), Ok(None));
        assert!(parse_amounts("memory=512").expect_err("no unit").contains("512MiB"));
        assert!(parse_amounts("disk=1GiB").is_err());
    }

    #[test]
    fn duration_range_must_be_increasing() {
        let second = Duration::from_secs(1);
        assert_eq!(parse_duration_range("500ms..1s"), Ok(DurationRange { min: second / 2, max: second }));
        assert!(
            parse_duration_range("1s").is_err()
                && parse_duration_range("2s..1s").is_err()
                && parse_duration_range("0s..1s").is_err()
        );
    }
}
