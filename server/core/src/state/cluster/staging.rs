//! The chunks of a backup that is being restored. They are part of the state, so every server has them.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::encoding::binary_list;
use proto::error::Kind as ErrorKind;
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::state::Rejection;

/// Maximum size of a backup to restore. Every server holds it in memory and in its log. A million allocations
/// need less.
pub const RESTORE_BYTES_MAX: u64 = 1 << 30;

/// How long an upload is kept after its last chunk arrived. Clients retry within seconds.
pub const IDLE_TIMEOUT: Duration = Duration::from_mins(10);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Staging {
    pub(in crate::state) upload: u64,
    pub(in crate::state) updated_at: Timestamp,
    #[serde(with = "binary_list")]
    chunks: Arc<[Bytes]>,
}

impl Staging {
    #[must_use]
    pub fn new(upload: u64, updated_at: Timestamp) -> Self {
        Self { upload, updated_at, chunks: Arc::default() }
    }

    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.chunks.iter().map(|chunk| chunk.len() as u64).sum()
    }

    /// Returns whether no chunk has arrived within the idle timeout.
    #[must_use]
    pub fn is_abandoned(&self, now: Timestamp) -> bool {
        now.since(self.updated_at) > IDLE_TIMEOUT
    }

    /// Appends the next chunk. A duplicate chunk is ignored.
    ///
    /// # Errors
    /// Rejects a chunk that is empty, does not start at the end of the upload, or makes the upload larger
    /// than `RESTORE_BYTES_MAX`.
    pub fn append(&mut self, offset: u64, data: Bytes, now: Timestamp) -> Result<(), Rejection> {
        let length = data.len() as u64;
        let received = self.bytes();
        if length == 0 {
            return Err(Rejection::invalid("snapshot chunk is empty"));
        }
        if offset.saturating_add(length) <= received {
            return Ok(());
        }
        if offset != received {
            let message = format!("a snapshot chunk is missing: expected offset {received}, got {offset}");
            return Err(Rejection::conflict(message).hint("start the restore again"));
        }
        if received + length > RESTORE_BYTES_MAX {
            let message = format!("the snapshot exceeds the limit of {RESTORE_BYTES_MAX} bytes");
            return Err(Rejection::new(ErrorKind::TooLarge, message));
        }
        self.chunks = self.chunks.iter().cloned().chain([data]).collect();
        self.updated_at = now;
        Ok(())
    }

    /// Returns a reader over the concatenated chunks.
    pub fn reader(&self) -> impl Read {
        ChunkReader { rest: self.chunks.iter(), chunk: &[] }
    }
}

struct ChunkReader<'s> {
    rest: std::slice::Iter<'s, Bytes>,
    chunk: &'s [u8],
}

impl Read for ChunkReader<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let Some(next) = self.rest.next() else { return Ok(0) };
            self.chunk = next;
        }
        self.chunk.read(out)
    }
}
