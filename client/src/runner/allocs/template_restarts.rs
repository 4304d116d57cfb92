//! Tracks allocations that need a restart because a template changed. The servers schedule these restarts.

use std::collections::BTreeSet;

use proto::ids::AllocId;
use tokio::sync::watch;

/// The tasks on this node that are waiting for a template restart.
#[derive(Debug, Default)]
pub struct PendingRestarts(watch::Sender<BTreeSet<(AllocId, String)>>);

impl PendingRestarts {
    /// Sets whether a task needs a restart.
    pub(super) fn set(&self, id: AllocId, task: &str, needs_restart: bool) {
        self.0.send_if_modified(|pending| match needs_restart {
            true => pending.insert((id, task.to_owned())),
            false => pending.remove(&(id, task.to_owned())),
        });
    }

    /// Subscribes to the set of pending restarts.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<BTreeSet<(AllocId, String)>> {
        self.0.subscribe()
    }
}
