//! The read side of the state machine: the latest state and change notifications.

use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use proto::ids::Revision;
use proto::model::Event;
use proto::time::{BootTime, Timestamp, boottime};
use proto::view::StateDigest;
use server_core::state::{Changes, State, Touches};
use tokio::sync::{Notify, broadcast, watch};

use super::DirtyJobs;
use super::checkpoints::Checkpoints;

/// Event batches buffered for slow subscribers. A subscriber that lags further reads the event log of the state.
const EVENT_BATCHES_KEPT: usize = 1024;

/// The events of one batch of commands, in order.
pub type EventBatch = Arc<[Arc<Event>]>;

/// Read access to the state. Reading never blocks the writer.
pub struct View {
    state: ArcSwap<State>,
    revision: watch::Sender<Revision>,
    last_command: Mutex<Option<(Timestamp, BootTime)>>,
    dirty_jobs: DirtyJobs,
    touched: Mutex<Touches>,
    nodes_wake: Notify,
    events: broadcast::Sender<EventBatch>,
    broken: watch::Sender<Option<String>>,
    pub(super) checkpoints: Checkpoints,
}

impl Default for View {
    fn default() -> Self {
        Self {
            state: ArcSwap::from_pointee(State::default()),
            revision: watch::Sender::new(Revision(0)),
            last_command: Mutex::default(),
            dirty_jobs: DirtyJobs::default(),
            touched: Mutex::default(),
            nodes_wake: Notify::new(),
            events: broadcast::Sender::new(EVENT_BATCHES_KEPT),
            broken: watch::Sender::new(None),
            checkpoints: Checkpoints::default(),
        }
    }
}

impl View {
    #[must_use]
    pub fn snapshot(&self) -> Arc<State> {
        self.state.load_full()
    }

    /// Returns the steady time of the latest state and when this server applied it, or `None` before the
    /// first command.
    #[must_use]
    pub fn last_command(&self) -> Option<(Timestamp, BootTime)> {
        *self.last_command.lock()
    }

    #[must_use]
    pub fn revisions(&self) -> watch::Receiver<Revision> {
        self.revision.subscribe()
    }

    /// Subscribes to future events, in batches. A subscriber that lags by more than `EVENT_BATCHES_KEPT`
    /// batches gets an error and must catch up from the state's event log.
    #[must_use]
    pub fn events(&self) -> broadcast::Receiver<EventBatch> {
        self.events.subscribe()
    }

    /// Becomes `Some` with the cause when the log contains a command that this binary cannot decode.
    #[must_use]
    pub fn broken(&self) -> watch::Receiver<Option<String>> {
        self.broken.subscribe()
    }

    /// Returns the digest of a recent state. Needs a tokio runtime, and returns `None` at the first call.
    #[must_use]
    pub fn digest(&self) -> Option<StateDigest> {
        self.checkpoints.digest()
    }

    #[must_use]
    pub fn dirty_jobs(&self) -> &DirtyJobs {
        &self.dirty_jobs
    }

    /// Waits for changes that agents must receive. Returns the changes since the last call, with the snapshot
    /// that contains them. Supports only one caller, because each change is returned once.
    pub async fn changed_nodes(&self) -> (Touches, Arc<State>) {
        loop {
            {
                let mut touched = self.touched.lock();
                if !touched.is_empty() {
                    return (std::mem::take(&mut *touched), self.snapshot());
                }
            }
            self.nodes_wake.notified().await;
        }
    }

    pub(super) fn mark_broken(&self, reason: String) {
        self.broken.send_replace(Some(reason));
    }

    /// Stores the new snapshot before waking subscribers, so that a woken subscriber always sees the change.
    pub(super) fn publish(&self, state: &State, changes: Changes) {
        if state.revision != *self.revision.borrow() {
            let applied = (state.steady_time(), boottime());
            *self.last_command.lock() = Some(applied);
        }
        self.store(state, changes.nodes);
        self.dirty_jobs.absorb(state.revision, changes.jobs, changes.freed_nodes);
        self.revision
            .send_if_modified(|current| std::mem::replace(current, state.revision) != state.revision);
        if !changes.events.is_empty() {
            // Sending fails only if there are no subscribers.
            self.events.send(changes.events.into()).ok();
        }
    }

    /// Stores the snapshot and its node changes under one lock, so that `changed_nodes` returns a matching
    /// pair.
    fn store(&self, state: &State, touches: Touches) {
        let mut touched = self.touched.lock();
        self.state.store(Arc::new(state.clone()));
        touched.merge(touches);
        if !touched.is_empty() {
            self.nodes_wake.notify_one();
        }
    }
}
