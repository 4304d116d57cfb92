//! The service catalog: the names, virtual addresses and copies of all groups.
//!
//! The leader derives the catalog from its state and sends it to every agent as a series of [`Update`]s. The agent
//! passes them on as [`Change`]s.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::ids::{AllocId, JobKey, NodeId};
use crate::ingress;

/// The top-level domain of all service names.
pub const DOMAIN: &str = "internal";

/// Follows the first label of a group's name in the name of its replicas.
pub const REPLICAS_SUFFIX: &str = "-replicas";

/// The default range of virtual addresses. RFC 2544 reserves it for benchmarks, so neither clouds nor Docker assign it.
pub const DEFAULT_RANGE: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(198, 18, 0, 0), 16);

/// The default TCP port on which a node accepts connections from other nodes.
pub const DEFAULT_TUNNEL_PORT: u16 = 4652;

/// A node's reason for providing no service names if its operator has turned them off.
pub const TURNED_OFF: &str = "turned off with `names: false` in agent.yml";

/// Starts the name of the node condition about another node that cannot be reached. That node's name follows.
pub const UNREACHABLE_PREFIX: &str = "names.unreachable.";

/// The number of nodes that keep a link to a node even if no task uses it. They precede it in the order of the IDs.
pub const NEIGHBORS: usize = 3;

/// The cause in the message of such a condition if the link has failed twice within a minute, or is lossy.
pub const FLAPPING_LINK: &str = "the link fails repeatedly";

/// The full name of a group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct GroupKey {
    pub job: JobKey,
    pub group: String,
}

impl GroupKey {
    /// Returns the shortest fully qualified name: `JOB.NAMESPACE.internal` for a group that is named after its job,
    /// and otherwise `GROUP.JOB.NAMESPACE.internal`. `-N` or `-replicas` may follow the first label.
    #[must_use]
    pub fn host_name(&self, selector: Selector) -> String {
        let Self { job: JobKey { namespace, name }, group } = self;
        let suffix = match selector {
            Selector::Group => String::new(),
            Selector::Replicas => REPLICAS_SUFFIX.to_owned(),
            Selector::Slot(index) => format!("-{index}"),
        };
        let job = if group == name { String::new() } else { format!(".{name}") };
        format!("{group}{suffix}{job}.{namespace}.{DOMAIN}")
    }
}

/// The addresses and copies of a group. The entry exists until its job is purged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupEntry {
    /// The virtual address. A batch group has none.
    pub address: Option<Ipv4Addr>,
    /// The virtual address of each slot, by index, including the slots that a scale-down has removed. A system group has
    /// them only on a cluster network.
    pub slots: Vec<Ipv4Addr>,
    /// The virtual address of the replicas, if the group has ever had a `primary` check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<Ipv4Addr>,
    /// The names under which Docker resolves the group's containers. For the other groups of the job, they are aliases
    /// of this group, and never refer to another job.
    pub container_names: BTreeSet<String>,
    /// The named Docker networks of a private group. See [`Catalog::separates`].
    pub networks: BTreeSet<String>,
    /// The group's cluster networks, each with the group's names on that network in lowercase.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub cluster_networks: BTreeMap<String, BTreeSet<String>>,
    /// The registered names of the group's `services`. Only templates read them.
    pub service_names: BTreeSet<String>,
    /// The group's `allow_from`, for templates. For a connection, the destination node decides.
    pub allow_from: BTreeSet<String>,
    /// The names of the ports to which the group's routes lead.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub routed_ports: BTreeSet<String>,
    /// The ports in the `forward_auth` of the group's routes.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub auth_ports: BTreeSet<u16>,
    /// The allocations that have neither ended nor been lost and replaced. Empty for a batch group.
    pub copies: BTreeMap<AllocId, CopyEntry>,
}

/// An allocation of a service or system group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyEntry {
    pub node: NodeId,
    pub slot: u32,
    /// Whether the servers allow connections to the group's address to reach this copy. False once they have decided
    /// to stop it, and for a canary that must wait for its promotion. The copy's node decides its health.
    pub is_eligible: bool,
    /// A copy with a fault is tried last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<CopyFault>,
    /// The copy's services that passed their checks in the last report. Only templates read them.
    pub services: Vec<ServiceEntry>,
}

/// The part of a copy that fails, as far as the servers know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyFault {
    Checks,
    Requests,
}

/// An entry of a group's `services`, as one copy provides it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceEntry {
    pub name: String,
    /// `None` means the address of the copy's node.
    pub address: Option<IpAddr>,
    /// The port on the copy's node, or 0 if the service has none.
    pub port: u16,
    pub tags: Vec<String>,
    pub meta: BTreeMap<String, String>,
}

/// A registered node that has not been revoked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEntry {
    pub name: String,
    /// A host name or an IP address.
    pub address: String,
    /// `None` if service names are turned off or unavailable on the node.
    pub tunnel_port: Option<u16>,
    /// Whether the servers consider the node alive.
    pub is_up: bool,
    /// The hash of the public key in the node's newest certificate. `None` if the servers have no record of it.
    #[serde(default)]
    pub key: Option<[u8; 32]>,
    /// The jobs that are placed on the node, or have a one-off task on it. The node may connect only as one of them.
    #[serde(default)]
    pub jobs: BTreeSet<JobKey>,
    #[serde(default)]
    pub is_ingress: bool,
    /// The value of `${attr.hostname}` on the node.
    #[serde(default)]
    pub hostname: String,
}

/// A change of the catalog. Its size does not depend on the number of groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Empties the catalog and sets its range. A receiver applies it together with the entries that follow it.
    Reset(Ipv4Net),
    /// Replaces or removes a group.
    Group(GroupKey, Option<GroupEntry>),
    /// Replaces or removes a node.
    Node(NodeId, Option<NodeEntry>),
    /// Replaces the configuration of the ingress, or disables it on this node.
    Ingress(Option<Arc<ingress::Config>>),
}

/// A change as the leader sends it. Its size does not depend on the number of copies either.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Update {
    /// Starts a complete catalog.
    Reset(Ipv4Net),
    Node(NodeId, Option<NodeEntry>),
    /// Replaces everything but the copies of a group, or removes the group.
    Group(GroupKey, Option<GroupEntry>),
    Copy(GroupKey, AllocId, Option<CopyEntry>),
    /// Replaces the configuration of the ingress. Its routes and values follow in the same batch.
    Ingress(Option<ingress::Config>),
    Route(ingress::RouteEntry),
    RouteValue(String, ingress::Value),
}

/// The owner of a virtual address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub group: GroupKey,
    pub selector: Selector,
}

/// The copies of a group to which a name leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Selector {
    /// The ready copies or, with a `primary` check, the primary.
    Group,
    /// The ready copies that fail the `primary` check.
    Replicas,
    /// The copies in one slot, whatever their health and role.
    Slot(u32),
}

/// An agent's copy of the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    range: Option<Ipv4Net>,
    groups: BTreeMap<GroupKey, GroupEntry>,
    nodes: BTreeMap<NodeId, NodeEntry>,
    targets: BTreeMap<Ipv4Addr, Target>,
    ingress: Option<Arc<ingress::Config>>,
}

impl GroupEntry {
    /// Returns the addresses of the group, of its replicas and of its slots.
    pub fn addresses(&self) -> impl Iterator<Item = (Ipv4Addr, Selector)> {
        let group = self.address.map(|address| (address, Selector::Group));
        let replicas = self.replicas.map(|address| (address, Selector::Replicas));
        let slots = self.slots.iter().copied().zip((0..).map(Selector::Slot));
        group.into_iter().chain(replicas).chain(slots)
    }
}

impl Catalog {
    /// Returns the range of all virtual addresses, or `None` if no server has sent a catalog yet.
    #[must_use]
    pub const fn range(&self) -> Option<Ipv4Net> {
        self.range
    }

    #[must_use]
    pub const fn groups(&self) -> &BTreeMap<GroupKey, GroupEntry> {
        &self.groups
    }

    #[must_use]
    pub const fn nodes(&self) -> &BTreeMap<NodeId, NodeEntry> {
        &self.nodes
    }

    /// Returns `None` unless this node is an ingress node.
    #[must_use]
    pub const fn ingress(&self) -> Option<&Arc<ingress::Config>> {
        self.ingress.as_ref()
    }

    #[must_use]
    pub fn target(&self, address: Ipv4Addr) -> Option<&Target> {
        self.targets.get(&address)
    }

    /// Returns whether two private groups of one job have named networks, but none in common. As under Compose, they can
    /// neither resolve nor reach each other. The same applies to any two groups of a namespace on cluster networks.
    #[must_use]
    pub fn separates(&self, caller: &GroupKey, address: Ipv4Addr) -> bool {
        let Some(Target { group: target, .. }) = self.target(address) else { return false };
        let Some((one, other)) = self.groups.get(caller).zip(self.groups.get(target)) else { return false };
        if !one.cluster_networks.is_empty() && !other.cluster_networks.is_empty() {
            let is_common = |network| other.cluster_networks.contains_key(network);
            return target.job.namespace == caller.job.namespace
                && !one.cluster_networks.keys().any(is_common);
        }
        let have_networks = !one.networks.is_empty() && !other.networks.is_empty();
        target.job == caller.job && have_networks && one.networks.is_disjoint(&other.networks)
    }

    pub fn apply(&mut self, change: Change) {
        match change {
            Change::Reset(range) => *self = Self { range: Some(range), ..Self::default() },
            Change::Node(id, Some(entry)) => drop(self.nodes.insert(id, entry)),
            Change::Node(id, None) => drop(self.nodes.remove(&id)),
            Change::Ingress(config) => self.ingress = config,
            Change::Group(key, entry) => {
                for (address, _) in self.groups.remove(&key).iter().flat_map(GroupEntry::addresses) {
                    // An earlier change of the same batch may have given the address to another group.
                    if self.targets.get(&address).is_some_and(|target| target.group == key) {
                        self.targets.remove(&address);
                    }
                }
                let Some(entry) = entry else { return };
                let target = |(address, selector)| (address, Target { group: key.clone(), selector });
                self.targets.extend(entry.addresses().map(target));
                self.groups.insert(key, entry);
            }
        }
    }

    /// Returns the changes that turn any catalog into this one.
    pub fn changes(&self) -> impl Iterator<Item = Change> {
        let nodes = self.nodes.iter().map(|(id, entry)| Change::Node(*id, Some(entry.clone())));
        let groups = self.groups.iter().map(|(key, entry)| Change::Group(key.clone(), Some(entry.clone())));
        let ingress = self.ingress.clone().map(|config| Change::Ingress(Some(config)));
        self.range.map(Change::Reset).into_iter().chain(nodes).chain(groups).chain(ingress)
    }
}
