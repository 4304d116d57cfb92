//! What of this machine is looked at without being run by minijob: `watch` of agent.yml.

use jobspec::yaml::{Node, Reader};

use super::entry;
use super::table::{Key, Table, acted};
use super::values::{parsed, texts};

/// Reads `{systemd: [nginx.service]}`.
pub(super) fn watch(reader: &mut Reader<'_>, node: &Node) -> Option<Vec<String>> {
    const KEYS: &[Key] = &[acted("systemd")];
    let table = Table::read(reader, "", Some(node), KEYS, "watch");
    let units = texts(reader, table.node("systemd")?, "systemd")?.into_iter();
    let units = units.map(|node| parsed(reader, node, "systemd", unit)).collect::<Option<Vec<_>>>()?;
    Some(units)
}

/// Reads the name of a unit; one without a kind is a service, as `systemctl` has it.
///
/// # Errors
/// What is no name of a unit.
pub fn unit(text: &str) -> Result<String, String> {
    let fits = |c: char| c.is_ascii_alphanumeric() || ":-_.\\@".contains(c);
    match !text.is_empty() && !text.starts_with('-') && text.chars().all(fits) {
        true if text.contains('.') => Ok(text.to_owned()),
        true => Ok(format!("{text}.service")),
        false => Err(format!("`{text}`: expected a unit of systemd such as `nginx.service`")),
    }
}

/// Shows it as it would be written.
pub(super) fn show(units: &[String]) -> Option<String> {
    let list = entry::list(units.iter().map(String::as_str));
    (!units.is_empty()).then(|| entry::mapping([("systemd", list)]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_without_a_kind_is_a_service() {
        assert_eq!(unit("nginx").as_deref(), Ok("nginx.service"));
        assert_eq!(unit("getty@tty1.service").as_deref(), Ok("getty@tty1.service"));
        for text in ["", "--all", "a b", "a;b"] {
            assert!(unit(text).is_err(), "{text}");
        }
    }
}
