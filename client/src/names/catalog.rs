//! The agent's copy of the service catalog. The session writes it, and the other components subscribe to it.

use std::sync::Arc;

use proto::catalog::{Catalog, Change};
use tokio::sync::{broadcast, watch};

/// The number of batches by which a subscriber may lag before it receives the complete catalog again.
const BACKLOG: usize = 64;

/// A handle to the catalog. Clones share it.
#[derive(Clone, Debug)]
pub struct SharedCatalog {
    catalog: watch::Sender<Catalog>,
    batches: broadcast::Sender<Arc<[Change]>>,
}

/// The changes of a catalog, in order and without a gap.
#[derive(Debug)]
pub struct Subscription {
    shared: SharedCatalog,
    /// `None` if the next batch must be the complete catalog.
    batches: Option<broadcast::Receiver<Arc<[Change]>>>,
}

impl Default for SharedCatalog {
    fn default() -> Self {
        Self { catalog: watch::Sender::default(), batches: broadcast::Sender::new(BACKLOG) }
    }
}

impl SharedCatalog {
    /// Returns the current catalog. The reference blocks changes, so drop it before the next `await`.
    #[must_use]
    pub fn current(&self) -> watch::Ref<'_, Catalog> {
        self.catalog.borrow()
    }

    /// Returns a receiver for readers that need to know that the catalog has changed, but not how.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Catalog> {
        self.catalog.subscribe()
    }

    /// Returns a subscription whose first batch is the complete catalog.
    #[must_use]
    pub fn subscribe(&self) -> Subscription {
        Subscription { shared: self.clone(), batches: None }
    }

    /// Applies the changes in one step, so that no reader sees a part of them.
    pub fn apply(&self, changes: Vec<Change>) {
        if changes.is_empty() {
            return;
        }
        self.catalog.send_modify(|catalog| {
            changes.iter().for_each(|change| catalog.apply(change.clone()));
            // A subscription starts under the same lock, so it neither misses nor repeats this batch.
            self.batches.send(changes.into()).ok();
        });
    }
}

impl Subscription {
    /// Waits for the next batch, which is never empty and must be applied in one step. The first batch, and the one
    /// after the subscriber has lagged, start with [`Change::Reset`]. This method is cancel safe.
    pub async fn next(&mut self) -> Arc<[Change]> {
        loop {
            if let Some(batches) = &mut self.batches
                && let Ok(batch) = batches.recv().await
            {
                return batch;
            }
            let catalog = self.shared.current();
            self.batches = Some(self.shared.batches.subscribe());
            if catalog.range().is_some() {
                return catalog.changes().collect();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use proto::catalog::{DEFAULT_RANGE, NodeEntry};
    use proto::ids::NodeId;

    use super::*;

    fn node(id: usize) -> Change {
        let entry =
            NodeEntry { name: id.to_string(), address: String::new(), tunnel_port: None, is_up: true };
        Change::Node(NodeId(id as u64), Some(entry))
    }

    #[test]
    fn subscriber_gets_the_catalog_then_its_changes_and_restarts_after_lagging() {
        let shared = SharedCatalog::default();
        let (mut early, mut late) = (shared.subscribe(), shared.subscribe());
        assert_eq!(early.next().now_or_never(), None);
        let complete = vec![Change::Reset(DEFAULT_RANGE), node(0)];
        shared.apply(complete.clone());
        for subscription in [&mut early, &mut late] {
            assert_eq!(subscription.next().now_or_never().as_deref(), Some(&complete[..]));
        }
        for id in 1..=BACKLOG + 1 {
            shared.apply(vec![node(id)]);
            assert_eq!(early.next().now_or_never().as_deref(), Some(&[node(id)][..]));
        }
        let complete: Vec<Change> = shared.current().changes().collect();
        assert_eq!(late.next().now_or_never().as_deref(), Some(&complete[..]));
        assert_eq!(late.next().now_or_never(), None);
    }
}
