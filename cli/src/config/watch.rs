//! The `watch` section of agent.yml, which lists the systemd units that the agent monitors.

use jobspec::yaml::{Entries, Node, Reader};

use super::entry;

/// Decodes `{systemd: [nginx.service]}`.
pub(super) fn decode(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<Vec<String>> {
    Entries::read(reader, node, key, &["systemd"]).parse_list(reader, "systemd", parse_unit)
}

/// Parses a systemd unit name. Like `systemctl`, appends `.service` if the name has no suffix.
///
/// # Errors
/// Returns a message if the name is invalid.
pub fn parse_unit(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ":-_.\\@".contains(c);
    match !text.is_empty() && !text.starts_with('-') && text.chars().all(is_allowed) {
        true if text.contains('.') => Ok(text.to_owned()),
        true => Ok(format!("{text}.service")),
        false => Err(format!("`{text}`: expected a systemd unit such as `nginx.service`")),
    }
}

/// Formats the section as YAML. Returns `None` if it is empty.
pub(super) fn to_yaml(units: &[String]) -> Option<String> {
    (!units.is_empty()).then(|| entry::mapping([("systemd", entry::list(units))]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unit_without_suffix_is_a_service() {
        assert_eq!(parse_unit("nginx").as_deref(), Ok("nginx.service"));
        assert_eq!(parse_unit("getty@tty1.service").as_deref(), Ok("getty@tty1.service"));
        for text in ["", "--all", "a b", "a;b"] {
            assert!(parse_unit(text).is_err(), "{text}");
        }
    }
}
