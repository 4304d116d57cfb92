//! The `RestoreSnapshot` call. The first message carries the options, and every message carries a part of the
//! backup.

use futures::StreamExt as _;
use proto::error::{Error, Kind};
use proto::view::WriteResult;
use proto::wire::v1;
use tokio::time::timeout;
use tonic::{Status, Streaming};

use super::codec::request_id;
use crate::api::handlers::RESTORE_PART_TIMEOUT;
use crate::api::handlers::{self, Caller};
use crate::cluster::Cluster;

/// Restores the backup that the messages contain.
///
/// # Errors
/// The errors of [`handlers::restore_snapshot`], or `invalid` if no message arrives.
pub(super) async fn restore(
    cluster: &Cluster,
    caller: &Caller,
    mut inbound: Streaming<v1::RestoreSnapshotRequest>,
) -> Result<WriteResult, Status> {
    let first = timeout(RESTORE_PART_TIMEOUT, inbound.message()).await;
    let no_snapshot = || Error::new(Kind::Invalid, "no snapshot was received");
    let first = first.map_err(|_| no_snapshot())??.ok_or_else(no_snapshot)?;
    let (id, force) = (request_id(&first.request_id)?, first.force);
    // A broken stream is an error, so that a partial upload is never treated as complete.
    let broken = |status: Status| {
        Error::new(Kind::Invalid, format!("the snapshot upload was interrupted: {}", status.message()))
    };
    let rest = inbound.map(|part| part.map(|part| part.data).map_err(broken));
    let parts = futures::stream::once(async { Ok(first.data) }).chain(rest);
    Ok(handlers::restore_snapshot(cluster, caller, id, force, parts).await?)
}
