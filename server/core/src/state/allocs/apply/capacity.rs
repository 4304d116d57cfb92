//! Accounts for node capacity: taken at placement, and released when the allocation ends or its node is lost.

use std::collections::BTreeMap;
use std::sync::Arc;

use proto::ids::{AllocId, NodeId};
use proto::model::{Group, Port, Resources};

use crate::state::{ALLOCS_PER_NODE, Alloc, Changes, State};

/// The resources and static ports that one allocation reserves.
pub(in crate::state) struct Footprint {
    pub(in crate::state) resources: Resources,
    pub(in crate::state) ports: Arc<[(String, u16)]>,
    /// The same ports with their protocols and addresses.
    reserved: Vec<Port>,
    /// The allocation that stops before the ports are used.
    replaces: Option<AllocId>,
}

impl Footprint {
    /// `shared` is the allocation on the same node whose resources and ports are taken over later.
    pub(in crate::state) fn new(state: &State, group: &Group, shared: Option<&Alloc>) -> Self {
        let fixed = group.ports.keys().filter_map(|name| {
            let port = group.reserved_port(name)?;
            let is_handed_over = shared.is_some_and(|old| state.hands_over_port(old, port));
            (!is_handed_over).then_some(((name.clone(), port.number?), port))
        });
        let (ports, reserved): (Vec<_>, Vec<_>) = fixed.unzip();
        Self {
            reserved,
            replaces: shared.map(|old| old.id),
            resources: shared.map_or_else(|| group.resources(), |old| old.additional(group.resources())),
            // The default `Arc` is shared, which avoids a heap allocation when there are no ports.
            ports: if ports.is_empty() { Arc::default() } else { ports.into() },
        }
    }
}

impl State {
    /// Adds an allocation's resources to its node's usage. Does nothing if they are already counted.
    pub(in crate::state) fn acquire_resources(&mut self, id: AllocId) {
        let Some(alloc) = self.allocs.get_mut(id).filter(|it| !it.holds_resources) else { return };
        alloc.holds_resources = true;
        if let Some(mut node) = self.nodes.get_mut(&alloc.node) {
            node.add_usage(alloc.resources, &alloc.ports);
        }
    }

    /// Subtracts an allocation's resources from its node's usage. Does nothing if they are not counted.
    pub(in crate::state) fn release_resources(&mut self, id: AllocId, changes: &mut Changes) {
        let Some(alloc) = self.allocs.get_mut(id).filter(|it| it.holds_resources) else { return };
        alloc.holds_resources = false;
        if let Some(mut node) = self.nodes.get_mut(&alloc.node) {
            node.alloc_count = node.alloc_count.saturating_sub(1);
            node.used = node.used.minus(alloc.resources).unwrap_or_default();
            alloc.ports.iter().for_each(|(_, port)| node.ports.remove(*port));
            changes.freed_nodes.insert(alloc.node);
        }
    }

    /// Records the dynamic ports that an agent has reported for an allocation. Other names are ignored.
    pub(super) fn observe_ports(
        &mut self,
        alloc: &Alloc,
        mut reported: BTreeMap<String, u16>,
        changes: &mut Changes,
    ) {
        if reported.is_empty() {
            return;
        }
        let Some(spec) = self.spec_of(alloc) else { return };
        reported.retain(|name, _| spec.ports.get(name).is_some_and(|port| port.number.is_none()));
        for (name, port) in alloc.ports.iter() {
            reported.entry(name.clone()).or_insert(*port);
        }
        let ports: Arc<[(String, u16)]> = reported.into_iter().collect();
        if ports == alloc.ports {
            return;
        }
        if alloc.holds_resources
            && let Some(mut node) = self.nodes.get_mut(&alloc.node)
        {
            ports.iter().for_each(|(_, port)| node.ports.insert(*port));
            alloc.ports.iter().for_each(|(_, port)| node.ports.remove(*port));
            if alloc.ports.iter().any(|(_, port)| !node.ports.contains(*port)) {
                changes.freed_nodes.insert(alloc.node);
            }
        }
        if let Some(alloc) = self.allocs.get_mut(alloc.id) {
            alloc.ports = ports;
        }
    }

    /// Returns the resource that the node lacks for `count` more allocations, or `None` if they fit.
    pub(super) fn exhausted_resource(
        &self,
        node: NodeId,
        footprint: &Footprint,
        count: u32,
    ) -> Option<&'static str> {
        let record = self.nodes.get(&node)?;
        if record.alloc_count + count as usize > ALLOCS_PER_NODE {
            return Some("allocations");
        }
        let (requested, free) = (footprint.resources, record.free());
        let count = u64::from(count);
        if requested.cpu_millis.saturating_mul(count) > free.cpu_millis {
            return Some("cpu");
        }
        if requested.memory_bytes.saturating_mul(count) > free.memory_bytes {
            return Some("memory");
        }
        let is_taken = |port: &Port| count > 1 || self.is_port_taken(node, *port, footprint.replaces);
        footprint.reserved.iter().any(is_taken).then_some("ports")
    }
}
