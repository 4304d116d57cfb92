//! Finds the ports of Traefik's entry points.

use std::collections::BTreeMap;

use crate::compose::converted::Services;

/// The usual names of the entry points on ports 80 and 443. Another entry point may be on a private port.
const HTTP_NAMES: [&str; 2] = ["web", "http"];
const HTTPS_NAMES: [&str; 4] = ["websecure", "https", "web-secure", "web-secured"];

/// The published ports of the entry points that a Traefik service of the file declares, by name in lowercase. A
/// private entry point has `None`.
pub(super) struct EntryPoints(BTreeMap<String, Option<u16>>);

impl EntryPoints {
    pub fn of(services: &Services) -> Self {
        let mut ports = BTreeMap::new();
        for service in services.values() {
            let variables = service.task.env.iter().map(|(name, value)| format!("{name}={value}"));
            for setting in service.task.args.iter().cloned().chain(variables) {
                let setting = setting.to_ascii_lowercase();
                let Some((name, target)) = declaration(&setting) else { continue };

                let mut public =
                    service.ports.iter().filter(|it| it.address.is_none_or(|it| it.is_unspecified()));
                let published = public.find(|port| port.target == target).and_then(|port| port.host);
                // On the host's network, ports 80 and 443 are public without being published.
                if published.is_some() || !matches!(target, 80 | 443) {
                    ports.insert(name.to_owned(), published);
                }
            }
        }
        Self(ports)
    }

    /// Returns the public port of an entry point, if it is known. A number stands for itself.
    pub fn port(&self, name: &str) -> Option<u16> {
        let name = name.to_ascii_lowercase();
        if self.0.get(&name) == Some(&None) {
            return None;
        }
        if HTTP_NAMES.contains(&name.as_str()) {
            return Some(80);
        }
        if HTTPS_NAMES.contains(&name.as_str()) {
            return Some(443);
        }
        self.0.get(&name).copied().flatten().or_else(|| name.parse().ok())
    }
}

/// Parses `--entrypoints.NAME.address=:PORT` or the equivalent variable, in lowercase.
fn declaration(setting: &str) -> Option<(&str, u16)> {
    let from_flag = || setting.strip_prefix("--entrypoints.")?.split_once(".address=:");
    let from_variable = || setting.strip_prefix("traefik_entrypoints_")?.split_once("_address=:");

    let (name, port) = from_flag().or_else(from_variable)?;
    Some((name, port.trim_end_matches("/tcp").parse().ok()?))
}
