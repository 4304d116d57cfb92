//! Blocking reads: waits for a newer revision or a timeout.

use std::sync::Arc;
use std::time::Duration;

use proto::ids::Revision;
use server_core::state::State;

use crate::cluster::Cluster;

/// Longest blocking read. Proxies tend to close a request that takes longer.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The parameters of a blocking query, which returns when the state is newer than a revision or the timeout
/// expires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Wait {
    /// The revision that the client has already seen.
    pub after: Revision,
    /// The maximum wait, capped at `WAIT_MAX`. Zero returns immediately.
    pub timeout: Duration,
}

impl Wait {
    /// A query that does not block.
    pub const NONE: Self = Self { after: Revision(0), timeout: Duration::ZERO };

    /// Waits if necessary, then returns the latest snapshot.
    pub async fn snapshot(self, cluster: &Cluster) -> Arc<State> {
        if self.timeout.is_zero() {
            return cluster.snapshot();
        }
        cluster.wait_for(self.after, self.timeout.min(WAIT_MAX)).await
    }
}
