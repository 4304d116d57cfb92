//! The data directory of `supervise`: the given one, or a temporary one in the first writable location.

use std::path::{Path, PathBuf};

use executor::Removal;
use proto::error::{Error, Kind};

use crate::daemon;

/// Locations to try after the default temporary directory. A container with a read-only root usually has one
/// that is writable.
const FALLBACK_TEMP_DIRS: [&str; 3] = ["/run", "/dev/shm", "/var/tmp"];

#[derive(Debug)]
pub(super) struct DataDir {
    path: PathBuf,
    is_temporary: bool,
}

impl DataDir {
    /// Opens the given directory, creating it if needed, or else creates a temporary one.
    pub(super) fn open(given: Option<&Path>) -> Result<Self, Error> {
        match given {
            Some(path) => Self::persistent(path),
            None => Self::temporary(
                std::iter::once(std::env::temp_dir()).chain(FALLBACK_TEMP_DIRS.map(PathBuf::from)),
            ),
        }
    }

    fn persistent(path: &Path) -> Result<Self, Error> {
        daemon::check_data_dir(path)?;
        // Use a subdirectory, so that `supervise` never touches the tasks of an agent or server that shares
        // the directory.
        let path = path.join("supervise");
        let failed = |cause: std::io::Error| {
            let message = format!("cannot use data directory {}: {cause}", path.display());
            Error::new(Kind::Refused, message).hint("choose another directory with --data-dir")
        };
        std::fs::create_dir_all(&path).map_err(failed)?;
        // Tasks have a different working directory, so the path must be absolute.
        let path = path.canonicalize().map_err(failed)?;
        Ok(Self { path, is_temporary: false })
    }

    fn temporary(parents: impl Iterator<Item = PathBuf>) -> Result<Self, Error> {
        let mut errors = Vec::new();
        for parent in parents {
            match tempfile::Builder::new().prefix("minijob-supervise-").tempdir_in(&parent) {
                Ok(created) => return Ok(Self { path: created.keep(), is_temporary: true }),
                Err(cause) => {
                    let cause = cause.to_string();
                    let plain = cause.split(" at path").next().unwrap_or(&cause);
                    errors.push(format!("{}: {plain}", parent.display()));
                }
            }
        }
        let error = Error::new(Kind::Refused, "cannot create a temporary directory").details(errors);
        Err(error.hint("mount a tmpfs on /tmp, or pass a directory with --data-dir"))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether the directory is kept after exit.
    pub(super) const fn is_persistent(&self) -> bool {
        !self.is_temporary
    }

    /// Returns the paths that the executor must remove if this process is killed.
    pub(super) fn removals(&self) -> Vec<Removal> {
        let directory = self.is_temporary.then(|| self.path.clone());
        directory.map(|path| Removal { path, if_contains: None }).into_iter().collect()
    }

    /// Removes the directory if it is temporary. Fails if it cannot be removed completely.
    pub(super) fn close(self) -> Result<(), Error> {
        let remove_error = |cause| {
            let message = format!("cannot remove {}: {cause}", self.path.display());
            Error::new(Kind::Refused, message).hint("a task may have created files owned by another user")
        };
        if self.is_temporary { proto::fs::remove_tree(&self.path).map_err(remove_error) } else { Ok(()) }
    }
}

impl Drop for DataDir {
    fn drop(&mut self) {
        if self.is_temporary {
            // Only `close` reports errors.
            let _ = proto::fs::remove_tree(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn given_directory_is_kept_and_uses_a_subdirectory() {
        let given = tempfile::tempdir().expect("a directory");
        let data = DataDir::open(Some(given.path())).expect("made");
        assert!(data.path().ends_with("supervise") && data.is_persistent());
        let path = data.path().to_owned();
        data.close().expect("nothing to do");
        assert!(path.is_dir());
    }

    #[test]
    fn first_writable_location_is_used_and_cleaned_up() {
        let parent = tempfile::tempdir().expect("a directory");
        let parents = [PathBuf::from("/no/such/place"), parent.path().to_owned()];
        let data = DataDir::temporary(parents.into_iter()).expect("the second");
        assert!(data.path().starts_with(parent.path()));
        data.close().expect("removed");
        assert_eq!(std::fs::read_dir(parent.path()).expect("it is there").count(), 0);
    }

    #[test]
    fn no_writable_location_gives_a_hint() {
        let error = DataDir::temporary(std::iter::once(PathBuf::from("/no/such/place"))).expect_err("none");
        assert_eq!(error.details, ["/no/such/place: No such file or directory (os error 2)"]);
        assert!(error.hint.contains("tmpfs"), "{}", error.hint);
    }
}
