//! The latest report of each node, kept only in memory. Agents send it again to a new leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto::ids::{AllocId, Generation, NodeId};
use proto::model::Neighbour;
use tokio::sync::watch;

/// What each node has said last, and in which session. Clones are the same.
#[derive(Clone)]
pub struct NodeReports<T>(Arc<watch::Sender<ByNode<T>>>);

/// What was said, by node.
pub type ByNode<T> = BTreeMap<NodeId, (Generation, T)>;

/// Which allocations wait for a restart.
pub type PendingRestarts = NodeReports<BTreeSet<AllocId>>;

/// What nodes run beside the servers' work.
pub type ExternalServiceReports = NodeReports<Vec<Neighbour>>;

impl<T> Default for NodeReports<T> {
    fn default() -> Self {
        Self(Arc::new(watch::Sender::new(ByNode::new())))
    }
}

impl<T: PartialEq> NodeReports<T> {
    /// Takes over what a session says; that is all of its node.
    pub(super) fn put(&self, node: NodeId, generation: Generation, said: T) {
        self.0.send_if_modified(|by_node| {
            let before = by_node.get(&node);
            if before.is_some_and(|(known, _)| *known > generation) {
                return false;
            }
            let is_news = before.is_none_or(|(_, before)| *before != said);
            by_node.insert(node, (generation, said));
            is_news
        });
    }

    /// Forgets what a session has said that is over.
    pub(super) fn forget(&self, node: NodeId, generation: Generation) {
        self.0.send_if_modified(|by_node| {
            let is_known = by_node.get(&node).is_some_and(|(known, _)| *known == generation);
            is_known && by_node.remove(&node).is_some()
        });
    }

    /// Returns all of it, as that changes.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<ByNode<T>> {
        self.0.subscribe()
    }
}
