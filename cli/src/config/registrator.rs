//! The `registrator` section of agent.yml, which registers unmanaged containers as services.

use std::net::ToSocketAddrs;
use std::path::Path;
use std::time::Duration;

use client::discovery::registrator;
use client_core::registry::registrator::{Policy, validate_tag};
use jobspec::yaml::{Entries, Node, Reader};
use proto::units::show_duration;

use super::entry;
use super::values::boolean;
use crate::host::host_name;

/// Default interval between full scans of all containers.
const DEFAULT_RESYNC: Duration = Duration::from_secs(60);
/// Minimum scan interval. A scan costs the Docker daemon about a millisecond per container.
const MIN_RESYNC: Duration = Duration::from_secs(5);

/// Settings for registering containers that minijob did not start. The options match those of Registrator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistratorConfig {
    /// Whether unmanaged containers are registered.
    pub containers: bool,
    /// The host name and the host address are empty until [`Self::resolve`] sets them.
    pub policy: Policy,
    /// Whether a container that fails stays registered until it is removed.
    pub on_success: bool,
    /// Interval between full scans of all containers.
    pub resync: Duration,
}

impl Default for RegistratorConfig {
    fn default() -> Self {
        Self { containers: false, policy: Policy::default(), on_success: false, resync: DEFAULT_RESYNC }
    }
}

impl RegistratorConfig {
    /// Builds the agent's runtime configuration. `socket` is the Docker socket. `address` is the host's
    /// address, used if the host name does not resolve to a usable one.
    #[must_use]
    pub fn resolve(&self, socket: &Path, address: &str) -> registrator::Config {
        let hostname = host_name();
        let address = resolve_hostname(&hostname).unwrap_or_else(|| address.to_owned());
        let policy = Policy { hostname, address, ..self.policy.clone() };
        let Self { on_success, resync, .. } = *self;
        registrator::Config { socket: socket.to_owned(), policy, on_success, resync }
    }
}

/// Resolves the host name as Registrator does, preferring IPv4. Ignores loopback and unspecified addresses.
fn resolve_hostname(hostname: &str) -> Option<String> {
    let all: Vec<_> = (hostname, 0).to_socket_addrs().ok()?.map(|at| at.ip()).collect();
    let all = all.iter().filter(|ip| !ip.is_loopback() && !ip.is_unspecified());
    all.min_by_key(|ip| ip.is_ipv6()).map(ToString::to_string)
}

/// Decodes `{containers: true, internal: false, explicit: false, deregister: always, resync: 60s, tags: [],
/// ip: 10.0.0.7, ip_from_label: ip}`.
pub(super) fn decode(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<RegistratorConfig> {
    const KEYS: &[&str] =
        &["containers", "ids", "internal", "explicit", "deregister", "resync", "tags", "ip", "ip_from_label"];
    let table = Entries::read(reader, node, key, KEYS);
    let mut is_on = |key: &str| table.decode(reader, key, boolean).unwrap_or(false);
    let (containers, internal, explicit) = (is_on("containers"), is_on("internal"), is_on("explicit"));
    let mut word = |key: &str, words: &[(&str, bool)]| {
        table.get(key).and_then(|node| reader.keyword(node, key, words)).unwrap_or(false)
    };
    // `registrator` is the only supported ID scheme, so the value is only validated.
    word("ids", &[(key, true)]);
    let on_success = word("deregister", &[("always", false), ("on_success", true), ("on-success", true)]);
    let resync = table.duration(reader, "resync", MIN_RESYNC);
    let tags = table.parse_list(reader, "tags", parse_tag).unwrap_or_default();
    let ip = table.parse(reader, "ip", |text| {
        let ip = text.parse::<std::net::IpAddr>().map(|ip| ip.to_string());
        ip.map_err(|_| format!("`{text}`: expected an address such as `10.0.0.7`"))
    });
    let ip_from_label = table.nonempty_text(reader, "ip_from_label").map(str::to_owned);
    let policy = Policy { internal, explicit, tags, ip, ip_from_label, ..Policy::default() };
    Some(RegistratorConfig { containers, policy, on_success, resync: resync.unwrap_or(DEFAULT_RESYNC) })
}

/// Validates a tag, which may contain per-container variables such as `${container.name}`.
fn parse_tag(text: &str) -> Result<String, String> {
    match validate_tag(text) {
        Ok(()) => Ok(text.to_owned()),
        Err(name) => Err(format!(
            "unknown variable `${{{name}}}`; expected container.name, container.id, container.image, env.NAME or label.NAME"
        )),
    }
}

/// Formats the section as YAML. Returns `None` if all settings have their default values.
pub(super) fn to_yaml(config: &RegistratorConfig) -> Option<String> {
    if *config == RegistratorConfig::default() {
        return None;
    }
    let policy = &config.policy;
    let all = [
        Some(("containers", config.containers.to_string())),
        policy.internal.then(|| ("internal", "true".into())),
        policy.explicit.then(|| ("explicit", "true".into())),
        config.on_success.then(|| ("deregister", "on_success".into())),
        (config.resync != DEFAULT_RESYNC).then(|| ("resync", show_duration(config.resync))),
        (!policy.tags.is_empty()).then(|| ("tags", entry::list(&policy.tags))),
        policy.ip.as_deref().map(|ip| ("ip", entry::scalar(ip))),
        policy.ip_from_label.as_deref().map(|label| ("ip_from_label", entry::scalar(label))),
    ];
    Some(entry::mapping(all.into_iter().flatten()))
}
