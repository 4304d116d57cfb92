//! Receives a snapshot into a temporary file, resumes interrupted transfers, and verifies the file before installation.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::raft::snapshot::{SNAPSHOT_RESERVE_BYTES, Snapshots, file as snapshot_file};
use crate::raft::types::{SnapshotFile, SnapshotMeta, Vote};

#[derive(Debug, thiserror::Error)]
pub(crate) enum ReceiveError {
    #[error("a newer snapshot transfer has replaced this one")]
    Superseded,
    #[error("a snapshot is being installed")]
    Busy,
    #[error("the chunk starts at offset {offset}, but {written} bytes have been received")]
    Gap { offset: u64, written: u64 },
    #[error("not enough disk space for a snapshot of {bytes} bytes; free up space in the data directory")]
    NoSpace { bytes: u64 },
    #[error("cannot write the snapshot")]
    Write(#[source] io::Error),
    #[error("the received snapshot is damaged and must be sent again")]
    Damaged(#[source] snapshot_file::Error),
}

/// Receives one snapshot at a time.
#[derive(Debug)]
pub(crate) struct Incoming {
    snapshots: Arc<Snapshots>,
    state: Mutex<ReceiveState>,
}

#[derive(Debug, Default)]
struct ReceiveState {
    /// Id of the latest transfer. Ids only increase, so chunks of an earlier transfer can be rejected.
    transfer: u64,
    receiving: Option<Receiving>,
    /// The file is being verified or installed and must not be modified.
    is_installing: bool,
}

#[derive(Clone, Debug)]
struct Receiving {
    meta: SnapshotMeta,
    vote: Vote,
    bytes: u64,
    written: u64,
    file: Arc<File>,
}

/// A completely received and verified snapshot. No new transfer can start until it is dropped.
#[derive(Debug)]
pub(crate) struct Received {
    pub(crate) meta: SnapshotMeta,
    pub(crate) vote: Vote,
    pub(crate) path: PathBuf,
    incoming: Arc<Incoming>,
}

impl Drop for Received {
    fn drop(&mut self) {
        self.incoming.state.lock().is_installing = false;
    }
}

impl Incoming {
    pub(crate) fn new(snapshots: Arc<Snapshots>) -> Self {
        Self { snapshots, state: Mutex::default() }
    }

    /// Starts a transfer, or resumes an interrupted transfer of the same snapshot. Returns the transfer id
    /// and the offset to send from.
    pub(crate) async fn begin(
        self: &Arc<Self>,
        meta: SnapshotMeta,
        vote: Vote,
        bytes: u64,
    ) -> Result<(u64, u64), ReceiveError> {
        let incoming = self.clone();
        blocking(move || {
            let mut state = incoming.state.lock();
            if state.is_installing {
                return Err(ReceiveError::Busy);
            }
            state.transfer += 1;
            let transfer = state.transfer;
            // Compare the senders too, because two servers' snapshots of the same position may differ in their bytes.
            let is_same = |partial: &&mut Receiving| {
                partial.meta == meta
                    && partial.bytes == bytes
                    && partial.vote.leader_id.node_id == vote.leader_id.node_id
            };
            if let Some(partial) = state.receiving.as_mut().filter(is_same) {
                partial.vote = vote;
                return Ok((transfer, partial.written));
            }
            if !incoming.snapshots.has_space_for(bytes.saturating_add(SNAPSHOT_RESERVE_BYTES)) {
                return Err(ReceiveError::NoSpace { bytes });
            }
            let path = incoming.snapshots.incoming().path;
            let opened = OpenOptions::new().create(true).truncate(true).write(true).open(path);
            let file = Arc::new(opened.map_err(ReceiveError::Write)?);
            state.receiving = Some(Receiving { meta, vote, bytes, written: 0, file });
            Ok((transfer, 0))
        })
        .await
    }

    /// Writes a chunk and returns the vote of the sending leader.
    pub(crate) async fn write(
        self: &Arc<Self>,
        transfer: u64,
        offset: u64,
        data: Bytes,
    ) -> Result<Vote, ReceiveError> {
        let incoming = self.clone();
        blocking(move || {
            // Hold the lock during the write, so that a newer transfer cannot start in the middle of it.
            let mut state = incoming.state.lock();
            if state.transfer != transfer {
                return Err(ReceiveError::Superseded);
            }
            let receiving = state.receiving.as_mut().ok_or(ReceiveError::Superseded)?;
            let end = offset.saturating_add(data.len() as u64);
            if offset != receiving.written || end > receiving.bytes {
                return Err(ReceiveError::Gap { offset, written: receiving.written });
            }
            receiving.file.write_all_at(&data, offset).map_err(ReceiveError::Write)?;
            receiving.written = end;
            Ok(receiving.vote)
        })
        .await
    }

    /// Verifies the received file. A damaged file is discarded and must be sent again from the start.
    pub(crate) async fn finish(self: &Arc<Self>, transfer: u64) -> Result<Received, ReceiveError> {
        let incoming = self.clone();
        blocking(move || {
            let receiving = incoming.take(transfer)?;
            let received = Received {
                meta: receiving.meta,
                vote: receiving.vote,
                path: incoming.snapshots.incoming().path,
                incoming: incoming.clone(),
            };
            let file = SnapshotFile { path: received.path.clone() };
            incoming.snapshots.check_received(&received.meta, &file).map_err(ReceiveError::Damaged)?;
            Ok(received)
        })
        .await
    }

    /// Takes the completed transfer, so that no more chunks can be written.
    fn take(&self, transfer: u64) -> Result<Receiving, ReceiveError> {
        let mut state = self.state.lock();
        if state.transfer != transfer {
            return Err(ReceiveError::Superseded);
        }
        let receiving = state.receiving.take().ok_or(ReceiveError::Superseded)?;
        if receiving.written < receiving.bytes {
            let (offset, written) = (receiving.bytes, receiving.written);
            state.receiving = Some(receiving);
            return Err(ReceiveError::Gap { offset, written });
        }
        state.is_installing = true;
        Ok(receiving)
    }
}

async fn blocking<T: Send + 'static>(
    task: impl FnOnce() -> Result<T, ReceiveError> + Send + 'static,
) -> Result<T, ReceiveError> {
    let done = tokio::task::spawn_blocking(task).await;
    done.unwrap_or_else(|panic| Err(ReceiveError::Write(io::Error::other(panic))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::testing::Sum;
    use crate::raft::types::{LeaderId, LogId};

    struct Fixture {
        _dirs: [tempfile::TempDir; 2],
        incoming: Arc<Incoming>,
        meta: SnapshotMeta,
        content: Vec<u8>,
    }

    impl Fixture {
        /// Creates a receiver and a snapshot from another server.
        fn new() -> Self {
            let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
            let last_log_id = Some(LogId::new(LeaderId { term: 1, node_id: 1 }, 9));
            let meta = SnapshotMeta { last_log_id, last_membership: Default::default() };
            let theirs = Snapshots::open(dirs[0].path()).unwrap().0;
            let path = theirs.write(&meta, &Sum { total: 1, commands: 1, index: 9 }).unwrap().path;
            let ours = Snapshots::open(dirs[1].path()).unwrap().0;
            let content = std::fs::read(path).unwrap();
            Self { _dirs: dirs, incoming: Arc::new(Incoming::new(Arc::new(ours))), meta, content }
        }

        async fn begin(&self) -> Result<(u64, u64), ReceiveError> {
            let vote = Vote::new_committed(1, 1);
            self.incoming.begin(self.meta.clone(), vote, self.content.len() as u64).await
        }

        async fn write(&self, transfer: u64, from: usize, to: usize) -> Result<Vote, ReceiveError> {
            let data = Bytes::copy_from_slice(&self.content[from..to]);
            self.incoming.write(transfer, from as u64, data).await
        }
    }

    #[tokio::test]
    async fn second_transfer_resumes_and_supersedes_the_first() {
        let fixture = Fixture::new();
        let (first, offset) = fixture.begin().await.unwrap();
        assert_eq!(offset, 0);
        fixture.write(first, 0, 10).await.unwrap();
        let gap = fixture.write(first, 12, 14).await.unwrap_err();
        assert!(matches!(gap, ReceiveError::Gap { offset: 12, written: 10 }), "{gap}");
        let (second, offset) = fixture.begin().await.unwrap();
        assert_eq!(offset, 10);
        assert!(matches!(fixture.write(first, 10, 20).await, Err(ReceiveError::Superseded)));
        assert!(
            matches!(fixture.incoming.finish(second).await, Err(ReceiveError::Gap { .. })),
            "the transfer is incomplete"
        );
        fixture.write(second, 10, fixture.content.len()).await.unwrap();
        let received = fixture.incoming.finish(second).await.unwrap();
        assert_eq!(received.meta, fixture.meta);
        assert!(
            matches!(fixture.begin().await, Err(ReceiveError::Busy)),
            "no transfer can start during the installation"
        );
        drop(received);
        assert_eq!(fixture.begin().await.unwrap().1, 0, "the next one is a new file");
    }

    #[tokio::test]
    async fn transfer_from_another_leader_restarts_from_zero() {
        let fixture = Fixture::new();
        let (transfer, _) = fixture.begin().await.unwrap();
        fixture.write(transfer, 0, 10).await.unwrap();

        let bytes = fixture.content.len() as u64;
        let begun = fixture.incoming.begin(fixture.meta.clone(), Vote::new_committed(2, 2), bytes).await;
        let (_, offset) = begun.unwrap();
        assert_eq!(offset, 0);
    }

    #[tokio::test]
    async fn damaged_snapshot_is_rejected_and_restarts_from_zero() {
        let mut fixture = Fixture::new();
        let middle = fixture.content.len() - 20;
        fixture.content[middle] ^= 1;
        let (transfer, _) = fixture.begin().await.unwrap();
        fixture.write(transfer, 0, fixture.content.len()).await.unwrap();
        assert!(matches!(fixture.incoming.finish(transfer).await, Err(ReceiveError::Damaged(_))));
        fixture.content[middle] ^= 1;
        let (transfer, offset) = fixture.begin().await.unwrap();
        assert_eq!(offset, 0);
        fixture.write(transfer, 0, fixture.content.len()).await.unwrap();
        fixture.incoming.finish(transfer).await.unwrap();
    }
}
