//! Node capacity, recomputed from the allocations.

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::NodeId;
use proto::model::{Group, Port};
use server_core::state::{ALLOCS_PER_NODE, Alloc, State};

/// One node's resources. `cpu` and `memory` are `(total, used)`.
#[derive(Clone)]
pub struct NodeCapacity {
    pub cpu: (u64, u64),
    pub memory: (u64, u64),
    pub allocs: usize,
    static_ports: BTreeSet<u16>,
}

/// The capacity of all nodes.
pub struct ClusterCapacity(BTreeMap<NodeId, NodeCapacity>);

impl ClusterCapacity {
    pub fn of(state: &State) -> Self {
        Self::without(state, |_| false)
    }

    /// Computes the capacity as if the selected allocations had stopped.
    pub fn without(state: &State, has_ended: impl Fn(&Alloc) -> bool) -> Self {
        let mut capacities = BTreeMap::new();
        for (id, node) in state.nodes.iter() {
            let all = node.identity.capacity;
            let foreign = node.orphans.values().map(|it| &it.resources);
            let cpu = foreign.clone().map(|part| part.cpu_millis).sum();
            let memory = foreign.map(|part| part.memory_bytes).sum();
            let capacity = NodeCapacity {
                cpu: (all.cpu_millis, cpu),
                memory: (all.memory_bytes, memory),
                allocs: 0,
                static_ports: BTreeSet::new(),
            };
            capacities.insert(*id, capacity);
        }
        for (_, alloc) in state.allocs.iter().filter(|(_, alloc)| alloc.holds_resources && !has_ended(alloc))
        {
            let capacity = capacities.get_mut(&alloc.node).unwrap();
            capacity.cpu.1 += alloc.resources.cpu_millis;
            capacity.memory.1 += alloc.resources.memory_bytes;
            capacity.allocs += 1;
            for (_, port) in alloc.ports.iter() {
                capacity.static_ports.insert(*port);
            }
        }
        Self(capacities)
    }

    pub fn node(&self, node: NodeId) -> &NodeCapacity {
        &self.0[&node]
    }

    /// Allocates the resources of one allocation of the group.
    pub fn take(&mut self, node: NodeId, group: &Group) {
        self.0.get_mut(&node).unwrap().take(group);
    }

    /// Reverses [`Self::take`].
    pub fn give_back(&mut self, node: NodeId, group: &Group) {
        let capacity = self.0.get_mut(&node).unwrap();
        capacity.cpu.1 -= group.resources().cpu_millis;
        capacity.memory.1 -= group.resources().memory_bytes;
        capacity.allocs -= 1;
        capacity.static_ports.retain(|number| group.ports.values().all(|port| port.number != Some(*number)));
    }

    /// Releases an allocation's resources and ports.
    pub fn release(&mut self, alloc: &Alloc) {
        let capacity = self.0.get_mut(&alloc.node).unwrap();
        capacity.release_except_ports(alloc);
        for (_, port) in alloc.ports.iter() {
            capacity.static_ports.remove(port);
        }
    }
}

impl NodeCapacity {
    pub fn take(&mut self, group: &Group) {
        self.cpu.1 += group.resources().cpu_millis;
        self.memory.1 += group.resources().memory_bytes;
        self.allocs += 1;
        self.static_ports.extend(group.ports.values().filter_map(|port| port.number));
    }

    /// Releases an allocation's resources but not its ports.
    pub fn release_except_ports(&mut self, alloc: &Alloc) {
        self.cpu.1 -= alloc.resources.cpu_millis;
        self.memory.1 -= alloc.resources.memory_bytes;
        self.allocs -= 1;
    }

    /// Returns whether the free CPU and memory suffice for another allocation.
    pub fn has_enough(&self, group: &Group) -> bool {
        let requested = group.resources();
        self.cpu.1 + requested.cpu_millis <= self.cpu.0
            && self.memory.1 + requested.memory_bytes <= self.memory.0
    }

    /// Returns whether another allocation fits, including its ports and the per-node limit.
    pub fn fits(&self, group: &Group) -> bool {
        let is_held = |port: &Port| port.number.is_some_and(|number| self.static_ports.contains(&number));
        self.allocs < ALLOCS_PER_NODE && self.has_enough(group) && !group.ports.values().any(is_held)
    }
}
