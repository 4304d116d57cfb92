//! Marker files that tasks and tests use to communicate. The directory is world-writable, because a root
//! agent runs tasks as other users.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// A directory of marker files. It is removed together with its parent directory.
#[derive(Debug)]
pub struct Markers(PathBuf);

impl Markers {
    /// Creates the subdirectory `notes` in `dir`.
    ///
    /// # Panics
    /// If the directory cannot be created.
    #[must_use]
    pub fn new(dir: &Path) -> Self {
        let path = dir.join("notes");
        std::fs::create_dir(&path).expect("writable");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o777)).expect("set permissions");
        Self(path)
    }

    /// Returns the path of a marker file, for use in a script.
    #[must_use]
    pub fn path(&self, name: &str) -> String {
        self.0.join(name).display().to_string()
    }

    /// Creates an empty marker file that tasks can check for.
    ///
    /// # Panics
    /// If the file cannot be written.
    pub fn write(&self, name: &str) {
        std::fs::write(self.0.join(name), "").expect("writable");
    }

    /// Returns the numeric lines of a marker file, or an empty list if the file does not exist.
    #[must_use]
    pub fn numbers(&self, name: &str) -> Vec<u64> {
        let text = std::fs::read_to_string(self.0.join(name)).unwrap_or_default();
        text.lines().filter_map(|line| line.parse().ok()).collect()
    }
}
