//! Node classes: sets of nodes with equal attributes, for which an expression is evaluated once.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use jobspec::expr::NodeAttributes;

/// The id of a node class. The id is reused after the last node has left the class.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Class(u32);

impl Class {
    #[must_use]
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// The current node classes. Cloning is O(1).
#[derive(Clone, Debug, Default)]
pub struct Classes {
    by_attributes: OrdMap<Arc<NodeAttributes>, Class>,
    members: OrdMap<Class, (Arc<NodeAttributes>, u32)>,
    vacant: OrdSet<Class>,
    epoch: u64,
}

impl Classes {
    /// Returns the attributes that the nodes of `class` share, or `None` if the class does not exist.
    #[must_use]
    pub fn attributes(&self, class: Class) -> Option<&Arc<NodeAttributes>> {
        self.members.get(&class).map(|(attributes, _)| attributes)
    }

    /// Returns a counter that changes whenever a class is added or removed.
    #[must_use]
    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns an exclusive upper bound on the class indexes.
    #[must_use]
    pub fn index_bound(&self) -> usize {
        self.members.len() + self.vacant.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = (Class, &NodeAttributes)> {
        self.members.iter().map(|(class, (attributes, _))| (*class, &**attributes))
    }

    /// Adds a node to the class with these attributes, creating the class if needed.
    pub(in crate::state) fn join(&mut self, attributes: NodeAttributes) -> Class {
        let existing = self.by_attributes.get(&attributes).copied();
        let class = existing.unwrap_or_else(|| self.create(attributes));
        if let Some((_, count)) = self.members.get_mut(&class) {
            *count += 1;
        }
        class
    }

    /// Removes a node from its class, and deletes the class if it is then empty.
    pub(in crate::state) fn leave(&mut self, class: Class) {
        let Some((attributes, count)) = self.members.get_mut(&class) else { return };
        *count -= 1;
        if *count > 0 {
            return;
        }
        self.by_attributes.remove(&*attributes);
        self.members.remove(&class);
        self.vacant.insert(class);
        self.epoch += 1;
    }

    fn create(&mut self, attributes: NodeAttributes) -> Class {
        let class = self.vacant.remove_min().unwrap_or_else(|| Class(self.members.len() as u32));
        let attributes = Arc::new(attributes);
        self.by_attributes.insert(attributes.clone(), class);
        self.members.insert(class, (attributes, 0));
        self.epoch += 1;
        class
    }
}

#[cfg(test)]
mod tests {
    use jobspec::expr::NodeAttributes;

    use super::*;
    use crate::testing::node_identity;

    fn rack_attributes(rack: &str) -> NodeAttributes {
        let mut identity = node_identity(1);
        identity.attributes.insert("meta.rack".into(), rack.into());
        NodeAttributes::for_class(&identity)
    }

    #[test]
    fn class_is_shared_until_its_last_node_leaves() {
        let mut classes = Classes::default();
        let (first, second) = (classes.join(rack_attributes("r1")), classes.join(rack_attributes("r1")));
        let other = classes.join(rack_attributes("r2"));
        assert!(first == second && first != other);
        let epoch = classes.epoch();
        classes.leave(first);
        assert_eq!((classes.epoch(), classes.attributes(first).is_some()), (epoch, true));
        classes.leave(first);
        assert!(classes.epoch() > epoch && classes.attributes(first).is_none());
        assert_eq!(classes.join(rack_attributes("r3")), first, "the class id is reused");
        assert_eq!(classes.index_bound(), 2);
    }
}
