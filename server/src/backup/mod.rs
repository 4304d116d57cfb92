//! Backup files. They are written atomically, are readable only by their owner, and replace an existing file
//! only on request.

pub mod scheduled;

use std::fs::File;
use std::io::{self, BufReader, Write};
use std::path::{Path, PathBuf};

use server_core::state::backup::{self, Backup};
use tempfile::NamedTempFile;

use crate::raft::sync_parent;

/// What the name of a file ends with that is not whole yet; it begins with a point.
const TEMPORARY: &str = ".tmp";

/// Why a snapshot in a file cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("the snapshot {} cannot be used: {source}", path.display())]
pub struct ReadError {
    /// The file.
    pub path: PathBuf,
    /// What is wrong with it.
    pub source: backup::Error,
}

/// Reads a file and checks every byte of it.
///
/// # Errors
/// [`ReadError`].
pub fn read(path: &Path) -> Result<Backup, ReadError> {
    let unusable = |source| ReadError { path: path.to_owned(), source };
    let file = File::open(path).map_err(|error| unusable(backup::Error::Io(error)))?;
    backup::read(BufReader::new(file)).map_err(unusable)
}

/// A file that is being written, beside its place. Dropping it without [`BackupWriter::keep`] leaves nothing behind.
#[derive(Debug)]
pub struct BackupWriter {
    file: NamedTempFile,
    path: PathBuf,
    replace: bool,
}

impl BackupWriter {
    /// Begins a file; `replace`: also where there is one already.
    ///
    /// # Errors
    /// [`io::ErrorKind::AlreadyExists`] for one that is there and is not to be replaced; those of the directory.
    pub fn create(path: &Path, replace: bool) -> io::Result<Self> {
        let name = path.file_name().ok_or_else(|| io::Error::from(io::ErrorKind::IsADirectory))?;
        if path.is_dir() {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        // Looked at again when it is kept; but nobody should wait for a gigabyte to hear of it.
        if !replace && path.symlink_metadata().is_ok() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let prefix = format!(".{}.", name.to_string_lossy());
        let directory = path.parent().unwrap_or(path);
        let file = tempfile::Builder::new().prefix(&prefix).suffix(TEMPORARY).tempfile_in(directory)?;
        Ok(Self { file, path: path.to_owned(), replace })
    }

    /// Reads what was written, and checks every byte of it.
    ///
    /// # Errors
    /// [`backup::Error`].
    pub fn check(&self) -> Result<Backup, backup::Error> {
        let file = self.file.reopen().map_err(backup::Error::Io)?;
        backup::read(BufReader::new(file))
    }

    /// Puts the file in its place, durable; returns its size in bytes.
    ///
    /// # Errors
    /// [`io::ErrorKind::AlreadyExists`] when another has come there meanwhile; those of the file system.
    pub fn keep(self) -> io::Result<u64> {
        self.file.as_file().sync_all()?;
        let size = self.file.as_file().metadata()?.len();
        if self.replace {
            self.file.persist(&self.path)?;
        } else {
            self.file.persist_noclobber(&self.path)?;
        }
        sync_parent(&self.path)?;
        Ok(size)
    }
}

impl Write for BackupWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Returns whether a file of a directory of scheduled snapshots is one that a server did not finish.
#[must_use]
pub fn is_unfinished(name: &str) -> bool {
    name.starts_with(".minijob-") && name.ends_with(TEMPORARY)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use server_core::state::State;
    use server_core::state::backup::Meta;

    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<String> = std::fs::read_dir(dir)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned())
            .collect();
        names.sort();
        names
    }

    fn fill(file: &mut BackupWriter) {
        let state = State::default();
        backup::write(&state, &Meta::of(&state, Default::default()), file).unwrap();
    }

    #[test]
    fn a_file_is_there_when_it_is_kept_and_only_its_owner_reads_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.snapshot");
        let mut file = BackupWriter::create(&path, false).unwrap();
        fill(&mut file);
        assert!(!path.exists());
        file.check().unwrap();
        let size = file.keep().unwrap();
        let found = std::fs::metadata(&path).unwrap();
        assert_eq!((found.len(), found.permissions().mode() & 0o777), (size, 0o600));
        assert_eq!(names(dir.path()), ["a.snapshot"]);
        read(&path).unwrap();
    }

    #[test]
    fn one_that_is_there_is_replaced_only_if_that_is_said() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.snapshot");
        let mut late = BackupWriter::create(&path, false).unwrap();
        fill(&mut late);
        std::fs::write(&path, "mine").unwrap();
        let exists = io::ErrorKind::AlreadyExists;
        assert_eq!(BackupWriter::create(&path, false).unwrap_err().kind(), exists);
        assert_eq!(late.keep().unwrap_err().kind(), exists);
        assert_eq!(std::fs::read(&path).unwrap(), b"mine");
        let mut file = BackupWriter::create(&path, true).unwrap();
        fill(&mut file);
        file.keep().unwrap();
        read(&path).unwrap();
        assert_eq!(names(dir.path()), ["a.snapshot"]);
    }

    #[test]
    fn what_is_not_kept_leaves_nothing_and_what_was_cut_off_can_be_told() {
        let dir = tempfile::tempdir().unwrap();
        let file = BackupWriter::create(&dir.path().join("minijob-a.snapshot"), false).unwrap();
        let left = names(dir.path());
        assert!(is_unfinished(&left[0]) && !is_unfinished("minijob-a.snapshot"), "{left:?}");
        assert!(matches!(file.check(), Err(backup::Error::Foreign)));
        drop(file);
        assert!(names(dir.path()).is_empty());
        assert!(BackupWriter::create(dir.path(), true).is_err());
    }
}
