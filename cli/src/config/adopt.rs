//! Which containers of others an agent announces, and how: `adopt` of agent.yml.

use std::net::ToSocketAddrs;
use std::path::Path;
use std::time::Duration;

use client::discovery::registrator;
use client_core::registry::registrator::{Policy, is_known_name};
use jobspec::yaml::{Node, Reader};
use proto::units::show_duration;

use super::entry;
use super::table::{Key, Table, acted};
use super::values::{parsed, switch, texts};
use crate::host::host_name;

/// How often all containers are looked at unless somebody says otherwise.
const RESYNC: Duration = Duration::from_secs(60);
/// Looking takes the engine a millisecond a container.
const RESYNC_LEAST: Duration = Duration::from_secs(5);

/// What is done with containers that somebody else started. Names and meanings are Registrator's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Adopt {
    /// Whether they are announced.
    pub containers: bool,
    /// At their own addresses and ports.
    pub internal: bool,
    /// Only those that say `SERVICE_NAME`.
    pub explicit: bool,
    /// Whether those that failed by themselves are announced until they are removed.
    pub on_success: bool,
    /// How often all are looked at.
    pub resync: Duration,
    /// Tags that all of them get.
    pub tags: Vec<String>,
    /// The address of all; none: this machine's.
    pub ip: Option<String>,
    /// The label that says the address of a container.
    pub ip_from_label: Option<String>,
}

impl Default for Adopt {
    fn default() -> Self {
        Self {
            containers: false,
            internal: false,
            explicit: false,
            on_success: false,
            resync: RESYNC,
            tags: Vec::new(),
            ip: None,
            ip_from_label: None,
        }
    }
}

impl Adopt {
    /// Returns what the agent is told. `socket` is where the engine listens, `address` where others reach this machine, unless its own name says that.
    #[must_use]
    pub fn resolve(&self, socket: &Path, address: &str) -> registrator::Config {
        let hostname = host_name();
        let policy = Policy {
            address: address_of(&hostname).unwrap_or_else(|| address.to_owned()),
            hostname,
            ip: self.ip.clone(),
            ip_from_label: self.ip_from_label.clone(),
            internal: self.internal,
            explicit: self.explicit,
            tags: self.tags.clone(),
        };
        registrator::Config {
            socket: socket.to_owned(),
            policy,
            on_success: self.on_success,
            resync: self.resync,
        }
    }
}

/// Returns the address of this machine's own name, as Registrator finds it; none: the name means nothing to others.
fn address_of(hostname: &str) -> Option<String> {
    let all: Vec<_> = (hostname, 0).to_socket_addrs().ok()?.map(|at| at.ip()).collect();
    let all = all.iter().filter(|ip| !ip.is_loopback() && !ip.is_unspecified());
    all.min_by_key(|ip| ip.is_ipv6()).map(ToString::to_string)
}

/// Reads `{containers: true, internal: false, explicit: false, deregister: always, resync: 60s, tags: [], ip: 10.0.0.7, ip_from_label: ip}`.
pub(super) fn adopt(reader: &mut Reader<'_>, node: &Node) -> Option<Adopt> {
    const KEYS: &[Key] = &[
        acted("containers"),
        acted("ids"),
        acted("internal"),
        acted("explicit"),
        acted("deregister"),
        acted("resync"),
        acted("tags"),
        acted("ip"),
        acted("ip_from_label"),
    ];
    let table = Table::read(reader, "", Some(node), KEYS, "adopt");
    let mut is_on = |key: &str| table.node(key).and_then(|node| switch(reader, node, key)).unwrap_or(false);
    let (containers, internal, explicit) = (is_on("containers"), is_on("internal"), is_on("explicit"));
    let mut word = |key: &str, words: &[(&str, bool)]| {
        table.node(key).and_then(|node| reader.word(node, key, words)).unwrap_or(false)
    };
    // Others are not known yet.
    word("ids", &[("registrator", true)]);
    let on_success = word("deregister", &[("always", false), ("on_success", true), ("on-success", true)]);
    let resync = table.node("resync").and_then(|node| reader.duration(node, "resync", RESYNC_LEAST));
    let tags = table.node("tags").and_then(|node| {
        let tags = texts(reader, node, "tags")?.into_iter();
        tags.map(|node| parsed(reader, node, "tags", tag)).collect::<Option<Vec<_>>>()
    });
    let ip = table.node("ip").and_then(|node| {
        let valid = |text: &str| text.parse::<std::net::IpAddr>().map(|ip| ip.to_string());
        parsed(reader, node, "ip", |text| {
            valid(text).map_err(|_| format!("`{text}`: expected an address such as `10.0.0.7`"))
        })
    });
    let label = table.node("ip_from_label").and_then(|node| reader.text(node, "ip_from_label"));
    Some(Adopt {
        containers,
        internal,
        explicit,
        on_success,
        resync: resync.unwrap_or(RESYNC),
        tags: tags.unwrap_or_default(),
        ip,
        ip_from_label: label.map(str::to_owned).filter(|label| !label.is_empty()),
    })
}

/// Reads a tag, in which `${container.name}` and the like stand for what is true of each container.
fn tag(text: &str) -> Result<String, String> {
    match is_known_name(text) {
        Ok(()) => Ok(text.to_owned()),
        Err(name) => Err(format!(
            "`${{{name}}}` is not known of a container; there are container.name, container.id, container.image, env.NAME and label.NAME"
        )),
    }
}

/// Shows it as it would be written.
pub(super) fn show(adopt: &Adopt) -> Option<String> {
    let usual = Adopt::default();
    if *adopt == usual {
        return None;
    }
    let tags = entry::list(adopt.tags.iter().map(String::as_str));
    let text = |key: &'static str, text: &Option<String>| {
        text.as_deref().map(|text| (key, entry::text(text).into_owned()))
    };
    let all = [
        Some(("containers", adopt.containers.to_string())),
        adopt.internal.then(|| ("internal", "true".into())),
        adopt.explicit.then(|| ("explicit", "true".into())),
        adopt.on_success.then(|| ("deregister", "on_success".into())),
        (adopt.resync != usual.resync).then(|| ("resync", show_duration(adopt.resync))),
        (!adopt.tags.is_empty()).then_some(("tags", tags)),
        text("ip", &adopt.ip),
        text("ip_from_label", &adopt.ip_from_label),
    ];
    Some(entry::mapping(all.into_iter().flatten()))
}
