//! The backup format: a file of [`crate::blocks`] whose metadata is a [`Meta`] and whose content is a snapshot.
//!
//! A backup is not encrypted. It holds neither the cluster key nor a token, but it does hold the environment
//! variables of jobs.

pub mod schedule;

use std::io::{self, Read, Write};

use proto::encoding::{decode, encode};
use proto::ids::{ClusterEpoch, Revision};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::blocks::{FileFormat, HeaderError};
use crate::state::{RecordError, State, read_snapshot, write_snapshot};

/// The format version that is written, and the highest that can be read.
pub const FORMAT: u32 = 1;

const MAGIC: &[u8; 8] = b"mjKEPT\r\n";
const FILE: FileFormat = FileFormat { magic: MAGIC, version: FORMAT };

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    pub cluster_epoch: ClusterEpoch,
    pub revision: Revision,
    /// When the backup was taken, by the server's clock.
    pub taken_at: Timestamp,
    /// The minijob version that wrote the backup.
    pub version: String,
    pub state_version: u32,
    /// The number of jobs, including stopped ones.
    pub jobs: u64,
    pub nodes: u64,
    /// The number of allocations, including terminal ones.
    pub allocs: u64,
}

impl Meta {
    #[must_use]
    pub fn new(state: &State, taken_at: Timestamp) -> Self {
        Self {
            cluster_epoch: state.epochs.current.unwrap_or(ClusterEpoch(0)),
            revision: state.revision,
            taken_at,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            state_version: state.cluster_version,
            jobs: state.jobs.len() as u64,
            nodes: state.nodes.len() as u64,
            allocs: state.allocs.len() as u64,
        }
    }
}

/// A fully read and verified backup.
#[derive(Clone, Debug)]
pub struct Backup {
    pub meta: Meta,
    /// The size of the serialized state in bytes.
    pub content_bytes: u64,
    pub state: State,
}

/// Writes a complete backup of `state` and returns the writer.
///
/// # Errors
/// Returns any error from `out`.
pub fn write<W: Write>(state: &State, meta: &Meta, out: W) -> io::Result<W> {
    // A staged restore upload is not part of a backup.
    let state = State { staging: None, ..state.clone() };
    let mut content = FILE.create(out, &encode(meta))?;
    write_snapshot(&state, &mut content)?;
    content.finish().map(|(out, _)| out)
}

/// Reads a backup to its end and verifies that it is complete, unmodified and has no trailing data.
///
/// # Errors
/// Returns an [`Error`] if reading fails, or if the input is not a backup, is too new, is corrupt or cannot
/// be decoded.
pub fn read<R: Read>(from: R) -> Result<Backup, Error> {
    let (meta, mut content) = FILE.open(from)?;
    let meta: Meta =
        decode(&meta).map_err(|error| Error::Corrupt(format!("cannot decode the header: {error}")))?;
    let state = read_snapshot(&mut content)?;
    // The serialized state is self-delimiting. Read once more to verify the end block that follows it.
    if content.read(&mut [0]).map_err(Error::from_io)? != 0 {
        return Err(Error::Corrupt("unexpected data after the state".to_owned()));
    }
    if state.revision != meta.revision
        || state.epochs.current.unwrap_or(ClusterEpoch(0)) != meta.cluster_epoch
    {
        return Err(Error::Corrupt("the state does not match the header".to_owned()));
    }
    Ok(Backup { meta, content_bytes: content.content_bytes(), state })
}

/// The reason why a backup cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file does not start with the magic bytes.
    #[error("the file is not a minijob snapshot")]
    NotABackup,
    /// Written by a later release.
    #[error(
        "the file was written by a newer minijob: it has format {found}, but this version reads up to {FORMAT}; upgrade minijob"
    )]
    Newer { found: u32 },
    /// The file is truncated or has been modified.
    #[error("the file is corrupt: {0}")]
    Corrupt(String),
    /// The checksums match, but the content cannot be decoded.
    #[error("cannot decode the content: {0}")]
    Content(#[source] RecordError),
    /// Reading the file failed.
    #[error("cannot read the file")]
    Io(#[source] io::Error),
}

impl Error {
    /// Converts an I/O error. `InvalidData` means that the file is corrupt.
    fn from_io(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::InvalidData => Self::Corrupt(error.to_string()),
            _ => Self::Io(error),
        }
    }
}

impl From<HeaderError> for Error {
    fn from(error: HeaderError) -> Self {
        match error {
            HeaderError::Foreign => Self::NotABackup,
            HeaderError::Newer(found) => Self::Newer { found },
            HeaderError::Io(error) => Self::from_io(error),
        }
    }
}

impl From<RecordError> for Error {
    fn from(error: RecordError) -> Self {
        match error {
            RecordError::Io(error) => Self::from_io(error),
            error => Self::Content(error),
        }
    }
}

#[cfg(test)]
mod tests;
