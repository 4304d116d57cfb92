//! The changed allocations per node, from which sessions compute the updates for agents.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use proto::ids::{AllocId, NodeId};

/// Above this number of changed allocations, the whole node is marked as changed.
const TOUCHED_MAX: usize = 256;

/// The changed allocations of one node. The list may contain duplicates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Touched {
    /// A single allocation, which is the most common case.
    One(AllocId),
    /// Up to `TOUCHED_MAX` allocations.
    Some(Vec<AllocId>),
    /// Too many allocations changed, or the node itself did. All its allocations must be compared.
    All,
}

impl Touched {
    pub fn merge(&mut self, other: Self) {
        let mut ids = match std::mem::replace(self, Self::All) {
            Self::One(id) if other == Self::One(id) => return *self = other,
            Self::One(id) => vec![id],
            Self::Some(ids) => ids,
            Self::All => return,
        };
        match other {
            Self::One(id) => ids.push(id),
            Self::Some(others) => ids.extend(others),
            Self::All => return,
        }
        if ids.len() <= TOUCHED_MAX {
            *self = Self::Some(ids);
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Touches {
    nodes: BTreeMap<NodeId, Touched>,
}

impl Touches {
    /// Marks one allocation of a node as changed.
    pub fn alloc(&mut self, node: NodeId, alloc: AllocId) {
        self.add(node, Touched::One(alloc));
    }

    /// Marks a whole node as changed.
    pub fn node(&mut self, node: NodeId) {
        self.add(node, Touched::All);
    }

    pub fn merge(&mut self, other: Self) {
        for (node, touched) in other {
            self.add(node, touched);
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    fn add(&mut self, node: NodeId, touched: Touched) {
        match self.nodes.entry(node) {
            Entry::Vacant(vacant) => {
                vacant.insert(touched);
            }
            Entry::Occupied(mut entry) => entry.get_mut().merge(touched),
        }
    }
}

impl IntoIterator for Touches {
    type Item = (NodeId, Touched);
    type IntoIter = std::collections::btree_map::IntoIter<NodeId, Touched>;

    fn into_iter(self) -> Self::IntoIter {
        self.nodes.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_lists_allocs_until_the_limit() {
        let mut touched = Touched::One(AllocId(1));
        touched.merge(Touched::One(AllocId(1)));
        assert_eq!(touched, Touched::One(AllocId(1)));
        touched.merge(Touched::Some(vec![AllocId(3), AllocId(2)]));
        assert_eq!(touched, Touched::Some(vec![AllocId(1), AllocId(3), AllocId(2)]));
        (0..TOUCHED_MAX as u64).for_each(|id| touched.merge(Touched::One(AllocId(id))));
        assert_eq!(touched, Touched::All);
        touched.merge(Touched::One(AllocId(1)));
        assert_eq!(touched, Touched::All);
    }

    #[test]
    fn merging_all_replaces_the_list() {
        let mut touched = Touched::One(AllocId(1));
        touched.merge(Touched::All);
        assert_eq!(touched, Touched::All);
    }
}
