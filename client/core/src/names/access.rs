//! Decides on the destination node whether a connection may reach an allocation, and at which addresses.

use core::net::SocketAddr;
use std::fmt;

use proto::catalog::{Catalog, GroupKey, Selector};
use proto::ids::{AllocId, JobKey, NodeId};
use proto::model::ReplicationRole;
use serde::{Deserialize, Serialize};

use super::LocalAlloc;

/// A request for a connection to one copy. It is part of the tunnel protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connect {
    pub caller: JobKey,
    pub alloc: AllocId,
    /// The kind of name that the caller used.
    pub selector: Selector,
    /// Whether the caller accepts a slow copy (see [`LocalAlloc::is_slow`]), usually because it has no better
    /// one.
    #[serde(default)]
    pub accepts_slow: bool,
    pub port: PortRef,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum PortRef {
    /// The port under the service's name.
    Number(u16),
    /// The first of these keys that the copy has in its `ports`. Names and numbers may differ between versions.
    Names(Vec<String>),
}

impl fmt::Display for PortRef {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => number.fmt(out),
            Self::Names(names) => names.join(" or ").escape_debug().fmt(out),
        }
    }
}

/// The reason why a node does not accept a connection. It is part of the tunnel protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    #[error("the copy is not ready")]
    NotReady,
    #[error("the group does not accept connections from this job to this port")]
    Denied,
    #[error("the copy does not listen on this port")]
    Closed,
    #[error("the node has reached a limit on connections")]
    Busy,
    #[error("the node does not know this node as a member of the cluster")]
    UnknownNode,
    #[error("the health checks of the copy time out")]
    Slow,
    #[error("the calling node does not run this job, or serves no such route")]
    NotPlaced,
}

/// Returns whether a node's network process may connect as the caller of a request.
#[must_use]
pub fn is_placed(catalog: &Catalog, node: NodeId, request: &Connect) -> bool {
    catalog.nodes().get(&node).is_some_and(|entry| entry.jobs.contains(&request.caller))
}

/// Returns whether a route of the caller needs a connection from a node's ingress process to a copy of `group`.
#[must_use]
pub fn is_routed(catalog: &Catalog, node: NodeId, group: &GroupKey, request: &Connect) -> bool {
    if !catalog.nodes().get(&node).is_some_and(|entry| entry.is_ingress) {
        return false;
    }

    match &request.port {
        PortRef::Names(names) => {
            let is_routed =
                |name| catalog.groups().get(group).is_some_and(|entry| entry.routed_ports.contains(name));
            group.job == request.caller && names.iter().all(is_routed)
        }
        PortRef::Number(number) => {
            let first = GroupKey { job: request.caller.clone(), group: String::new() };
            let mut own = catalog.groups().range(first..).take_while(|(key, _)| key.job == request.caller);
            own.any(|(_, entry)| entry.auth_ports.contains(number))
        }
    }
}

/// Returns the addresses to try, in order. `alloc` is `None` if the allocation is not on this node.
///
/// A job may always connect to itself. The other jobs of its namespace may connect unless the group is private, and then
/// only to its published ports. The namespaces in `allow_from` may connect to every port.
///
/// # Errors
/// [`Refusal::Denied`] comes before the other reasons, so that a denied caller does not learn which ports exist.
pub fn admit(alloc: Option<&LocalAlloc>, request: &Connect) -> Result<Vec<SocketAddr>, Refusal> {
    let alloc = alloc.ok_or(Refusal::NotReady)?;
    let number = match &request.port {
        PortRef::Number(number) => Some(*number),
        PortRef::Names(names) => names.iter().find_map(|name| alloc.port_numbers.get(name)).copied(),
    };
    let declared = number.and_then(|number| alloc.ports.get(&number));

    let caller = &request.caller;
    let job = &alloc.group.job;
    let is_open = !alloc.access.private || declared.is_some_and(|port| port.is_published);
    let is_allowed = caller == job
        || alloc.access.allow_from.contains(&caller.namespace)
        || (caller.namespace == job.namespace && is_open);
    if !is_allowed {
        return Err(Refusal::Denied);
    }

    check_readiness(alloc, request)?;

    if let Some(port) = declared {
        return Ok(port.addresses.clone());
    }
    // Only containers get undeclared ports, because such a port of the node may belong to any program.
    let Some(number) = number else { return Ok(Vec::new()) };
    Ok(alloc.containers.iter().map(|address| SocketAddr::new(*address, number)).collect())
}

/// Repeats the caller's choice, because the caller may not know of the latest change yet.
fn check_readiness(alloc: &LocalAlloc, request: &Connect) -> Result<(), Refusal> {
    let wanted_role = match request.selector {
        Selector::Slot(_) => return Ok(()),
        // No other copy could serve the clients of a primary that is unhealthy or stopping.
        Selector::Group if alloc.status().claims_primary() => return Ok(()),
        Selector::Group => None,
        Selector::Replicas => Some(ReplicationRole::Replica),
    };

    if !alloc.is_ready || alloc.role != wanted_role {
        return Err(Refusal::NotReady);
    }
    if alloc.is_slow && !request.accepts_slow {
        return Err(Refusal::Slow);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proto::model::Access;

    use super::*;
    use crate::names::LocalPort;

    /// Publishes port 80, and declares port 81 without publishing it.
    fn alloc(private: bool) -> LocalAlloc {
        let port = |number, is_published| LocalPort {
            addresses: vec![([127, 0, 0, 1], number).into()],
            is_published,
        };
        LocalAlloc {
            port_numbers: [].into(),
            group: GroupKey { job: JobKey::new("prod", "db"), group: "db".into() },
            slot: 0,
            is_ready: true,
            is_slow: false,
            role: None,
            access: Access { allow_from: ["ops".to_owned()].into(), private },
            ports: [(80, port(20_000, true)), (81, port(20_001, false))].into(),
            containers: vec![[172, 17, 0, 2].into()],
            sources: [].into(),
            search_domains: [].into(),
            name_servers: vec![],
        }
    }

    fn request(namespace: &str, job: &str, port: u16) -> Connect {
        Connect {
            caller: JobKey::new(namespace, job),
            alloc: AllocId(1),
            selector: Selector::Group,
            accepts_slow: false,
            port: PortRef::Number(port),
        }
    }

    #[test]
    fn access_depends_on_the_job_the_namespace_and_the_port() {
        let allowed = |private, namespace, job| {
            [80, 81, 82].map(|port| {
                admit(Some(&alloc(private)), &request(namespace, job, port)) != Err(Refusal::Denied)
            })
        };
        for private in [false, true] {
            assert_eq!(allowed(private, "prod", "db"), [true; 3]);
            assert_eq!(allowed(private, "ops", "backup"), [true; 3]);
            assert_eq!(allowed(private, "staging", "db"), [false; 3]);
            assert_eq!(allowed(private, "prod", "web"), [true, !private, !private]);
        }
    }

    #[test]
    fn undeclared_port_reaches_only_containers() {
        let mut alloc = alloc(false);
        let to = |alloc: &LocalAlloc, port| admit(Some(alloc), &request("prod", "web", port)).unwrap();
        assert_eq!(to(&alloc, 80), [([127, 0, 0, 1], 20_000).into()]);
        assert_eq!(to(&alloc, 22), [([172, 17, 0, 2], 22).into()]);
        alloc.containers.clear();
        assert_eq!(to(&alloc, 22), []);
    }

    #[test]
    fn each_name_reaches_only_its_role() {
        let admitted = |role, is_ready| {
            let alloc = LocalAlloc { role: Some(role), is_ready, ..alloc(false) };
            [Selector::Group, Selector::Replicas].map(|selector| {
                admit(Some(&alloc), &Connect { selector, ..request("prod", "web", 80) }).is_ok()
            })
        };
        assert_eq!(admitted(ReplicationRole::Primary, true), [true, false]);
        assert_eq!(admitted(ReplicationRole::Unconfirmed, false), [true, false]);
        assert_eq!(admitted(ReplicationRole::Replica, true), [false, true]);
        assert_eq!(admitted(ReplicationRole::Replica, false), [false, false]);
        assert_eq!(admitted(ReplicationRole::Unknown, true), [false, false]);
    }

    #[test]
    fn slot_ignores_health_but_not_access() {
        let alloc = LocalAlloc { is_ready: false, ..alloc(false) };
        let by_slot = |namespace| Connect { selector: Selector::Slot(0), ..request(namespace, "web", 80) };
        assert_eq!(admit(Some(&alloc), &request("prod", "web", 80)), Err(Refusal::NotReady));
        assert!(admit(Some(&alloc), &by_slot("prod")).is_ok());
        assert_eq!(admit(Some(&alloc), &by_slot("staging")), Err(Refusal::Denied));
        assert_eq!(admit(None, &by_slot("prod")), Err(Refusal::NotReady));
    }
}
