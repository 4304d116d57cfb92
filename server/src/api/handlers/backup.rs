//! Streams a backup of the state to the client, and restores one.

use std::io::{self, Write};
use std::pin::pin;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt as _};
use proto::api::Capability;
use proto::error::{Error, Kind as ErrorKind};
use proto::ids::{ClusterEpoch, RequestId};
use proto::key::ClusterKey;
use proto::view::WriteResult;
use server_core::state::backup::{self, Meta};
use server_core::state::secrets::RestoredSecrets;
use server_core::state::{COMMAND_BYTES_MAX, Kind, RESTORE_BYTES_MAX};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;

use super::{Call, Caller};
use crate::cluster::{Actor, Cluster};
use crate::errors::stopping;
use crate::raft::snapshot::SNAPSHOT_CHUNK_BYTES;

/// Bytes of a backup per command. The rest is reserved for the command itself.
const RESTORE_PART_BYTES: usize = COMMAND_BYTES_MAX - (16 << 10);
/// Time for the client to send the next part of a backup.
pub const RESTORE_PART_TIMEOUT: Duration = Duration::from_secs(60);
/// Queued parts of a backup download: one being sent and one ready.
const SAVE_PARTS_QUEUED: usize = 2;
/// How long the response to a restore waits for the next leader epoch.
const RESTORE_LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum attempts to propose a part whose outcome is unknown. Together they outlast an election.
const MAX_PROPOSE_ATTEMPTS: u32 = 10;
const PROPOSE_RETRY_DELAY: Duration = Duration::from_millis(300);

/// Streams a backup of the current state. The stream is produced at the reader's pace and does not block
/// writes.
///
/// # Errors
/// `forbidden`, or `unavailable` if this server has no state yet.
pub async fn save_snapshot(
    cluster: &Cluster,
    caller: &Caller,
) -> Result<impl Stream<Item = Result<Bytes, Error>> + Send + use<>, Error> {
    caller.require(Capability::Admin)?;
    let (state, now) = (cluster.snapshot(), cluster.now());
    if state.epochs.current.is_none() {
        return Err(Error::unavailable("this server is not part of a cluster yet")
            .hint("run `minijob server members` to see which servers are down"));
    }
    if cluster.confirm_leadership().await.is_ok() {
        cluster.audit(caller, "snapshot save", "").await?;
    } else {
        // A stale backup must work without a quorum, when nothing can be committed.
        tracing::warn!(actor = caller.actor, source = ?caller.source, "saving a stale snapshot");
        cluster.audit_later(Actor::from(caller).entry("snapshot save", "stale"));
    }
    let (parts, queue) = mpsc::channel(SAVE_PARTS_QUEUED);
    tokio::task::spawn_blocking(move || {
        let out = PartWriter { parts: parts.clone(), part: BytesMut::new() };
        let end = backup::write(&state, &Meta::new(&state, now), out).and_then(|mut out| out.flush());
        if let Err(error) = end {
            // If the send fails, the client has disconnected and there is nobody to notify.
            let error = Error::internal(format!("cannot write the snapshot: {error}"));
            parts.blocking_send(Err(error)).ok();
        }
    });
    Ok(ReceiverStream::new(queue))
}

/// A writer that sends its output to a channel in fixed-size parts.
struct PartWriter {
    parts: mpsc::Sender<Result<Bytes, Error>>,
    part: BytesMut,
}

impl Write for PartWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(SNAPSHOT_CHUNK_BYTES - self.part.len());
        self.part.extend_from_slice(&bytes[..taken]);
        if self.part.len() == SNAPSHOT_CHUNK_BYTES {
            self.flush()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        let part = self.part.split().freeze();
        let gone = |_| io::Error::from(io::ErrorKind::BrokenPipe);
        if part.is_empty() { Ok(()) } else { self.parts.blocking_send(Ok(part)).map_err(gone) }
    }
}

pub struct RestoreOptions {
    pub force: bool,
    /// Keys that the backup may need in addition to this server's own.
    pub old_keys: Vec<ClusterKey>,
    pub discard_secrets: bool,
}

/// Replaces the cluster state with the uploaded backup, under a new cluster epoch, and waits for the next
/// leader epoch. A repeated request ID restores only once.
///
/// # Errors
/// `forbidden`, `too_large`, `invalid` if the backup is incomplete, `conflict` if another restore has
/// started, `refused` if a different cluster's backup would overwrite jobs and `force` is not set or if its
/// secrets cannot be decrypted, or any write error. The state is unchanged after an error, except after
/// `unavailable`. In that case, retry with the same request ID.
pub async fn restore_snapshot(
    call: Call<'_>,
    RestoreOptions { force, old_keys, discard_secrets }: RestoreOptions,
    parts: impl Stream<Item = Result<Bytes, Error>> + Send,
) -> Result<WriteResult, Error> {
    let Call { context, cluster, caller, request, .. } = call;
    caller.require(Capability::Admin)?;
    // Derive both from the request ID, so that a retry produces the same command.
    let (epoch, upload) = ((request.0 >> 64) as u64, request.0 as u64);
    let bytes = stage(cluster, caller, upload, parts).await?;
    if bytes == 0 {
        return Err(Error::invalid("no snapshot was received"));
    }
    let (state, store) = (cluster.snapshot(), context.secret_store.clone());
    let adopt = move || match state.staging.as_ref().map(|staging| backup::read(staging.reader())) {
        _ if discard_secrets => Ok(RestoredSecrets::Discarded),
        Some(Ok(backup)) => store.adopt(&state, &backup.state, &old_keys),
        // The command is rejected with the reason.
        _ => Ok(RestoredSecrets::Unchanged),
    };
    let secrets = tokio::task::spawn_blocking(adopt).await.map_err(|_| stopping())??;
    let restore = Kind::Restore { upload, bytes, cluster_epoch: ClusterEpoch(epoch.max(1)), force, secrets };
    let done = call.write(restore).await?;
    wait_for_leader_epoch(cluster).await;
    Ok(done)
}

/// Writes the parts to the Raft log and returns their total size.
async fn stage(
    cluster: &Cluster,
    caller: &Caller,
    upload: u64,
    parts: impl Stream<Item = Result<Bytes, Error>> + Send,
) -> Result<u64, Error> {
    let mut parts = pin!(parts);
    let mut buffer = BytesMut::new();
    let mut offset = 0;
    loop {
        let next = timeout(RESTORE_PART_TIMEOUT, parts.next()).await;
        let next = next.map_err(|_| Error::invalid("timed out waiting for the next part of the snapshot"))?;
        let is_last = next.is_none();
        buffer.extend_from_slice(&next.transpose()?.unwrap_or_default());
        if offset + buffer.len() as u64 > RESTORE_BYTES_MAX {
            let message = format!("the snapshot exceeds the limit of {RESTORE_BYTES_MAX} bytes");
            return Err(Error::too_large(message));
        }
        while buffer.len() >= RESTORE_PART_BYTES || is_last && !buffer.is_empty() {
            let data = buffer.split_to(buffer.len().min(RESTORE_PART_BYTES)).freeze();
            let length = data.len() as u64;
            propose(cluster, caller, &Kind::RestoreChunk { upload, offset, data }).await?;
            offset += length;
        }
        if is_last {
            return Ok(offset);
        }
    }
}

/// Proposes a part, retrying while the outcome is unknown. Applying a part twice has no effect.
async fn propose(cluster: &Cluster, caller: &Caller, part: &Kind) -> Result<(), Error> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        match cluster.write(caller, RequestId::default(), part.clone()).await {
            Ok(_) => return Ok(()),
            Err(error) if error.kind == ErrorKind::Unavailable && attempts < MAX_PROPOSE_ATTEMPTS => {
                tokio::time::sleep(PROPOSE_RETRY_DELAY).await;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Waits until this server leads the restored cluster, so that the next request is served without delay. A
/// timeout is not an error, because another server may have become the leader.
async fn wait_for_leader_epoch(cluster: &Cluster) {
    let mut epochs = cluster.leader_epochs();
    let established = async {
        while cluster.leader_epoch().is_none() {
            if epochs.changed().await.is_err() {
                return;
            }
        }
    };
    timeout(RESTORE_LEADER_TIMEOUT, established).await.ok();
}
