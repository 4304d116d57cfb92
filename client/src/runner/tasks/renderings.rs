//! The agent's own copy of each rendering that a task has received.
//!
//! A template counts as changed when it renders differently than this copy. The file in the task directory
//! cannot serve that purpose, because the task may modify or delete it. The copies outlast an agent restart.
//! They are not synced to disk, because a reboot restarts the task.

use std::fs::DirBuilder;
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

/// The last rendering of one template, or the instances in a task's renderings. All methods block on the disk.
#[derive(Clone, Debug)]
pub struct LastRendering {
    dir: PathBuf,
    file: PathBuf,
}

impl LastRendering {
    #[must_use]
    pub fn new(dir: PathBuf, name: &str) -> Self {
        Self { file: dir.join(name), dir }
    }

    /// # Errors
    /// If there is no copy or it cannot be read.
    pub fn read(&self) -> io::Result<Vec<u8>> {
        std::fs::read(&self.file)
    }

    /// Returns whether `content` is a change. Any content is a change if there is no copy.
    ///
    /// # Errors
    /// If the copy exists but cannot be read.
    pub fn differs_from(&self, content: &[u8]) -> io::Result<bool> {
        match self.read() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
            last => Ok(last? != content),
        }
    }

    /// # Errors
    /// If the copy cannot be written.
    pub fn set(&self, content: &[u8]) -> io::Result<()> {
        // A rendering may contain secrets.
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        std::fs::write(&self.file, content)
    }

    /// Removes the copy, so that an update that is interrupted before [`Self::set`] is repeated.
    ///
    /// # Errors
    /// If the copy exists but cannot be removed.
    pub fn clear(&self) -> io::Result<()> {
        match std::fs::remove_file(&self.file) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}
