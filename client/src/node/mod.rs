//! Information about the node itself: its fingerprint, its conditions and its external services.
//!
//! Monitors publish their results to [`Observations`], and the session reports every change to the servers.

pub mod conditions;
pub mod data_mark;
pub mod data_watch;
pub mod disk_usage;
pub mod external_services;
pub mod fingerprint;
pub mod host_shutdown;
pub mod host_usage;
pub mod limits;
pub mod problems;
pub mod sockets;

use std::collections::BTreeMap;
use std::sync::Arc;

use proto::model::{MonitoredKind, MonitoredResource};
use tokio::sync::watch;

/// The monitored resources of this node. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Observations(Arc<watch::Sender<ByKind>>);

/// Monitored resources grouped by kind. Each kind has its own monitor.
pub type ByKind = BTreeMap<MonitoredKind, Vec<MonitoredResource>>;

impl Observations {
    /// Replaces all resources of one kind. Subscribers are notified only if something changed.
    pub fn put(&self, kind: MonitoredKind, all: Vec<MonitoredResource>) {
        self.0.send_if_modified(|by_kind| {
            let differs = by_kind.get(&kind) != Some(&all);
            by_kind.insert(kind, all);
            differs
        });
    }

    #[must_use]
    pub fn watch(&self) -> watch::Receiver<ByKind> {
        self.0.subscribe()
    }
}
