//! Blocking reads: waits for a newer revision or a timeout.

use std::sync::Arc;
use std::time::Duration;

use proto::api::DurationParam;
use proto::ids::Revision;
use server_core::state::State;

use crate::cluster::Cluster;

/// Longest blocking read. Proxies tend to close a request that takes longer.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Returns the latest snapshot once the state is newer than `seen`, or after `wait`, which is capped at `WAIT_MAX`.
/// Returns immediately without `wait`.
pub(super) async fn wait_for(cluster: &Cluster, seen: Revision, wait: Option<DurationParam>) -> Arc<State> {
    match wait {
        Some(DurationParam(wait)) if !wait.is_zero() => cluster.wait_for(seen, wait.min(WAIT_MAX)).await,
        _ => cluster.snapshot(),
    }
}
