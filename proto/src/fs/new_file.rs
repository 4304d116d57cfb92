//! Writes a large file, such as a backup, atomically.

use std::fs::File;
use std::io::{self, BufReader, Write};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// A private file that is written next to its destination. Dropping it without [`NewFile::commit`]
/// removes the file.
#[derive(Debug)]
pub struct NewFile {
    file: NamedTempFile,
    path: PathBuf,
    replace: bool,
}

impl NewFile {
    /// Ends the name of an unfinished file, which also starts with a dot.
    pub const TEMP_SUFFIX: &str = ".tmp";

    /// Starts a file at `path`. An existing file is replaced only if `replace` is set.
    ///
    /// # Errors
    /// [`io::ErrorKind::AlreadyExists`] if the file exists and `replace` is not set, or an I/O error from
    /// creating the temporary file.
    pub fn create(path: &Path, replace: bool) -> io::Result<Self> {
        let name = path.file_name().ok_or_else(|| io::Error::from(io::ErrorKind::IsADirectory))?;
        if path.is_dir() {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        // `commit` checks this again. Checking now fails before a large file is written.
        if !replace && path.symlink_metadata().is_ok() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let prefix = format!(".{}.", name.to_string_lossy());
        let directory = path.parent().unwrap_or(path);
        let file =
            tempfile::Builder::new().prefix(&prefix).suffix(Self::TEMP_SUFFIX).tempfile_in(directory)?;
        Ok(Self { file, path: path.to_owned(), replace })
    }

    /// Reads back the written data.
    pub fn reader(&self) -> io::Result<BufReader<File>> {
        self.file.reopen().map(BufReader::new)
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
        File::open(Path::new(".").join(self.path.parent().unwrap_or(&self.path)))?.sync_all()?;
        Ok(size)
    }
}

impl Write for NewFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
