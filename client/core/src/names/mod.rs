//! The decisions of the network process: what a name refers to, which copy gets a connection, and who may connect.

pub mod access;
pub mod balance;
mod cluster_network;
pub mod local;
pub mod lookup;
pub mod resolve;

use core::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::collections::{BTreeMap, BTreeSet};

use proto::catalog::GroupKey;
use proto::model::Access;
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
