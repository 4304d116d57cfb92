//! Information about the node itself: its fingerprint, its conditions and its external services.
//!
//! Monitors publish their results to [`Observations`], and the session reports every change to the servers.

pub mod conditions;
pub mod disk_usage;
pub mod external_services;
pub mod fingerprint;

use std::collections::BTreeMap;
use std::sync::Arc;

use proto::model::{Neighbour, NeighbourKind};
use tokio::sync::watch;

/// All neighbours of this node. Clones are the same.
#[derive(Clone, Debug, Default)]
pub struct Observations(Arc<watch::Sender<ByKind>>);

/// Neighbours by who looks at them.
pub type ByKind = BTreeMap<NeighbourKind, Vec<Neighbour>>;

impl Observations {
    /// Puts all of one kind in the place of what was known of them.
    pub fn put(&self, kind: NeighbourKind, all: Vec<Neighbour>) {
        self.0.send_if_modified(|known| {
            let differs = known.get(&kind).map(Vec::as_slice).unwrap_or_default() != all;
            known.insert(kind, all);
            differs
        });
    }

    /// Returns them as they change.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<ByKind> {
        self.0.subscribe()
    }
}
