//! Tracks allocations that need a restart because a template changed. The servers schedule these restarts.

use std::collections::BTreeSet;

use proto::ids::AllocId;
use tokio::sync::watch;

/// Those of this node. At most its tasks.
#[derive(Debug, Default)]
pub struct PendingRestarts(watch::Sender<BTreeSet<(AllocId, String)>>);

impl PendingRestarts {
    /// Notes whether a task is.
    pub(super) fn note(&self, id: AllocId, task: &str, is_stale: bool) {
        self.0.send_if_modified(|stale| match is_stale {
            true => stale.insert((id, task.to_owned())),
            false => stale.remove(&(id, task.to_owned())),
        });
    }

    /// Returns them as they change.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<BTreeSet<(AllocId, String)>> {
        self.0.subscribe()
    }
}
