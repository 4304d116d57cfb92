//! The `networks` section of agent.yml, which selects the node's `private` and `public` addresses.

use std::collections::BTreeMap;

use client::node::fingerprint::networks::address;
use jobspec::yaml::{Entries, Node, Reader};
use proto::error::Error;

use super::{entry, values};

const NAMES: [&str; 2] = ["private", "public"];

/// Maps a network name to its selector: an interface name, a CIDR block or an IP address.
pub type Networks = BTreeMap<String, String>;

/// Decodes `{private: eth1, public: eth0}`.
pub(super) fn decode(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<Networks> {
    let table = Entries::read(reader, node, key, &NAMES);
    let named = |name: &str| Some((name.to_owned(), table.decode(reader, name, values::text)?));
    Some(NAMES.into_iter().filter_map(named).collect())
}

/// Parses a flag value such as `public=eth0`.
pub fn parse_flag(text: &str) -> Result<(String, String), String> {
    let named = text.split_once('=').filter(|(name, _)| NAMES.contains(name));
    let (name, selector) = named.ok_or("expected public=ADDR or private=ADDR, such as public=eth0")?;
    Ok((name.to_owned(), selector.to_owned()))
}

/// Resolves each selector to an address of this host.
///
/// # Errors
/// `Kind::Invalid` if a selector matches no address. The message lists the available ones.
pub fn resolve(networks: &Networks) -> Result<BTreeMap<String, String>, Error> {
    let resolved = networks.iter().map(|(name, selector)| match address(selector) {
        Ok(address) => Ok((name.clone(), address.to_string())),
        Err(reason) => Err(Error::invalid(format!("`networks`, `{name}`: {reason}"))),
    });
    resolved.collect()
}

/// Formats the section as YAML. Returns `None` if it is empty.
pub(super) fn to_yaml(networks: &Networks) -> Option<String> {
    let pairs = networks.iter().map(|(name, selector)| (name.as_str(), entry::scalar(selector)));
    (!networks.is_empty()).then(|| entry::mapping(pairs))
}
