//! Derives services from an unmanaged container, with the same names and ids as Registrator.
//!
//! The rules follow Registrator's code (`bridge/bridge.go` and `bridge/util.go`, version 7.4 and later), even
//! where its documentation differs: labels override environment variables, port-specific settings override
//! general ones, and the order of tags is reversed.

mod check;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use check::{Check, Probe};
use jobspec::interpolate::render;
use jobspec::registrator::{ServiceLabels, name_of, tags};
use proto::model::{Neighbour, NeighbourKind, NeighbourState};
use proto::time::Timestamp;

use super::{Asks, Entry, Facts};

/// A container that runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Container {
    /// The engine's id of it.
    pub id: String,
    /// Its name, without the slash that the engine puts before it.
    pub name: String,
    /// The image as it was asked for.
    pub image: String,
    /// `NAME=text`, those of its image first.
    pub env: Vec<String>,
    /// Its labels, those of its image included.
    pub labels: BTreeMap<String, String>,
    /// What it offers: published, or exposed alone.
    pub ports: BTreeMap<Port, Option<Published>>,
    /// Its own address; empty: it has none.
    pub address: String,
    /// The address of the container whose network it shares.
    pub shares_address: Option<String>,
    /// Its address in a network of its own choice, which counts as the one at which it is published.
    pub own_network_address: Option<String>,
    /// Since when it is as it is.
    pub since: Timestamp,
    /// What its health check says where that fails; empty: nothing.
    pub unwell: String,
    /// The code with which it has ended; none: it runs.
    pub ended: Option<i64>,
}

impl Container {
    /// Shows it as what it is to servers.
    #[must_use]
    pub fn neighbour(&self) -> Neighbour {
        let why = match self.ended {
            Some(code) => format!("exited with {code}"),
            None => self.unwell.clone(),
        };
        let state = if why.is_empty() { NeighbourState::Running } else { NeighbourState::Down };
        Neighbour { kind: NeighbourKind::Container, name: self.name.clone(), state, why, since: self.since }
    }
}

/// A port as the container has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    /// Its number.
    pub number: u16,
    /// Whether it takes datagrams.
    pub udp: bool,
}

/// Where a port is reached from outside.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Published {
    /// An address of the machine; `0.0.0.0`: all of them.
    pub address: String,
    /// The port there.
    pub port: u16,
}

/// How containers are adopted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// The name of this machine, part of every id.
    pub hostname: String,
    /// The address of this machine, for ports that are published at all of them.
    pub address: String,
    /// Announces this address whatever else is known.
    pub ip: Option<String>,
    /// The label of a container that says its address.
    pub ip_from_label: Option<String>,
    /// Announces containers at their own addresses and ports.
    pub internal: bool,
    /// Leaves out whose `SERVICE_NAME` is not set.
    pub explicit: bool,
    /// Tags that all services get; `${container.name}` and the like stand for what is true of each.
    pub tags: Vec<String>,
}

/// What registries should show of containers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Adopted {
    /// Their services.
    pub entries: Vec<Arc<Entry>>,
    /// What is left out because another container has the same id: the id, and the container that does without.
    pub twice: Vec<(String, String)>,
}

/// Returns what registries should show of containers. Of two services with one id the first container's is shown.
#[must_use]
pub fn adopted<'a>(containers: impl IntoIterator<Item = &'a Container>, policy: &Policy) -> Adopted {
    let (mut ids, mut adopted) = (BTreeSet::new(), Adopted::default());
    for container in containers {
        for entry in services(container, policy) {
            match ids.insert(entry.id.clone()) {
                true => adopted.entries.push(Arc::new(entry)),
                false => adopted.twice.push((entry.id, container.name.clone())),
            }
        }
    }
    adopted
}

/// Returns whether an id is one that Registrator gives on a machine: `HOST:CONTAINER:PORT`, with `:udp` for datagrams.
#[must_use]
pub fn is_of(host: &str, id: &str) -> bool {
    let rest = id.strip_prefix(host).and_then(|rest| rest.strip_prefix(':'));
    let rest = rest.map(|rest| rest.strip_suffix(":udp").unwrap_or(rest));
    let Some((container, port)) = rest.and_then(|rest| rest.rsplit_once(':')) else { return false };
    let is_name = |text: &str| {
        let mut letters = text.chars();
        letters.next().is_some_and(|first| first.is_ascii_alphanumeric())
            && text.len() > 1
            && letters.all(|letter| letter.is_ascii_alphanumeric() || "_.-".contains(letter))
    };
    is_name(container) && !port.is_empty() && port.bytes().all(|digit| digit.is_ascii_digit())
}

/// Returns whether a container that has ended with a code is announced until it is removed. `on_success`: those that failed are, as long as they were
/// not ended by a signal.
#[must_use]
pub const fn stays(on_success: bool, code: i64) -> bool {
    on_success && code != 0 && code & 128 == 0
}

/// Returns the services of a container.
fn services(container: &Container, policy: &Policy) -> Vec<Entry> {
    let offered = container.ports.iter().filter(|(_, published)| policy.internal || published.is_some());
    let is_group = offered.clone().count() > 1;
    offered.filter_map(|(port, at)| service(container, policy, *port, at.as_ref(), is_group)).collect()
}

fn service(
    container: &Container,
    policy: &Policy,
    port: Port,
    published: Option<&Published>,
    is_group: bool,
) -> Option<Entry> {
    let mut said = said(container, port);
    if said.take("ignore").is_some() {
        return None;
    }
    let name = match said.take("name") {
        Some(name) => name,
        None if policy.explicit => return None,
        None => name_of(&container.image).to_owned(),
    };
    let name =
        if is_group && !said.of_port.contains("name") { format!("{name}-{}", port.number) } else { name };
    let udp = if port.udp { ":udp" } else { "" };
    let id = format!("{}:{}:{}{udp}", policy.hostname, container.name, port.number);
    let mut tags = said.take("tags").map(|text| tags(&text)).unwrap_or_default();
    tags.extend(policy.tags.iter().map(|tag| filled(tag, container)));
    tags.extend(port.udp.then(|| "udp".to_owned()));
    let (id, address) = (said.take("id").unwrap_or(id), address(container, policy, published));
    let inside = port.number;
    let port = if policy.internal { inside } else { published.map_or(0, |at| at.port) };
    let of = check::Subject { address: &address, port, container: &container.id, inside };
    let asks = Asks::Registry(check::check(&said.texts, of).map(Box::new));
    let facts = Facts { name, tags, meta: said.texts, address, port, checks: Vec::new() };
    Some(Entry { id, facts, says: Vec::new(), asks, only_in: Vec::new() })
}

/// What is said of a port: variables first, labels after them.
fn said(container: &Container, port: Port) -> ServiceLabels {
    let env = container.env.iter().filter_map(|line| line.split_once('='));
    let labels = container.labels.iter().map(|(key, text)| (key.as_str(), text.as_str()));
    ServiceLabels::of(env.chain(labels), port.number)
}

/// Returns whether a tag names only what is known of containers.
///
/// # Errors
/// The first name that is not.
pub fn is_known_name(tag: &str) -> Result<(), String> {
    let known = |name: &str| fact(name, &Container::default());
    render(tag, &known).map(drop).map_err(|unknown| unknown.name)
}

fn filled(tag: &str, container: &Container) -> String {
    render(tag, &|name| fact(name, container)).unwrap_or_else(|_| tag.to_owned())
}

/// Returns what a name stands for. What a container does not say is empty.
fn fact(name: &str, of: &Container) -> Option<String> {
    match name.split_once('.')? {
        ("container", "name") => Some(of.name.clone()),
        ("container", "id") => Some(of.id.clone()),
        ("container", "image") => Some(of.image.clone()),
        ("label", label) => Some(of.labels.get(label).cloned().unwrap_or_default()),
        ("env", variable) => {
            let all = of.env.iter().filter_map(|line| line.split_once('='));
            let mut said = all.filter(|(name, _)| *name == variable).map(|(_, text)| text.to_owned());
            Some(said.next_back().unwrap_or_default())
        }
        _ => None,
    }
}

/// Returns where a service is found.
fn address(container: &Container, policy: &Policy, published: Option<&Published>) -> String {
    if let Some(shared) = &container.shares_address {
        return shared.clone();
    }
    let label = policy.ip_from_label.as_ref().and_then(|label| container.labels.get(label));
    if let Some(told) = label.filter(|told| !told.is_empty()) {
        // With the length of its network, as some write it.
        return told.rsplit_once('/').map_or(told.as_str(), |(address, _)| address).to_owned();
    }
    if policy.internal {
        return container.address.clone();
    }
    let own = container.own_network_address.as_ref().or(published.map(|at| &at.address));
    let own = own.filter(|address| !address.is_empty() && *address != "0.0.0.0");
    policy.ip.as_ref().or(own).unwrap_or(&policy.address).clone()
}

#[cfg(test)]
mod tests;
