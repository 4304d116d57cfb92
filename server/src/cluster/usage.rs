//! The CPU and memory usage that the connected agents report. It is not replicated.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use proto::ids::NodeId;
use proto::model::Liveness;
use proto::view::{HostUsage, NodeView};
use proto::wire::job::resources_from_wire;
use proto::wire::v1;

#[derive(Debug, Default)]
pub(crate) struct Usage(Mutex<BTreeMap<NodeId, HostUsage>>);

impl Usage {
    pub(crate) fn record(&self, node: NodeId, usage: v1::HostUsage) {
        let [used, total] = [usage.used, usage.total].map(|it| resources_from_wire(it.unwrap_or_default()));
        self.lock().insert(node, HostUsage { used, total });
    }

    pub(crate) fn remove(&self, node: NodeId) {
        self.lock().remove(&node);
    }

    /// Adds the latest measurement to the view of a node that is up.
    pub(crate) fn add_to(&self, node: &mut NodeView) {
        node.usage = self.lock().get(&node.id).copied().filter(|_| node.liveness == Liveness::Up);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, HostUsage>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
