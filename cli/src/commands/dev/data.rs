//! The data directory of `minijob dev`. A temporary directory is removed on exit.

use std::path::{Path, PathBuf};

use executor::Removal;
use proto::error::{Error, Kind};

use crate::api_client::dev_server;
use crate::daemon;

#[derive(Debug)]
pub(super) struct DataDir {
    path: PathBuf,
    is_temporary: bool,
}

impl DataDir {
    /// Opens the given directory, creating it if needed, or else creates a temporary one.
    pub(super) fn open(given: Option<&Path>) -> Result<Self, Error> {
        let failed = |path: &Path, cause: &std::io::Error| {
            let message = format!("cannot use data directory {}: {cause}", path.display());
            Error::new(Kind::Refused, message).hint("choose another directory with --data-dir")
        };
        let Some(path) = given else {
            let created = tempfile::Builder::new().prefix("minijob-dev-").tempdir();
            let temporary = created.map_err(|cause| failed(&std::env::temp_dir(), &cause))?;
            return Ok(Self { path: temporary.keep(), is_temporary: true });
        };
        daemon::check_data_dir(path)?;
        std::fs::create_dir_all(path).map_err(|cause| failed(path, &cause))?;
        // Tasks have a different working directory, so the path must be absolute.
        let path = path.canonicalize().map_err(|cause| failed(path, &cause))?;
        Ok(Self { path, is_temporary: false })
    }

    pub(super) fn server(&self) -> PathBuf {
        self.path.join("server")
    }

    pub(super) fn agent(&self) -> PathBuf {
        self.path.join("agent")
    }

    /// Returns the paths that the executor must remove if this process is killed.
    pub(super) fn removals(&self) -> Vec<Removal> {
        let directory = self.is_temporary.then(|| self.path.clone());
        let directory = directory.map(|path| Removal { path, if_contains: None });
        directory.into_iter().chain(dev_server::removal()).collect()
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
    fn only_a_temporary_directory_is_removed() {
        let data = DataDir::open(None).expect("a directory");
        let path = data.path.clone();
        std::fs::create_dir_all(data.server()).expect("made");
        data.close().expect("removed");
        assert!(!path.exists());
        let data = DataDir::open(None).expect("a directory");
        std::fs::remove_dir_all(&data.path).expect("removed before close");
        data.close().expect("an already removed directory is not an error");

        let given = tempfile::tempdir().expect("a directory");
        let data = DataDir::open(Some(&given.path().join("deep/er"))).expect("made");
        let path = data.path.clone();
        data.close().expect("nothing to do");
        assert!(path.is_dir());
    }
}
