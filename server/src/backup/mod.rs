//! Backup files. They are written atomically, are readable only by their owner, and replace an existing file
//! only on request.

pub mod bucket;
pub mod scheduled;
pub mod uploads;

use std::fs::File;
use std::io::{self, BufReader, Write};
use std::path::{Path, PathBuf};

use server_core::state::backup::{self, Backup};
use tempfile::NamedTempFile;

use crate::raft::sync_parent;

/// Suffix of a backup file that is still being written. Its name also starts with a dot.
const TEMP_SUFFIX: &str = ".tmp";

#[derive(Debug, thiserror::Error)]
#[error("cannot read snapshot {}: {source}", path.display())]
pub struct ReadError {
    pub path: PathBuf,
    pub source: backup::Error,
}

/// Reads a backup file and verifies its integrity.
///
/// # Errors
/// [`ReadError`] if the file is unreadable, corrupt or not a supported backup.
pub fn read(path: &Path) -> Result<Backup, ReadError> {
    let unusable = |source| ReadError { path: path.to_owned(), source };
    let file = File::open(path).map_err(|error| unusable(backup::Error::Io(error)))?;
    backup::read(BufReader::new(file)).map_err(unusable)
}

/// Writes a backup to a temporary file next to its destination. Dropping it without [`BackupWriter::commit`]
/// removes the file.
#[derive(Debug)]
pub struct BackupWriter {
    file: NamedTempFile,
    path: PathBuf,
    replace: bool,
}

impl BackupWriter {
    /// Starts a backup file at `path`. An existing file is replaced only if `replace` is set.
    ///
    /// # Errors
    /// [`io::ErrorKind::AlreadyExists`] if the file exists and `replace` is not set, or an I/O error from
    /// creating the temporary file.
    pub fn create(path: &Path, replace: bool) -> io::Result<Self> {
        let name = path.file_name().ok_or_else(|| io::Error::from(io::ErrorKind::IsADirectory))?;
        if path.is_dir() {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        // `commit` checks this again. Checking now fails before a large backup is written.
        if !replace && path.symlink_metadata().is_ok() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let prefix = format!(".{}.", name.to_string_lossy());
        let directory = path.parent().unwrap_or(path);
        let file = tempfile::Builder::new().prefix(&prefix).suffix(TEMP_SUFFIX).tempfile_in(directory)?;
        Ok(Self { file, path: path.to_owned(), replace })
    }

    /// Reads back the written data and verifies its integrity.
    ///
    /// # Errors
    /// [`backup::Error`] if the data is not a valid backup.
    pub fn verify(&self) -> Result<Backup, backup::Error> {
        let file = self.file.reopen().map_err(backup::Error::Io)?;
        backup::read(BufReader::new(file))
    }

    /// Syncs the file and moves it to its destination. Returns its size in bytes.
    ///
    /// # Errors
    /// [`io::ErrorKind::AlreadyExists`] if the destination was created in the meantime and must not be
    /// replaced, or any I/O error.
    pub fn commit(self) -> io::Result<u64> {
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

/// Returns whether a file name is that of an unfinished scheduled backup.
#[must_use]
pub fn is_unfinished(name: &str) -> bool {
    name.starts_with(".minijob-") && name.ends_with(TEMP_SUFFIX)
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
        backup::write(&state, &Meta::new(&state, Default::default()), file).unwrap();
    }

    #[test]
    fn committed_backup_is_readable_only_by_owner() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.snapshot");
        let mut file = BackupWriter::create(&path, false).unwrap();
        fill(&mut file);
        assert!(!path.exists());
        file.verify().unwrap();
        let size = file.commit().unwrap();
        let found = std::fs::metadata(&path).unwrap();
        assert_eq!((found.len(), found.permissions().mode() & 0o777), (size, 0o600));
        assert_eq!(names(dir.path()), ["a.snapshot"]);
        read(&path).unwrap();
    }

    #[test]
    fn existing_file_is_replaced_only_on_request() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.snapshot");
        let mut late = BackupWriter::create(&path, false).unwrap();
        fill(&mut late);
        std::fs::write(&path, "mine").unwrap();
        let exists = io::ErrorKind::AlreadyExists;
        assert_eq!(BackupWriter::create(&path, false).unwrap_err().kind(), exists);
        assert_eq!(late.commit().unwrap_err().kind(), exists);
        assert_eq!(std::fs::read(&path).unwrap(), b"mine");
        let mut file = BackupWriter::create(&path, true).unwrap();
        fill(&mut file);
        file.commit().unwrap();
        read(&path).unwrap();
        assert_eq!(names(dir.path()), ["a.snapshot"]);
    }

    #[test]
    fn uncommitted_backup_is_recognizable_and_removed_on_drop() {
        let dir = tempfile::tempdir().unwrap();
        let file = BackupWriter::create(&dir.path().join("minijob-a.snapshot"), false).unwrap();
        let left = names(dir.path());
        assert!(is_unfinished(&left[0]) && !is_unfinished("minijob-a.snapshot"), "{left:?}");
        assert!(matches!(file.verify(), Err(backup::Error::NotABackup)));
        drop(file);
        assert!(names(dir.path()).is_empty());
        assert!(BackupWriter::create(dir.path(), true).is_err());
    }
}
