//! The disk formats: commands in the Raft log, and snapshots.

mod command;
mod health;
mod members;
mod outcome;
mod record;
mod settings;
mod snapshot;
mod stops;
pub(super) mod stored;

pub use command::{body_hash, body_hash_of, decode_command, encode_command};
pub use outcome::{decode_outcome, encode_outcome};
pub use snapshot::{read_snapshot, write_snapshot};

use proto::wire::BadMessage;

/// Bytes that are no command or no snapshot.
#[derive(Debug, thiserror::Error)]
pub enum BadRecord {
    /// Not protobuf, or cut off.
    #[error("the bytes are not a record")]
    Decode(#[source] prost::DecodeError),
    /// Not a command that this binary supports.
    #[error("the bytes are not a known command")]
    Command(#[from] rmp_serde::decode::Error),
    /// Protobuf that makes no sense.
    #[error("a record makes no sense")]
    Message(#[source] BadMessage),
    /// Written by a newer version.
    #[error("written by a newer minijob: state version {found}, this binary reads up to {known}")]
    Newer {
        /// The version found.
        found: u32,
        /// The newest version known.
        known: u32,
    },
    /// The bytes end before the last record, or go on after it.
    #[error("the snapshot is cut off or has bytes behind its end: {records} records were read")]
    Cut {
        /// Records read.
        records: u64,
    },
    /// The reader failed.
    #[error("the snapshot could not be read")]
    Io(#[source] std::io::Error),
}

impl From<prost::DecodeError> for BadRecord {
    fn from(error: prost::DecodeError) -> Self {
        Self::Decode(error)
    }
}

impl From<BadMessage> for BadRecord {
    fn from(error: BadMessage) -> Self {
        Self::Message(error)
    }
}

/// Writes what many parts read and nobody counts the bytes of as the document that people see.
fn json_of(value: &impl serde::Serialize) -> bytes::Bytes {
    // Only a map with keys that are no texts could fail, and none has any.
    serde_json::to_vec(value).unwrap_or_default().into()
}

fn from_json<T: serde::de::DeserializeOwned>(json: &[u8], field: &'static str) -> Result<T, BadMessage> {
    serde_json::from_slice(json).map_err(|_| BadMessage { field })
}

/// Rejects a cluster version that the reader does not support.
const fn check_version(found: u32, supported: u32) -> Result<(), BadRecord> {
    if found > supported { Err(BadRecord::Newer { found, known: supported }) } else { Ok(()) }
}

/// Returns the value, or says which field lacks one.
fn need<T>(value: Option<T>, field: &'static str) -> Result<T, BadMessage> {
    value.ok_or(BadMessage { field })
}

#[cfg(test)]
mod tests;
