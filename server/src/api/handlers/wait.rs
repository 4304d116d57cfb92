//! Blocking reads: waits for a newer revision or a timeout.

use std::sync::Arc;
use std::time::Duration;

use proto::ids::Revision;
use server_core::state::State;

use crate::cluster::Cluster;

/// Longest blocking read. Proxies tend to close a request that takes longer.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// A read that waits for news: it answers when the state has passed a revision, or the time is over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Wait {
    /// What the reader has seen.
    pub after: Revision,
    /// How long it is ready to wait, at most `WAIT_MAX`; zero: not at all.
    pub at_most: Duration,
}

impl Wait {
    /// Does not wait.
    pub const NO: Self = Self { after: Revision(0), at_most: Duration::ZERO };

    /// Returns the newest snapshot, after waiting.
    pub async fn snapshot(self, cluster: &Cluster) -> Arc<State> {
        if self.at_most.is_zero() {
            return cluster.snapshot();
        }
        cluster.wait_for(self.after, self.at_most.min(WAIT_MAX)).await
    }
}
