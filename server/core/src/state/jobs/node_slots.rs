//! Assigns each node a stable slot in a system group.

use imbl::OrdMap;
use proto::ids::NodeId;

/// A one-to-one mapping between the slots of a system group and the nodes that have run the group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeSlots {
    of_node: OrdMap<NodeId, u32>,
    of_slot: OrdMap<u32, NodeId>,
}

impl NodeSlots {
    #[must_use]
    pub fn slot_of(&self, node: NodeId) -> Option<u32> {
        self.of_node.get(&node).copied()
    }

    #[must_use]
    pub fn node_of(&self, slot: u32) -> Option<NodeId> {
        self.of_slot.get(&slot).copied()
    }

    /// Returns all assignments in node id order.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, u32)> + '_ {
        self.of_node.iter().map(|(node, slot)| (*node, *slot))
    }

    /// Returns whether `slot` is already assigned to `node`, or both are unassigned.
    #[must_use]
    pub fn accepts(&self, node: NodeId, slot: u32) -> bool {
        match self.slot_of(node) {
            Some(own) => own == slot,
            None => !self.of_slot.contains_key(&slot),
        }
    }

    /// Assigns `slot` to `node`, replacing any previous assignment of either.
    pub(in crate::state) fn assign(&mut self, node: NodeId, slot: u32) {
        if let Some(before) = self.of_node.insert(node, slot).filter(|before| *before != slot) {
            self.of_slot.remove(&before);
        }
        if let Some(before) = self.of_slot.insert(slot, node).filter(|before| *before != node) {
            self.of_node.remove(&before);
        }
    }

    /// Removes a node and returns the slot that it had.
    pub(in crate::state) fn remove(&mut self, node: NodeId) -> Option<u32> {
        let slot = self.of_node.remove(&node)?;
        self.of_slot.remove(&slot);
        Some(slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_keeps_its_slot_and_no_two_share_one() {
        let (a, b) = (NodeId(1), NodeId(2));
        let mut slots = NodeSlots::default();
        slots.assign(a, 0);
        assert!(slots.accepts(a, 0) && !slots.accepts(a, 1) && !slots.accepts(b, 0) && slots.accepts(b, 1));
        slots.assign(b, 0);
        assert_eq!((slots.slot_of(a), slots.node_of(0)), (None, Some(b)));
        slots.assign(b, 5);
        assert_eq!((slots.node_of(0), slots.iter().collect::<Vec<_>>()), (None, vec![(b, 5)]));
        assert_eq!((slots.remove(b), slots.remove(b)), (Some(5), None));
        assert_eq!(slots, NodeSlots::default());
    }
}
