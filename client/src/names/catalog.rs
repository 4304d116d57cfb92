//! The agent's copy of the service catalog. The session writes it, and the other components subscribe to it.

use std::sync::Arc;
use std::time::Duration;

use proto::catalog::{Catalog, Change};
use tokio::sync::{broadcast, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::store::catalog::{load, save};
use crate::store::data_dir::DataDir;

/// The number of batches by which a subscriber may lag before it receives the complete catalog again.
const BACKLOG: usize = 64;

/// The pause after a write lasts one second, plus one for each of this many bytes.
const SAVED_BYTES_PER_SECOND: usize = 256 << 10;
const SAVE_RETRY: Duration = Duration::from_secs(30);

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
            for change in &changes {
                catalog.apply(change.clone());
            }
            // Sending fails only if there is no subscriber.
            // A subscription starts under the same lock, so it neither misses nor repeats this batch.
            self.batches.send(changes.into()).ok();
        });
    }

    /// Loads the stored catalog, and then stores its changes in the background until `stop` is canceled.
    pub async fn persist(&self, dir: Arc<DataDir>, tracker: &TaskTracker, stop: &CancellationToken) {
        let source = dir.clone();
        let stored = tracker.spawn_blocking(move || load(&source)).await.unwrap_or_default();
        self.apply(stored);

        tracker.spawn(save_changes(self.watch(), dir, stop.clone()));
    }
}

/// Saves the catalog after each change, including one that happens just before the agent stops.
async fn save_changes(mut catalog: watch::Receiver<Catalog>, dir: Arc<DataDir>, stop: CancellationToken) {
    loop {
        tokio::select! {
            biased;
            Ok(()) = catalog.changed() => {}
            () = stop.cancelled() => return,
        }

        // Read before the save, so that a change during the save gets another round.
        let is_last = stop.is_cancelled();
        let current = catalog.clone();
        let dir = dir.clone();
        let saved = tokio::task::spawn_blocking(move || {
            let changes: Vec<Change> = current.borrow().changes().collect();
            save(&dir, &changes).map_err(|error| error.with_cause())
        });
        let pause = match saved.await.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(bytes) => Duration::from_secs(1 + (bytes / SAVED_BYTES_PER_SECOND) as u64),
            Err(error) => {
                tracing::warn!(error, "cannot save the service catalog; will retry");
                catalog.mark_changed();
                SAVE_RETRY
            }
        };

        if is_last {
            return;
        }
        stop.run_until_cancelled(tokio::time::sleep(pause)).await;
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

            // The subscription is new or has lagged. The borrow blocks changes until the new receiver exists.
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
        let entry = NodeEntry { name: id.to_string(), is_up: true, ..NodeEntry::default() };
        Change::Node(NodeId(id as u64), Some(entry))
    }

    #[tokio::test]
    async fn next_agent_loads_the_last_change() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let dir = Arc::new(DataDir::open(dir.path()).expect("open data dir"));
        let (first, tracker, stop) = (SharedCatalog::default(), TaskTracker::new(), CancellationToken::new());
        first.persist(dir.clone(), &tracker, &stop).await;
        first.apply(vec![Change::Reset(DEFAULT_RANGE), node(0)]);
        let saved = async {
            while load(&dir).is_empty() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), saved)
            .await
            .expect("a running agent saves the catalog");
        first.apply(vec![node(1)]);
        stop.cancel();
        tracker.close();
        tracker.wait().await;
        let second = SharedCatalog::default();
        second.persist(dir, &tracker, &stop).await;
        assert_eq!(second.current().nodes().len(), 2);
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
