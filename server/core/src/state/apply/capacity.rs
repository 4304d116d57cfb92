//! Accounts for node capacity: taken at placement, and released when the allocation ends or its node is lost.

use std::borrow::Cow;
use std::collections::BTreeMap;

use proto::ids::{AllocId, NodeId};
use proto::model::{Group, Port, Resources};

use crate::state::records::static_ports;
use crate::state::{
    ALLOCS_PER_NODE, Alloc, Changes, DYNAMIC_PORT_FIRST, DYNAMIC_PORT_LAST, NodeRecord, State,
};

/// The resources and ports that one allocation reserves.
pub(super) struct Footprint<'g> {
    pub(super) resources: Resources,
    pub(super) ports: Cow<'g, BTreeMap<String, Port>>,
}

impl<'g> Footprint<'g> {
    /// `shared` is the allocation on the same node whose resources and ports are taken over later.
    pub(super) fn new(group: &'g Group, shared: Option<&Alloc>) -> Self {
        let mut footprint = Self { resources: group.resources(), ports: Cow::Borrowed(&group.ports) };
        if let Some(old) = shared {
            footprint.resources = old.additional(footprint.resources);
            footprint.ports.to_mut().retain(|_, port| !port.number.is_some_and(|it| old.holds_port(it)));
        }
        footprint
    }
}

impl State {
    /// Adds an allocation's resources to its node's usage. Does nothing if they are already counted.
    pub(super) fn acquire_resources(&mut self, id: AllocId) {
        let Some(alloc) = self.allocs.get_mut(id) else { return };
        if alloc.holds_resources {
            return;
        }
        alloc.holds_resources = true;
        let (node, resources, ports) = (alloc.node, alloc.resources, alloc.ports.clone());
        if let Some(mut node) = self.nodes.get_mut(&node) {
            add_usage(&mut node, resources, &ports);
        }
    }

    /// Subtracts an allocation's resources from its node's usage. Does nothing if they are not counted.
    pub(super) fn release_resources(&mut self, id: AllocId, changes: &mut Changes) {
        let Some(alloc) = self.allocs.get_mut(id) else { return };
        if !alloc.holds_resources {
            return;
        }
        alloc.holds_resources = false;
        let (node, resources, ports) = (alloc.node, alloc.resources, alloc.ports.clone());
        if let Some(mut record) = self.nodes.get_mut(&node) {
            record.alloc_count = record.alloc_count.saturating_sub(1);
            record.used = record.used.minus(resources).unwrap_or_default();
            ports.iter().for_each(|(_, port)| record.ports.remove(*port));
            changes.freed_nodes.insert(node);
        }
    }

    /// Returns the resource that the node lacks for `count` more allocations, or `None` if they
    /// fit.
    pub(super) fn exhausted_resource(
        &self,
        node: NodeId,
        footprint: &Footprint<'_>,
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
        let mut fixed = static_ports(&footprint.ports).peekable();
        if fixed.peek().is_some() && (count > 1 || fixed.any(|port| record.ports.contains(port))) {
            return Some("ports");
        }
        let dynamic = footprint.ports.values().filter(|port| port.number.is_none()).count() as u64;
        (dynamic.saturating_mul(count) > u64::from(record.ports.free_dynamic())).then_some("ports")
    }
}

/// Adds one allocation's resources and ports to a node's usage.
pub(super) fn add_usage(node: &mut NodeRecord, resources: Resources, ports: &[(String, u16)]) {
    node.alloc_count += 1;
    node.used = node.used.plus(resources);
    ports.iter().for_each(|(_, port)| node.ports.insert(*port));
}

/// Picks the host ports for one allocation. Dynamic ports are the next free ones after the node's cursor.
///
/// Returns `None` if a static port is in use or no dynamic port is free. Only the cursor is modified; the
/// caller marks the ports as used.
pub(super) fn pick_ports(
    node: &mut NodeRecord,
    desired: &BTreeMap<String, Port>,
) -> Option<Vec<(String, u16)>> {
    let mut picked: Vec<(String, u16)> = Vec::with_capacity(desired.len());
    let mut fixed: Vec<u16> = static_ports(desired).collect();
    if fixed.iter().any(|port| node.ports.contains(*port)) {
        return None;
    }
    for (name, port) in desired {
        let number = match port.number {
            Some(number) => number,
            None => {
                let number = next_port(node, &fixed)?;
                fixed.push(number);
                number
            }
        };
        picked.push((name.clone(), number));
    }
    Some(picked)
}

fn next_port(node: &mut NodeRecord, taken: &[u16]) -> Option<u16> {
    let span = DYNAMIC_PORT_LAST - DYNAMIC_PORT_FIRST + 1;
    for _ in 0..span {
        let port = node.port_cursor;
        node.port_cursor = if port >= DYNAMIC_PORT_LAST { DYNAMIC_PORT_FIRST } else { port + 1 };
        if !node.ports.contains(port) && !taken.contains(&port) {
            return Some(port);
        }
    }
    None
}
