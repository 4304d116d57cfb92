//! Digests of the state at revisions that all servers choose alike, so that the leader can compare them.

use std::sync::Arc;

use parking_lot::Mutex;
use proto::ids::LeaderEpoch;
use proto::view::StateDigest;
use server_core::state::State;

const PERIOD_MS: u64 = 60_000;

/// A minute of state time within one leader epoch. The first command of each period creates a checkpoint.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Period {
    minute: u64,
    leader_epoch: Option<LeaderEpoch>,
}

impl Period {
    pub(super) fn of(state: &State) -> Self {
        Self { minute: state.now.0 / PERIOD_MS, leader_epoch: state.leader_epoch.map(|record| record.epoch) }
    }
}

#[derive(Default)]
pub(super) struct Checkpoints {
    /// The newest checkpoint, until its digest is requested.
    pending: Mutex<Option<State>>,
    digest: Arc<Mutex<Option<StateDigest>>>,
}

impl Checkpoints {
    pub(super) fn add(&self, state: &State) {
        *self.pending.lock() = Some(state.clone());
    }

    /// Returns the newest digest. That of a newer checkpoint is computed in the background, for a later call.
    pub(super) fn digest(&self) -> Option<StateDigest> {
        if let Some(state) = self.pending.lock().take() {
            let newest = self.digest.clone();
            tokio::task::spawn_blocking(move || {
                let digest = StateDigest { revision: state.revision, crc: state.digest() };
                let mut newest = newest.lock();
                *newest = (*newest).max(Some(digest));
            });
        }
        *self.digest.lock()
    }
}
