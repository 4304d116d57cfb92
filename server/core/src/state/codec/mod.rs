//! The disk formats: commands in the Raft log, and snapshots. Both use [`proto::encoding`], which is derived from
//! the types. `docs/design/state.md` has the rules for changing them.

mod command;
mod digest;
pub(super) mod rows;
mod snapshot;

pub(super) use command::{body_hash, decode_with_hash};
pub use command::{decode_command, encode_command};
pub use snapshot::{read_snapshot, write_snapshot};

use std::io;

use proto::encoding::DecodeError;

#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The bytes are not a command or a snapshot that this binary supports.
    #[error("cannot decode a record: {0}")]
    Decode(DecodeError),
    /// The snapshot decodes, but its parts contradict each other.
    #[error("the snapshot is inconsistent: {0}")]
    Inconsistent(&'static str),
    /// The data needs a cluster version that this binary does not support.
    #[error("written by a newer minijob: state version {found}, this binary reads up to {supported}")]
    Newer { found: u32, supported: u32 },
    /// The input ends within a value.
    #[error("the data is truncated")]
    Truncated,
    #[error("cannot read the snapshot")]
    Io(#[source] io::Error),
}

impl From<DecodeError> for RecordError {
    fn from(error: DecodeError) -> Self {
        match error.into_io() {
            Ok(error) if error.kind() == io::ErrorKind::UnexpectedEof => Self::Truncated,
            Ok(error) => Self::Io(error),
            Err(invalid) => Self::Decode(invalid),
        }
    }
}

const fn check_version(found: u32, supported: u32) -> Result<(), RecordError> {
    if found > supported { Err(RecordError::Newer { found, supported }) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
