//! The decisions of the network process: what a name refers to, which copy gets a connection, and who may connect.

pub mod access;
pub mod balance;
mod cluster_network;
pub mod interest;
pub mod local;
pub mod lookup;
pub mod probes;
pub mod resolve;

use core::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::collections::{BTreeMap, BTreeSet};

use proto::catalog::GroupKey;
use proto::ids::AllocId;
use proto::model::{Access, ReplicationRole};
use serde::{Deserialize, Serialize};

/// An allocation on this node, as a caller and as a destination.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalAlloc {
    pub group: GroupKey,
    pub slot: u32,
    /// Whether it may get new connections. See [`local::readiness`].
    pub is_ready: bool,
    /// Whether a failing check has timed out or is still recovering. A ready allocation then stays ready, but
    /// only for callers that have no better copy.
    #[serde(default)]
    pub is_slow: bool,
    /// `None` in a group without a `primary` check.
    #[serde(default)]
    pub role: Option<ReplicationRole>,
    pub access: Access,
    /// The declared TCP ports, by their number under the service's name.
    pub ports: BTreeMap<u16, LocalPort>,
    /// The keys of `ports`, by the name of the port.
    pub port_numbers: BTreeMap<String, u16>,
    /// The addresses of the containers that receive connections to any other port, in the order in which to try them.
    pub containers: Vec<IpAddr>,
    /// The origins of the allocation's own connections and queries.
    pub sources: BTreeSet<Source>,
    /// The name servers that its containers set. If empty, the host's name servers resolve all other names.
    pub name_servers: Vec<IpAddr>,
    /// The first `dns_search` of each container that sets one, in lowercase and without a final dot.
    pub search_domains: BTreeSet<String>,
}

impl LocalAlloc {
    #[must_use]
    pub const fn status(&self) -> CopyStatus {
        CopyStatus { is_ready: self.is_ready, role: self.role }
    }

    /// Returns the cgroups that may listen at one of the allocation's addresses. The result is empty for the address
    /// of a container, where no other program can listen.
    #[must_use]
    pub fn cgroups_at(&self, address: IpAddr) -> Vec<String> {
        if self.containers.contains(&address) {
            return Vec::new();
        }

        let cgroups = self.sources.iter().filter_map(|source| match source {
            // systemd in a container moves itself to this child, and its services to others.
            Source::Cgroup(path) => Some(path.trim_end_matches("/init.scope").to_owned()),
            Source::Address(_) => None,
        });
        cgroups.collect()
    }
}

/// The fields of a [`LocalAlloc`] that its node announces to the other nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyStatus {
    pub is_ready: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<ReplicationRole>,
}

impl CopyStatus {
    /// A ready copy of a group without a `primary` check.
    pub const READY: Self = Self { is_ready: true, role: None };

    #[must_use]
    pub fn claims_primary(self) -> bool {
        self.role.is_some_and(ReplicationRole::claims_primary)
    }
}

/// The allocations of one node, without those that have the default status.
pub type CopyStatuses = BTreeMap<AllocId, CopyStatus>;

/// Returns the allocations whose status differs, each with its status in `now`.
pub fn changed_statuses(
    before: &CopyStatuses,
    now: &CopyStatuses,
) -> impl Iterator<Item = (AllocId, CopyStatus)> {
    let removed = before.keys().filter(|id| !now.contains_key(id)).map(|id| (*id, CopyStatus::default()));
    let changed = now.iter().filter(|(id, status)| before.get(id) != Some(status));
    removed.chain(changed.map(|(id, status)| (*id, *status)))
}

/// A port in a group's `ports`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalPort {
    /// The addresses at which the task may listen, in the order in which to try them.
    pub addresses: Vec<SocketAddr>,
    /// Whether Docker publishes the port on an address other than loopback.
    pub is_published: bool,
}

/// A property of a socket that identifies its allocation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Source {
    /// An address of a container. It has one on each of its networks.
    Address(Ipv4Addr),
    /// The cgroup of a process, or of a container in the host's network, as a path below the root of the v2 hierarchy.
    Cgroup(String),
}
