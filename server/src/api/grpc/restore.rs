//! The `RestoreSnapshot` call. The first message carries the options, and every message carries a part of the
//! backup.

use futures::StreamExt as _;
use proto::error::{Error, Kind};
use proto::view::Written;
use proto::wire::v1;
use tokio::time::timeout;
use tonic::{Status, Streaming};

use super::request_id;
use crate::api::handlers::RESTORE_PART_TIMEOUT;
use crate::api::handlers::{self, Caller};
use crate::cluster::Cluster;

/// Restores what the messages carry.
///
/// # Errors
/// Those of [`handlers::restore_snapshot`]; invalid when nothing comes.
pub(super) async fn restore(
    cluster: &Cluster,
    caller: &Caller,
    mut inbound: Streaming<v1::RestoreSnapshotRequest>,
) -> Result<Written, Status> {
    let first = timeout(RESTORE_PART_TIMEOUT, inbound.message()).await;
    let nothing = || Error::new(Kind::Invalid, "no snapshot came");
    let first = first.map_err(|_| nothing())??.ok_or_else(nothing)?;
    let (id, force) = (request_id(&first.request_id)?, first.force);
    // Who hung up in the middle has not said that this was all of it.
    let broken =
        |status: Status| Error::new(Kind::Invalid, format!("the snapshot broke off: {}", status.message()));
    let rest = inbound.map(|part| part.map(|part| part.data).map_err(broken));
    let parts = futures::stream::once(async { Ok(first.data) }).chain(rest);
    Ok(handlers::restore_snapshot(cluster, caller, id, force, parts).await?)
}
