//! The backup format: the whole state as one byte stream.
//!
//! ```text
//! 0   magic       8 bytes "mjKEPT\r\n"
//! 8   format      u32
//! 12  meta length u32
//! 16  meta crc32  u32   of bytes 8 to 16 and the metadata
//! 20  metadata: see `Meta`
//! ..  blocks (`blocks.rs`): the output of `write_snapshot`
//! ```
//!
//! Numbers are little-endian. The header does not depend on the bytes after it, so a server can stream a
//! backup. A backup is not encrypted. It holds neither the cluster key nor a token, but it does hold the
//! environment variables of jobs.

mod error;
mod reader;
mod writer;

/// Timing and retention of scheduled backups.
pub mod schedule;

pub use error::Error;
pub use reader::{Backup, read};
pub use writer::write;

use proto::ids::{ClusterEpoch, Revision};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::state::State;

/// The format version that is written, and the highest that can be read.
pub const FORMAT: u32 = 1;

const MAGIC: &[u8; 8] = b"mjKEPT\r\n";
const HEADER_BYTES: usize = 20;

/// The metadata in the header of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    /// The cluster epoch of the saved state.
    pub cluster_epoch: ClusterEpoch,
    /// The revision of the saved state.
    pub revision: Revision,
    /// When the backup was taken, by the server's clock.
    pub taken_at: Timestamp,
    /// The minijob version that wrote the backup.
    pub version: String,
    /// The cluster version of the saved state.
    pub state_version: u32,
    /// The number of jobs, including stopped ones.
    pub jobs: u64,
    pub nodes: u64,
    /// The number of allocations, including terminal ones.
    pub allocs: u64,
}

impl Meta {
    /// Returns the metadata for a backup of `state`.
    #[must_use]
    pub fn new(state: &State, taken_at: Timestamp) -> Self {
        Self {
            cluster_epoch: state.cluster_epoch.unwrap_or(ClusterEpoch(0)),
            revision: state.revision,
            taken_at,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            state_version: state.cluster_version,
            jobs: state.jobs.len() as u64,
            nodes: state.nodes.iter().count() as u64,
            allocs: state.allocs.len() as u64,
        }
    }
}

fn checksum(header: &[u8; HEADER_BYTES], meta: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&header[8..16]);
    hasher.update(meta);
    hasher.finalize()
}

#[cfg(test)]
mod tests;
