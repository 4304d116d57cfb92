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

/// An error from decoding a command or a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The bytes are not valid protobuf.
    #[error("cannot decode a record")]
    Protobuf(#[source] prost::DecodeError),
    /// Not a command that this binary supports.
    #[error("cannot decode a command")]
    Command(#[from] rmp_serde::decode::Error),
    /// The protobuf message has a missing or invalid field.
    #[error("a record has an invalid field")]
    Message(#[source] BadMessage),
    /// The data needs a cluster version that this binary does not support.
    #[error("written by a newer minijob: state version {found}, this binary reads up to {supported}")]
    Newer {
        /// The cluster version of the data.
        found: u32,
        /// The highest supported cluster version.
        supported: u32,
    },
    /// The snapshot is truncated, or its record length or record count is invalid.
    #[error("the snapshot is truncated or corrupt after {records} records")]
    Truncated {
        /// The number of records read before the error.
        records: u64,
    },
    /// The reader failed.
    #[error("cannot read the snapshot")]
    Io(#[source] std::io::Error),
}

impl From<prost::DecodeError> for RecordError {
    fn from(error: prost::DecodeError) -> Self {
        Self::Protobuf(error)
    }
}

impl From<BadMessage> for RecordError {
    fn from(error: BadMessage) -> Self {
        Self::Message(error)
    }
}

/// Encodes a value as JSON. Used for alerting data, where the encoded size does not matter.
fn to_json(value: &impl serde::Serialize) -> bytes::Bytes {
    // Serialization fails only for maps with non-string keys, and these types have none.
    serde_json::to_vec(value).unwrap_or_default().into()
}

fn from_json<T: serde::de::DeserializeOwned>(json: &[u8], field: &'static str) -> Result<T, BadMessage> {
    serde_json::from_slice(json).map_err(|_| BadMessage { field })
}

/// Encodes a value as MessagePack with field names, like a command.
fn to_msgpack(value: &impl serde::Serialize) -> bytes::Bytes {
    rmp_serde::to_vec_named(value).expect("writing a record to memory cannot fail").into()
}

fn from_msgpack<T: serde::de::DeserializeOwned>(bytes: &[u8], field: &'static str) -> Result<T, BadMessage> {
    let mut reader = rmp_serde::Deserializer::from_read_ref(bytes);
    reader.set_max_depth(command::MAX_DEPTH);
    T::deserialize(&mut reader).map_err(|_| BadMessage { field })
}

/// Rejects a cluster version that the reader does not support.
const fn check_version(found: u32, supported: u32) -> Result<(), RecordError> {
    if found > supported { Err(RecordError::Newer { found, supported }) } else { Ok(()) }
}

/// Returns the value, or an error that names the missing field.
fn require<T>(value: Option<T>, field: &'static str) -> Result<T, BadMessage> {
    value.ok_or(BadMessage { field })
}

#[cfg(test)]
mod tests;
