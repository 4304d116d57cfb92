//! Resumes rescheduling after a mass node loss has paused it.

use std::time::Duration;

use proto::error::Error;
use proto::ids::{NodeId, RequestId};
use proto::model::Liveness;
use proto::view::Written;
use server_core::state::Kind;
use tokio::time::timeout;

use super::jobs::written;
use super::{Caller, Capability};
use crate::cluster::Cluster;

/// Lets everything be replaced now that was lost with many nodes at once. Where nothing is held nothing changes.
///
/// # Errors
/// Forbidden; and those of [`Cluster::write`].
pub async fn release_brake(cluster: &Cluster, caller: &Caller, request: RequestId) -> Result<Written, Error> {
    caller.need(Capability::Operator)?;
    until_known(cluster).await;
    written(cluster.write(&caller.actor, request, Kind::ReleaseLost).await?)
}

/// From the end of a lease until the state says so.
const SAID_WITHIN: Duration = Duration::from_millis(500);

/// Waits until all that the brake was pulled for is lost or back. It is pulled when the first lease is over and those of the others are within half of one:
/// what is lost after the order would pull it anew.
async fn until_known(cluster: &Cluster) {
    let mut revisions = cluster.revisions();
    loop {
        revisions.mark_unchanged();
        let state = cluster.snapshot();
        let Some(brake) = &state.brake else { return };
        let is_up = |id: &NodeId| state.nodes.get(id).is_some_and(|node| node.liveness == Liveness::Up);
        let known_at = brake.since.plus(state.settings.node_timeout / 2).plus(SAID_WITHIN);
        let left = known_at.since(cluster.now());
        if left.is_zero() || !brake.nodes.iter().any(is_up) {
            return;
        }
        let _ = timeout(left, revisions.changed()).await;
    }
}
