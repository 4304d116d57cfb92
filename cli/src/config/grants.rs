//! Reads and prints the agent's permissions, which can be limited to namespaces.

use std::collections::BTreeMap;
use std::path::PathBuf;

use jobspec::yaml::{Entries, Node, Reader, Value, list_items, pairs};
use proto::error::Error;
use proto::model::{Grant, Namespaces};

use super::values::parse_name;
use super::{entry, values};

/// The keys of a limited entry. The first one holds the value.
const PATH_KEYS: &[&str] = &["path", "namespaces"];
const USER_KEYS: &[&str] = &["user", "namespaces"];

/// Parses `true`, `false`, or namespaces separated by commas.
///
/// # Errors
/// Returns the naming rule if a namespace is invalid.
pub fn parse_namespaces(text: &str) -> Result<Namespaces, String> {
    match text {
        "true" | "yes" | "on" | "1" => Ok(Namespaces::All),
        "false" | "no" | "off" | "0" | "" => Ok(Namespaces::default()),
        _ => text.split(',').map(parse_name).collect::<Result<_, _>>().map(Namespaces::Only),
    }
}

/// Parses a flag value of the form `[NAMESPACE[+NAMESPACE]..:]VALUE`.
///
/// # Errors
/// Returns a message if a namespace or the value is invalid.
pub fn parse<T>(text: &str, value: impl FnOnce(&str) -> Result<T, String>) -> Result<Grant<T>, String> {
    let Some((list, rest)) = text.split_once(':').filter(|(list, _)| !list.contains('/')) else {
        return Ok(Grant { value: value(text)?, namespaces: Namespaces::All });
    };
    let namespaces = Namespaces::Only(list.split('+').map(parse_name).collect::<Result<_, _>>()?);
    Ok(Grant { value: value(rest)?, namespaces })
}

/// Parses `[NAMESPACE:]DIR`.
pub fn parse_path(text: &str) -> Result<Grant<PathBuf>, String> {
    parse(text, values::parse_absolute_path)
}

/// Parses `[NAMESPACE:]NAME=DIR`.
pub fn parse_volume(text: &str) -> Result<(String, Grant<PathBuf>), String> {
    let Grant { value: (name, value), namespaces } = parse(text, values::parse_volume)?;
    Ok((name, Grant { value, namespaces }))
}

/// Parses `[NAMESPACE:]USER`.
pub fn parse_user(text: &str) -> Result<Grant<String>, String> {
    parse(text, user_name)
}

fn user_name(text: &str) -> Result<String, String> {
    if text.is_empty() || text.contains(':') {
        return Err("expected a user's name or UID, without a group".to_owned());
    }
    Ok(text.to_owned())
}

pub(super) fn users(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<Vec<Grant<String>>> {
    let items = list_items(reader, node, key)?.into_iter();
    items.map(|item| decode(reader, item, key, USER_KEYS, user_name)).collect()
}

/// Decodes `true`, `false` or a list of namespaces.
pub(super) fn namespaces(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<Namespaces> {
    match &node.value {
        Value::List(items) => {
            let names = items.iter().map(|item| reader.parse(item, key, parse_name));
            names.collect::<Option<_>>().map(Namespaces::Only)
        }
        Value::Text { text, .. } if text == "true" => Some(Namespaces::All),
        Value::Text { text, .. } if text == "false" => Some(Namespaces::default()),
        _ => reader.expected(node, key, "`true`, `false` or a list of namespaces such as `[shop]`", ""),
    }
}

/// Decodes a plain value, or a mapping with the `keys` of the value and of `namespaces`.
pub(super) fn decode<T>(
    reader: &mut Reader<'_>,
    node: &Node,
    key: &str,
    keys: &[&str],
    parse: fn(&str) -> Result<T, String>,
) -> Option<Grant<T>> {
    if !matches!(node.value, Value::Map(_)) {
        let value = reader.parse(node, key, parse)?;
        return Some(Grant { value, namespaces: Namespaces::All });
    }
    let (table, field) = (Entries::read(reader, node, key, keys), keys[0]);
    let Some((value, list)) = table.get(field).zip(table.get("namespaces")) else {
        return reader.expected(node, key, &format!("both `{field}` and `namespaces`"), "");
    };
    let value = reader.parse(value, field, parse)?;
    Some(Grant { value, namespaces: namespaces(reader, list, "namespaces")? })
}

pub(super) fn paths(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<Vec<Grant<PathBuf>>> {
    let items = list_items(reader, node, key)?.into_iter();
    items.map(|item| decode(reader, item, key, PATH_KEYS, values::parse_absolute_path)).collect()
}

/// Decodes host volumes, a mapping from name to directory.
pub(super) fn volumes(
    reader: &mut Reader<'_>,
    node: &Node,
    key: &str,
) -> Option<BTreeMap<String, Grant<PathBuf>>> {
    let mut volumes = BTreeMap::new();
    for (name, value) in pairs(reader, node, key, "write `volumes: {NAME: /a/directory}`") {
        let name = reader.name(name, "volume")?;
        volumes.insert(name, decode(reader, value, key, PATH_KEYS, values::parse_absolute_path)?);
    }
    Some(volumes)
}

/// Fails if a directory is limited to namespaces although `allow_paths` gives it to all of them.
pub(super) fn check_limits(
    volumes: &BTreeMap<String, Grant<PathBuf>>,
    paths: &[Grant<PathBuf>],
) -> Result<(), Error> {
    for limited in volumes.values().chain(paths).filter(|it| it.namespaces != Namespaces::All) {
        let covers =
            |it: &&Grant<PathBuf>| it.namespaces == Namespaces::All && limited.value.starts_with(&it.value);
        if let Some(open) = paths.iter().find(covers) {
            let (limited, open) = (limited.value.display(), open.value.display());
            let message =
                format!("{limited} is limited to namespaces, but `allow_paths` gives {open} to all of them");
            let hint = format!("limit {open} too, or replace it with its other subdirectories");
            return Err(Error::invalid(message).hint(hint));
        }
    }
    Ok(())
}

pub(super) fn namespaces_to_yaml(namespaces: &Namespaces) -> String {
    match namespaces {
        Namespaces::All => "true".to_owned(),
        Namespaces::Only(names) if names.is_empty() => "false".to_owned(),
        Namespaces::Only(names) => entry::list(names),
    }
}

/// Formats an entry whose value, under the key `field`, is already YAML.
pub(super) fn to_yaml(field: &str, value: String, namespaces: &Namespaces) -> String {
    match namespaces {
        Namespaces::All => value,
        only => entry::mapping([(field, value), ("namespaces", namespaces_to_yaml(only))]),
    }
}

pub(super) fn path_to_yaml(grant: &Grant<PathBuf>) -> String {
    to_yaml("path", entry::path(&grant.value), &grant.namespaces)
}
