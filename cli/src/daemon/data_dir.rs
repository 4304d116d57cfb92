//! The data directory of `dev` and `supervise`: the given one, or a temporary one that is removed on exit.

use std::path::{Path, PathBuf};

use executor::Removal;
use proto::error::Error;

/// Locations to try after the default temporary directory. A container with a read-only root usually has one
/// that is writable.
const FALLBACK_TEMP_DIRS: [&str; 3] = ["/run", "/dev/shm", "/var/tmp"];

#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    is_temporary: bool,
}

impl DataDir {
    /// Opens the given directory, creating it if needed, or else creates a temporary one.
    pub fn for_dev(given: Option<&Path>) -> Result<Self, Error> {
        let Some(path) = given else {
            let created = tempfile::Builder::new().prefix("minijob-dev-").tempdir();
            let temporary = created.map_err(|cause| unusable(&std::env::temp_dir(), &cause))?;
            return Ok(Self { path: temporary.keep(), is_temporary: true });
        };
        check_data_dir(path)?;
        Self::persistent(path)
    }

    /// Like [`Self::for_dev`], but a temporary directory is created in the first writable location.
    pub fn for_supervise(given: Option<&Path>) -> Result<Self, Error> {
        let Some(path) = given else {
            let fallbacks = FALLBACK_TEMP_DIRS.map(PathBuf::from);
            return Self::temporary(std::iter::once(std::env::temp_dir()).chain(fallbacks));
        };
        check_data_dir(path)?;
        // Use a subdirectory, so that `supervise` never touches the tasks of an agent or server that shares
        // the directory.
        Self::persistent(&path.join("supervise"))
    }

    fn persistent(path: &Path) -> Result<Self, Error> {
        let failed = |cause| unusable(path, &cause);
        std::fs::create_dir_all(path).map_err(failed)?;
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
        let error = Error::refused("cannot create a temporary directory").details(errors);
        Err(error.hint("mount a tmpfs on /tmp, or pass a directory with --data-dir"))
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub const fn is_persistent(&self) -> bool {
        !self.is_temporary
    }

    /// Returns the paths that the executor must remove if this process is killed.
    pub fn removals(&self) -> Vec<Removal> {
        let directory = self.is_temporary.then(|| self.path.clone());
        directory.map(|path| Removal { path, if_contains: None }).into_iter().collect()
    }

    /// Removes the directory if it is temporary. Fails if it cannot be removed completely.
    pub fn close(self) -> Result<(), Error> {
        let remove_error = |cause| {
            let message = format!("cannot remove {}: {cause}", self.path.display());
            Error::refused(message).hint("a task may have created files owned by another user")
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

/// Checks that `path` is a directory or could be created as one.
///
/// # Errors
/// `Kind::Invalid` if the path or one of its ancestors is a file.
pub fn check_data_dir(path: &Path) -> Result<(), Error> {
    let file = path.ancestors().find(|part| part.exists()).filter(|part| !part.is_dir());
    let Some(file) = file else { return Ok(()) };
    let consequence =
        if file == path { String::new() } else { format!(", so {} cannot be created in it", path.display()) };
    let message = format!("{} is a file{consequence}: a directory is needed", file.display());
    Err(Error::invalid(message).hint("pass a directory with --data-dir; it is created if it does not exist"))
}

fn unusable(path: &Path, cause: &std::io::Error) -> Error {
    let message = format!("cannot use data directory {}: {cause}", path.display());
    Error::refused(message).hint("choose another directory with --data-dir")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_temporary_directory_is_removed() {
        let data = DataDir::for_dev(None).expect("a directory");
        let path = data.path.clone();
        std::fs::create_dir_all(path.join("server")).expect("made");
        data.close().expect("removed");
        assert!(!path.exists());
        let data = DataDir::for_dev(None).expect("a directory");
        std::fs::remove_dir_all(&data.path).expect("removed before close");
        data.close().expect("an already removed directory is not an error");

        let given = tempfile::tempdir().expect("a directory");
        let data = DataDir::for_dev(Some(&given.path().join("deep/er"))).expect("made");
        let path = data.path.clone();
        data.close().expect("nothing to do");
        assert!(path.is_dir());
    }

    #[test]
    fn given_directory_is_kept_and_uses_a_subdirectory() {
        let given = tempfile::tempdir().expect("a directory");
        let data = DataDir::for_supervise(Some(given.path())).expect("made");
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
