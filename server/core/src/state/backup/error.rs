//! Errors from reading a backup.

use std::io;

use super::FORMAT;
use crate::blocks::HeaderError;
use crate::state::RecordError;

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
    pub(super) fn from_io(error: io::Error) -> Self {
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
