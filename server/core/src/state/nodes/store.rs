//! The node records. Changing a record also updates its row in the node table.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use jobspec::expr::NodeAttributes;
use proto::ids::NodeId;

use super::classes::{Class, Classes};
use super::node_table::{Amount, NodeTable, Row};
use crate::state::{NodeRecord, Table};

/// Maximum number of allocations on a node. A registration lists all of them in one command, at about 190
/// bytes each.
pub const ALLOCS_PER_NODE: usize = 1000;

/// All registered nodes, with secondary indexes. Cloning is O(1).
#[derive(Clone, Debug, Default)]
pub struct Nodes {
    rows: Table<NodeId, NodeRecord>,
    names: imbl::OrdSet<(Arc<str>, NodeId)>,
    domains: imbl::OrdSet<(Arc<str>, NodeId)>,
    classes: Classes,
    table: NodeTable,
    flagged: Flagged,
}

/// The nodes that are in a rare state, so that finding them needs no scan.
#[derive(Clone, Debug, Default)]
struct Flagged {
    draining: imbl::OrdSet<NodeId>,
    impaired: imbl::OrdSet<NodeId>,
    with_link_fault: imbl::OrdSet<NodeId>,
    with_orphans: imbl::OrdSet<NodeId>,
}

impl Flagged {
    fn sync(&mut self, record: &NodeRecord) {
        let is_impaired = record.monitored.iter().any(|condition| condition.blocks.is_some());
        for (set, is_member) in [
            (&mut self.draining, record.is_draining()),
            (&mut self.impaired, is_impaired),
            (&mut self.with_link_fault, record.link_fault().is_some()),
            (&mut self.with_orphans, !record.orphans.is_empty()),
        ] {
            if is_member {
                set.insert(record.identity.id);
            } else if !set.is_empty() {
                set.remove(&record.identity.id);
            }
        }
    }
}

impl Nodes {
    #[must_use]
    pub fn table(&self) -> &NodeTable {
        &self.table
    }

    #[must_use]
    pub fn classes(&self) -> &Classes {
        &self.classes
    }

    #[must_use]
    pub fn get(&self, id: &NodeId) -> Option<&Arc<NodeRecord>> {
        self.rows.get(id)
    }

    #[must_use]
    pub fn class_of(&self, id: NodeId) -> Option<Class> {
        Some(self.table.class(self.table.index_of(id)?))
    }

    /// Returns a node's record for modification. The node table is updated when the guard is dropped. To
    /// change the node's identity, use `insert` instead.
    pub fn get_mut(&mut self, id: &NodeId) -> Option<NodeMut<'_>> {
        let record = self.rows.get_mut(id)?;
        Some(NodeMut { record, table: &mut self.table, flagged: &mut self.flagged })
    }

    /// See [`Table::changed_since`].
    pub fn changed_since<'t>(&'t self, old: &'t Self) -> impl Iterator<Item = NodeId> {
        self.rows.changed_since(&old.rows).filter_map(|(old, new)| Some(new.or(old)?.identity.id))
    }

    /// Returns the nodes with this name. At most one of them is up.
    pub fn named(&self, name: &str) -> impl Iterator<Item = &Arc<NodeRecord>> {
        let name: Arc<str> = Arc::from(name);
        let of_name = (name.clone(), NodeId(0))..=(name, NodeId(u64::MAX));
        self.names.range(of_name).filter_map(|(_, id)| self.rows.get(id))
    }

    pub fn of_domain(&self, domain: &str) -> impl Iterator<Item = &Arc<NodeRecord>> {
        let domain: Arc<str> = Arc::from(domain);
        let of_domain = (domain.clone(), NodeId(0))..=(domain, NodeId(u64::MAX));
        self.domains.range(of_domain).filter_map(|(_, id)| self.rows.get(id))
    }

    #[must_use]
    pub fn draining(&self) -> &imbl::OrdSet<NodeId> {
        &self.flagged.draining
    }

    /// Returns the nodes that have a condition that prevents some or all tasks from starting.
    pub fn impaired(&self) -> impl Iterator<Item = &Arc<NodeRecord>> {
        self.flagged.impaired.iter().filter_map(|id| self.rows.get(id))
    }

    pub fn with_link_fault(&self) -> impl Iterator<Item = &Arc<NodeRecord>> {
        self.flagged.with_link_fault.iter().filter_map(|id| self.rows.get(id))
    }

    /// Returns the nodes that run allocations which the state does not know.
    pub fn with_orphans(&self) -> impl Iterator<Item = &Arc<NodeRecord>> {
        self.flagged.with_orphans.iter().filter_map(|id| self.rows.get(id))
    }

    #[must_use]
    pub fn is_draining(&self, id: NodeId) -> bool {
        // This is called for every allocation, and usually no node is draining.
        !self.draining().is_empty() && self.draining().contains(&id)
    }

    /// Returns false for an unknown node.
    #[must_use]
    pub fn is_up(&self, id: NodeId) -> bool {
        self.get(&id).is_some_and(|node| node.is_up())
    }

    #[must_use]
    pub fn has_domains(&self) -> bool {
        !self.domains.is_empty()
    }

    /// Inserts a node, replacing any record with the same id.
    pub fn insert(&mut self, id: NodeId, record: NodeRecord) {
        // Join the new class before leaving the old one, so that re-registering does not delete and recreate
        // the class.
        let class = self.classes.join(NodeAttributes::for_class(&record.identity));
        self.unindex(id);
        self.names.insert((Arc::from(record.identity.name.as_str()), id));
        self.domains.extend(domain(&record).map(|domain| (domain, id)));
        self.table.put(id, row(&record), class);
        self.flagged.sync(&record);
        self.rows.insert(id, record);
    }

    /// Removes a node and returns it, if it existed.
    pub fn remove(&mut self, id: &NodeId) -> Option<Arc<NodeRecord>> {
        self.unindex(*id);
        self.table.remove(*id);
        self.flagged.draining.remove(id);
        self.flagged.impaired.remove(id);
        self.flagged.with_link_fault.remove(id);
        self.flagged.with_orphans.remove(id);
        self.rows.remove(id)
    }

    fn unindex(&mut self, id: NodeId) {
        if let Some(class) = self.class_of(id) {
            self.classes.leave(class);
        }
        if let Some(before) = self.rows.get(&id) {
            self.names.remove(&(Arc::from(before.identity.name.as_str()), id));
            if let Some(domain) = domain(before) {
                self.domains.remove(&(domain, id));
            }
        }
    }

    /// Returns all nodes in id order.
    pub fn iter(&self) -> impl Iterator<Item = (&NodeId, &Arc<NodeRecord>)> {
        self.rows.iter()
    }

    pub fn values(&self) -> impl Iterator<Item = &Arc<NodeRecord>> {
        self.iter().map(|(_, record)| record)
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }
}

/// A guard for modifying a node record. Dropping it updates the node table and the indexes.
pub struct NodeMut<'a> {
    record: &'a mut NodeRecord,
    table: &'a mut NodeTable,
    flagged: &'a mut Flagged,
}

impl Deref for NodeMut<'_> {
    type Target = NodeRecord;

    fn deref(&self) -> &NodeRecord {
        self.record
    }
}

impl DerefMut for NodeMut<'_> {
    fn deref_mut(&mut self) -> &mut NodeRecord {
        self.record
    }
}

impl Drop for NodeMut<'_> {
    fn drop(&mut self) {
        self.table.update(self.record.identity.id, row(self.record));
        self.flagged.sync(self.record);
    }
}

fn domain(record: &NodeRecord) -> Option<Arc<str>> {
    record.identity.failure_domain.as_deref().map(Arc::from)
}

pub(in crate::state) fn row(node: &NodeRecord) -> Row {
    let (all, free) = (node.identity.capacity, node.free());
    Row {
        node: node.identity.id,
        schedulable: node.is_schedulable(),
        alloc_slots: ALLOCS_PER_NODE.saturating_sub(node.alloc_count) as u32,
        cpu_millis: Amount { total: all.cpu_millis, free: free.cpu_millis },
        memory_bytes: Amount { total: all.memory_bytes, free: free.memory_bytes },
    }
}
