//! The latest report of each node, kept only in memory. Agents send it again to a new leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto::ids::{AllocId, Generation, NodeId};
use proto::model::MonitoredResource;
use tokio::sync::watch;

/// The latest report of each node and the session that sent it. Clones share the reports.
#[derive(Clone)]
pub struct NodeReports<T>(Arc<watch::Sender<ByNode<T>>>);

/// Reports and their session generations, by node.
pub type ByNode<T> = BTreeMap<NodeId, (Generation, T)>;

/// The allocations that wait for a template restart, by node.
pub type PendingRestarts = NodeReports<BTreeSet<AllocId>>;

/// The external services and node conditions, by node.
pub type ExternalServiceReports = NodeReports<Vec<MonitoredResource>>;

impl<T> Default for NodeReports<T> {
    fn default() -> Self {
        Self(Arc::new(watch::Sender::new(ByNode::new())))
    }
}

impl<T: PartialEq> NodeReports<T> {
    /// Replaces a node's report, unless the stored one is from a newer session.
    pub(super) fn put(&self, node: NodeId, generation: Generation, report: T) {
        self.0.send_if_modified(|by_node| {
            let before = by_node.get(&node);
            if before.is_some_and(|(stored, _)| *stored > generation) {
                return false;
            }
            let changed = before.is_none_or(|(_, before)| *before != report);
            by_node.insert(node, (generation, report));
            changed
        });
    }

    /// Removes the report of a session that has ended.
    pub(super) fn remove(&self, node: NodeId, generation: Generation) {
        self.0.send_if_modified(|by_node| {
            let is_known = by_node.get(&node).is_some_and(|(stored, _)| *stored == generation);
            is_known && by_node.remove(&node).is_some()
        });
    }

    /// Subscribes to all reports.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<ByNode<T>> {
        self.0.subscribe()
    }
}
