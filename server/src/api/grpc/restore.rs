//! The `RestoreSnapshot` call. The first message carries the options, and every message carries a part of the
//! backup.

use futures::StreamExt as _;
use proto::error::Error;
use proto::key::ClusterKey;
use proto::view::WriteResult;
use proto::wire::v1;
use tokio::time::timeout;
use tonic::{Status, Streaming};

use crate::api::Context;
use crate::api::handlers::RESTORE_PART_TIMEOUT;
use crate::api::handlers::{self, Call, Caller};

/// Restores the backup that the messages contain.
///
/// # Errors
/// The errors of [`handlers::restore_snapshot`], or `invalid` if no message arrives.
pub(super) async fn restore(
    context: &Context,
    caller: &Caller,
    mut inbound: Streaming<v1::RestoreSnapshotRequest>,
) -> Result<WriteResult, Status> {
    let first = timeout(RESTORE_PART_TIMEOUT, inbound.message()).await;
    let no_snapshot = || Error::invalid("no snapshot was received");
    let first = first.map_err(|_| no_snapshot())??.ok_or_else(no_snapshot)?;
    let old_keys = first.old_keys.iter().map(|line| ClusterKey::parse(line)).collect::<Option<_>>();
    let old_keys = old_keys.ok_or_else(|| Error::invalid("`old_keys` contains an invalid key"))?;
    let options =
        handlers::RestoreOptions { force: first.force, old_keys, discard_secrets: first.discard_secrets };
    let id = handlers::parse_request_id(first.request_id.as_deref())?;
    // A broken stream is an error, so that a partial upload is never treated as complete.
    let broken =
        |status: Status| Error::invalid(format!("the snapshot upload was interrupted: {}", status.message()));
    let rest = inbound.map(|part| part.map(|part| part.data).map_err(broken));
    let parts = futures::stream::once(async { Ok(first.data) }).chain(rest);
    Ok(handlers::restore_snapshot(Call::new(context, caller, id), options, parts).await?)
}
