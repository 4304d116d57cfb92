//! The names and virtual addresses of groups.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::List;
use crate::model::ReplicationRole;

/// The most ports that [`ServiceName::show_ports`] lists.
const PORTS_SHOWN: usize = 5;

/// The names of groups, sorted by namespace, job and group. The warnings list the nodes on which names do not work.
pub type ServiceNameList = List<ServiceName>;

/// The name of a service or system group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceName {
    pub namespace: String,
    pub job: String,
    pub group: String,
    /// The fully qualified name, such as `db.shop.default.internal`.
    pub name: String,
    /// The virtual address.
    pub address: Ipv4Addr,
    /// The declared TCP ports that have a fixed number under the name.
    pub ports: BTreeSet<u16>,
    /// Whether the group has a container, whose undeclared TCP ports are reachable too.
    pub any_port: bool,
    /// Number of copies that get new connections, as far as the servers know.
    pub healthy: u32,
    /// Number of desired copies, or of existing ones if there are more.
    pub copies: u32,
    /// Whether the other jobs of the namespace may connect only to published ports.
    pub private: bool,
    /// The ports that the other jobs of the namespace may connect to although the group is private.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub published: BTreeSet<u16>,
    /// The other namespaces whose jobs may connect.
    pub allow_from: BTreeSet<String>,
    /// Present if the name leads only to the group's primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub roles: Option<RoleNames>,
    /// Present only in the list for one job. A system group has no slot names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub slots: Vec<SlotName>,
}

/// The destinations of the two names of a group with a `primary` check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RoleNames {
    /// The name of the primary allocation. Null if no copy or several copies claim that role.
    pub primary: Option<String>,
    /// The fully qualified name that leads to the healthy replicas.
    pub replicas_name: String,
    pub replicas_address: Ipv4Addr,
    pub healthy_replicas: u32,
}

/// The name of one slot. It leads to the slot's allocation even if that is not healthy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SlotName {
    pub index: u32,
    /// Null if the name is too long for DNS, or belongs to a group or a job.
    pub name: Option<String>,
    /// The virtual address.
    pub address: Ipv4Addr,
    /// Null if the slot has no allocation.
    pub node_name: Option<String>,
    pub healthy: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication_role: Option<ReplicationRole>,
}

impl ServiceName {
    /// Returns whether a client can know a port of the group in advance.
    #[must_use]
    pub fn has_ports(&self) -> bool {
        self.any_port || !self.ports.is_empty()
    }

    /// Returns the name, with the port if exactly one is declared.
    #[must_use]
    pub fn endpoint(&self) -> String {
        match self.ports.first().filter(|_| self.ports.len() == 1) {
            Some(port) => format!("{}:{port}", self.name),
            None => self.name.clone(),
        }
    }

    /// Describes the ports, such as `80, 443`, `5432, any` or `none`.
    #[must_use]
    pub fn show_ports(&self) -> String {
        match (self.ports.is_empty(), self.any_port) {
            (true, false) => "none".to_owned(),
            (true, true) => "any".to_owned(),
            (false, false) => show_numbers(&self.ports),
            (false, true) => format!("{}, any", show_numbers(&self.ports)),
        }
    }

    /// Describes who may connect, such as `job shop; namespace default on 80; namespace staging`.
    #[must_use]
    pub fn show_callers(&self) -> String {
        let Self { namespace, job, .. } = self;
        let mut callers = Vec::new();
        if self.private && !self.allow_from.contains(namespace) {
            callers.push(format!("job {job}"));
            if !self.published.is_empty() {
                callers.push(format!("namespace {namespace} on {}", show_numbers(&self.published)));
            }
        } else {
            callers.push(format!("namespace {namespace}"));
        }
        let others = self.allow_from.iter().filter(|other| *other != namespace);
        callers.extend(others.map(|other| format!("namespace {other}")));
        callers.join("; ")
    }
}

fn show_numbers(ports: &BTreeSet<u16>) -> String {
    let mut shown: Vec<String> = ports.iter().take(PORTS_SHOWN).map(u16::to_string).collect();
    shown.extend((ports.len() > PORTS_SHOWN).then(|| format!("{} more", ports.len() - PORTS_SHOWN)));
    shown.join(", ")
}
