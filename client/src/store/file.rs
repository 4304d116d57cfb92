//! Atomic writes and size-limited reads of state files, with errors that name the file.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// What went wrong with a file.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// It could not be written.
    #[error("cannot write {}", path.display())]
    Write {
        /// Which.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// It is there and could not be read.
    #[error("cannot read {}", path.display())]
    Read {
        /// Which.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
}

impl FileError {
    /// Says what failed and why, in one line.
    #[must_use]
    pub fn line(&self) -> String {
        let (Self::Write { source, .. } | Self::Read { source, .. }) = self;
        format!("{self}: {source}")
    }
}

/// Makes the content of a file `bytes`, readable by its owner only. The same call again changes nothing.
///
/// # Errors
/// When any step fails; the file then has its old content, or (only when flushing the folder failed) maybe the new one.
pub fn replace(path: &Path, bytes: &[u8]) -> Result<(), FileError> {
    proto::fs::write_atomic(path, bytes, 0o600)
        .map_err(|source| FileError::Write { path: path.to_owned(), source })
}

/// Returns the content of a file, none when there is no such file.
///
/// # Errors
/// When it is there and cannot be read, or has more than `most` bytes.
pub fn read(path: &Path, most: u64) -> Result<Option<Vec<u8>>, FileError> {
    let fail = |source| FileError::Read { path: path.to_owned(), source };
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(fail(error)),
    };
    let mut bytes = Vec::new();
    file.take(most + 1).read_to_end(&mut bytes).map_err(fail)?;
    if bytes.len() as u64 > most {
        return Err(fail(io::Error::new(
            io::ErrorKind::FileTooLarge,
            "it has more bytes than any such file",
        )));
    }
    Ok(Some(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_not_there_is_no_error_and_a_huge_one_is() {
        let dir = tempfile::tempdir().expect("a scratch folder");
        let path = dir.path().join("record");
        assert!(read(&path, 2).expect("nothing to read").is_none());
        replace(&path, b"abc").expect("it is written");
        assert!(read(&path, 2).is_err());
    }
}
