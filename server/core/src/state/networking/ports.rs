//! The host ports in use on a node.

use core::net::SocketAddr;
use std::fmt;

use imbl::OrdMap;
use proto::ids::{AllocId, JobKey, NodeId};
use proto::model::{Job, Port, Protocol};

use crate::state::{Alloc, Changes, State};

/// The static ports that allocations reserve, and the dynamic ports that the agent has reported.
///
/// Each number has a count of its holders. Containers may use one number with different protocols or addresses.
/// An agent may also choose a dynamic port before it receives an allocation with the same static port.
#[derive(Clone, Default)]
pub struct Ports(OrdMap<u16, u32>);

impl Ports {
    /// Adds a holder of a port.
    pub fn insert(&mut self, port: u16) {
        *self.0.entry(port).or_insert(0) += 1;
    }

    /// Removes one holder of a port. Does nothing if the port is free.
    pub fn remove(&mut self, port: u16) {
        if let Some(holders) = self.0.remove(&port).filter(|holders| *holders > 1) {
            self.0.insert(port, holders - 1);
        }
    }

    #[must_use]
    pub fn contains(&self, port: u16) -> bool {
        self.0.contains_key(&port)
    }

    /// Returns the used ports in ascending order, once for each holder.
    pub fn iter(&self) -> impl Iterator<Item = u16> {
        self.0.iter().flat_map(|(port, holders)| std::iter::repeat_n(*port, *holders as usize))
    }
}

impl State {
    /// Returns what an allocation's ports reserve. A dynamic port reserves its whole number.
    pub fn ports_of<'s>(&'s self, alloc: &'s Alloc) -> impl Iterator<Item = Port> {
        let reserved = move |name: &str| self.spec_of(alloc)?.reserved_port(name);
        alloc.ports.iter().map(move |(name, number)| reserved(name).unwrap_or(Port::exclusive(*number)))
    }

    /// Returns whether `old` reserves all of `port`, so that its replacement on hold need not reserve it.
    #[must_use]
    pub fn hands_over_port(&self, old: &Alloc, port: Port) -> bool {
        self.ports_of(old).any(|held| held == port || port.number.map(Port::exclusive) == Some(held))
    }

    /// Returns the allocations on a node whose ports conflict with a static port.
    pub fn port_holders(&self, node: NodeId, port: Port) -> impl Iterator<Item = &Alloc> {
        let number = port.number.unwrap_or_default();
        let node = self.nodes.get(&node).filter(|node| node.ports.contains(number));
        node.into_iter().flat_map(|node| self.allocs_on(node)).filter(move |alloc| {
            alloc.holds_resources
                && alloc.holds_port(number)
                && self.ports_of(alloc).any(|held| held.conflicts_with(&port))
        })
    }

    /// Returns whether the node's ingress needs a static port, even while it cannot start. A task that waited for such a
    /// port would take it at the next reboot, with the visitors of its routes.
    #[must_use]
    pub fn is_ingress_port(&self, node: NodeId, port: Port) -> bool {
        let addresses =
            self.nodes.get(&node).map(|node| node.identity.ingress_addresses()).unwrap_or_default();
        let Some(http) = addresses.first() else { return false };

        let jobs = self.job_indexes.routed.iter().filter_map(|key| self.jobs.get(key));
        let tcp_ports = jobs.flat_map(|record| record.current().job.routes()).filter_map(|route| route.tcp);
        let tcp_addresses = tcp_ports.map(|number| SocketAddr::new(http.ip(), number));
        addresses.iter().copied().chain(tcp_addresses).any(|address| port_at(address).conflicts_with(&port))
    }

    /// Wakes the jobs that wait for a port of an ingress node, because `job` may have given up its TCP routes.
    pub(in crate::state) fn free_ingress_ports(&self, job: &Job, changes: &mut Changes) {
        if job.routes().any(|route| route.tcp.is_some()) {
            changes.freed_nodes.extend(&self.ingress.settings.nodes);
        }
    }

    /// Returns why an ingress node cannot open a port for a new route of `job`.
    pub(super) fn obstacle_to_tcp_route(&self, job: &JobKey, number: u16) -> Option<String> {
        if self.claimed_routes().any(|(owner, route)| owner == job && route.tcp == Some(number)) {
            return None;
        }

        self.nodes.values().find_map(|node| {
            let addresses = node.identity.ingress_addresses();
            let port = port_at(SocketAddr::new(addresses.first()?.ip(), number));
            let name = &node.identity.name;
            if addresses.iter().any(|address| address.port() == number) {
                return Some(format!("the ingress on {name} serves HTTP on that port"));
            }

            // The job's own copies give the port up in this deployment.
            let mut holders = self.port_holders(node.identity.id, port);
            holders.any(|holder| *holder.job != *job).then(|| format!("another job has that port on {name}"))
        })
    }

    /// Returns whether the ingress or an allocation other than `except` prevents the use of a static port on a node.
    #[must_use]
    pub fn is_port_taken(&self, node: NodeId, port: Port, except: Option<AllocId>) -> bool {
        if self.is_ingress_port(node, port) {
            return true;
        }

        match port.number {
            // The common case needs no look at the node's allocations.
            Some(number) if port == Port::exclusive(number) && except.is_none() => {
                self.nodes.get(&node).is_some_and(|node| node.ports.contains(number))
            }
            _ => self.port_holders(node, port).any(|holder| Some(holder.id) != except),
        }
    }
}

fn port_at(socket: SocketAddr) -> Port {
    let address = Some(socket.ip()).filter(|address| !address.is_unspecified());
    Port { address, protocol: Protocol::Tcp, ..Port::exclusive(socket.port()) }
}

impl fmt::Debug for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_is_in_use_until_its_last_holder_is_removed() {
        let mut ports = Ports::default();
        [25_000, 80, 25_000].into_iter().for_each(|port| ports.insert(port));
        assert_eq!(ports.iter().collect::<Vec<_>>(), [80, 25_000, 25_000]);
        ports.remove(25_000);
        assert!(ports.contains(25_000));
        ports.remove(25_000);
        ports.remove(25_000);
        assert_eq!(ports.iter().collect::<Vec<_>>(), [80]);
    }
}
