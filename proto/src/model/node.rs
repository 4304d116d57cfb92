//! The identity and status of a node, which is a host that runs an agent.

use std::collections::BTreeMap;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Resources;
use crate::encoding::optional_millis;
use crate::ids::NodeId;

/// The information that an agent sends when it registers its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeIdentity {
    /// Generated randomly and stored in the agent's data directory.
    pub id: NodeId,
    /// Unique among live nodes. Defaults to the host name.
    pub name: String,
    /// The host's machine ID. The same node ID with a different machine ID indicates a cloned VM.
    pub machine_id: String,
    /// Changes with every boot.
    pub boot_id: String,
    /// The address at which the node's tasks are reachable.
    pub address: String,
    /// The agent's version.
    pub version: String,
    /// The total resources available to tasks.
    pub capacity: Resources,
    /// Attributes such as `os`, `kernel` and `arch`.
    pub attributes: BTreeMap<String, String>,
    /// The infrastructure whose failure also takes this node down, such as a hypervisor or a rack. If `None`,
    /// the node is its own failure domain.
    pub failure_domain: Option<String>,
    /// Set if the agent is shutting down and requests a drain with this deadline first.
    #[serde(with = "optional_millis")]
    pub leaving: Option<Duration>,
}

impl NodeIdentity {
    /// The attribute with the HTTP port and the HTTPS port on which the node's ingress listens, such as `80,443`.
    pub const INGRESS_PORTS: &str = "ingress.ports";
    /// The attribute with the addresses for HTTP and HTTPS that an enabled ingress needs, such as `[::]:80,[::]:443`.
    pub const INGRESS_ADDRESSES: &str = "ingress.addresses";
    /// The attribute with the reason why an enabled ingress does not listen.
    pub const INGRESS_ERROR: &str = "ingress.error";
    /// The attribute that lists the agent's service registries, separated by commas. Absent if it has none.
    pub const REGISTRIES: &'static str = "registries";
    /// The attribute that holds the name of the agent's executor, a space, and the path of its data directory.
    /// A copied or recreated data directory has another executor name.
    pub const EXECUTOR: &'static str = "executor";
    /// The attribute that an agent sets when its host begins to shut down or reboot.
    pub const SHUTTING_DOWN: &'static str = "shutting_down";
    /// The attribute that lists the IPv4 networks to which the host has a route, separated by commas.
    pub const ROUTES: &'static str = "routes";
    /// The attribute that holds the tunnel port if service names work on the node. It is 0 in a cluster without TLS.
    pub const NAMES_PORT: &'static str = "names.port";
    /// The attribute that says why service names do not work on the node.
    pub const NAMES_ERROR: &'static str = "names.error";
    /// The attribute that says why the node cannot run containers.
    pub const DOCKER_ERROR: &'static str = "docker.error";
    /// The attribute that says why the node cannot enforce the resource limits of processes.
    pub const CGROUPS_ERROR: &'static str = "cgroups.error";

    /// See [`Self::NAMES_PORT`].
    #[must_use]
    pub fn tunnel_port(&self) -> Option<u16> {
        self.attributes.get(Self::NAMES_PORT)?.parse().ok()
    }

    /// Returns the ports in [`Self::INGRESS_PORTS`].
    #[must_use]
    pub fn ingress_ports(&self) -> Vec<u16> {
        let ports = self.attributes.get(Self::INGRESS_PORTS).into_iter().flat_map(|ports| ports.split(','));
        ports.filter_map(|port| port.parse().ok()).collect()
    }

    /// Returns the addresses in [`Self::INGRESS_ADDRESSES`].
    #[must_use]
    pub fn ingress_addresses(&self) -> Vec<std::net::SocketAddr> {
        let addresses =
            self.attributes.get(Self::INGRESS_ADDRESSES).into_iter().flat_map(|list| list.split(','));
        addresses.filter_map(|address| address.parse().ok()).collect()
    }

    #[must_use]
    pub fn is_shutting_down(&self) -> bool {
        self.attributes.contains_key(Self::SHUTTING_DOWN)
    }

    /// Returns whether both identities have the same boot and the same executor name. Only then does the agent
    /// of one see the tasks that the agent of the other has started.
    #[must_use]
    pub fn has_executor_of(&self, other: &Self) -> bool {
        let names = [self, other].map(|it| it.attributes.get(Self::EXECUTOR)?.split(' ').next());
        self.boot_id == other.boot_id && names[0] == names[1]
    }
}

/// Whether a node is alive. Only the leader's lease tracking changes this.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Liveness {
    /// The node holds a valid lease.
    Up,
    /// The node's lease has expired, and its allocations are considered lost.
    Down,
}

/// Whether a node accepts new allocations. Only operators change this.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Eligibility {
    /// Accepts new allocations.
    Eligible,
    /// Keeps its existing allocations but accepts no new ones.
    Cordoned,
}
