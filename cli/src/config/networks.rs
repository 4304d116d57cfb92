//! Which addresses of a machine are meant by `private` and `public`: `networks` of agent.yml.

use std::collections::BTreeMap;

use client::node::fingerprint::networks::address;
use jobspec::yaml::{Node, Reader};
use proto::error::{Error, Kind};

use super::entry;
use super::table::{Key, Table, acted};

/// The names that there can be.
const NAMES: [&str; 2] = ["private", "public"];

/// An interface, a network or an address by name.
pub type Networks = BTreeMap<String, String>;

/// Reads `{private: eth1, public: eth0}`.
pub(super) fn networks(reader: &mut Reader<'_>, node: &Node) -> Option<Networks> {
    const KEYS: &[Key] = &[acted(NAMES[0]), acted(NAMES[1])];
    let table = Table::read(reader, "", Some(node), KEYS, "networks");
    let named = NAMES.into_iter().filter_map(|name| {
        let text = reader.text(table.node(name)?, name)?;
        Some((name.to_owned(), text.to_owned()))
    });
    Some(named.collect())
}

/// Reads `public=eth0`.
///
/// # Errors
/// What is missing.
pub fn network(text: &str) -> Result<(String, String), String> {
    let named = text.split_once('=').filter(|(name, _)| NAMES.contains(name));
    let (name, meant) = named.ok_or("expected public=WHAT or private=WHAT, such as public=eth0")?;
    Ok((name.to_owned(), meant.to_owned()))
}

/// Returns the addresses that are meant on this machine, by their names.
///
/// # Errors
/// [`Kind::Invalid`] where this machine has none: says what it has.
pub fn resolve(networks: &Networks) -> Result<BTreeMap<String, String>, Error> {
    let resolved = networks.iter().map(|(name, meant)| match address(meant) {
        Ok(address) => Ok((name.clone(), address.to_string())),
        Err(why) => Err(Error::new(Kind::Invalid, format!("`networks`, `{name}`: {why}"))),
    });
    resolved.collect()
}

/// Shows them as they would be written.
pub(super) fn show(networks: &Networks) -> Option<String> {
    let pairs = networks.iter().map(|(name, meant)| (name.as_str(), entry::text(meant).into_owned()));
    (!networks.is_empty()).then(|| entry::mapping(pairs))
}
