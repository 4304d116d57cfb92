//! The agent's data directory: its layout, its exclusive lock and the node ID.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};
use proto::ids::{AllocId, NodeId, ParseIdError};

use super::file::{self, FileError};

const ID_FILE_BYTES: u64 = 64;

#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error("cannot create the data directory {}", path.display())]
    Create { path: PathBuf, source: io::Error },
    #[error("another agent is using the data directory {}; stop it, or choose a different directory with --data-dir", path.display())]
    InUse { path: PathBuf },
    #[error("cannot lock the data directory {}", path.display())]
    Lock { path: PathBuf, source: io::Error },
    #[error("cannot read or write the node ID")]
    NodeId { source: FileError },
    /// The files that record the node's last confirmed identity cannot be used.
    #[error("cannot check whether the node's identity has changed")]
    Identity { source: FileError },
    #[error("{} does not contain a valid node ID; restore the file, or delete it to register as a new node", path.display())]
    BadNodeId { path: PathBuf, source: ParseIdError },
}

/// An open data directory. The lock is released on drop.
#[derive(Debug)]
pub struct DataDir {
    root: PathBuf,
    _lock: Flock<File>,
}

impl DataDir {
    /// Creates the directory if needed and locks it.
    ///
    /// # Errors
    /// [`DataDirError::InUse`] if another agent holds the lock, or an I/O error from creating or locking the
    /// directory.
    pub fn open(root: &Path) -> Result<Self, DataDirError> {
        let make = |path: &Path, mode| {
            let created = DirBuilder::new().recursive(true).mode(mode).create(path);
            let set =
                created.and_then(|()| std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)));
            set.map_err(|source| DataDirError::Create { path: path.to_owned(), source })
        };
        // Tasks run as other users and must be able to traverse, but not list, these two directories.
        make(root, 0o711)?;
        // Use an absolute path, because tasks and the executor have different working directories.
        let root = &std::fs::canonicalize(root)
            .map_err(|source| DataDirError::Create { path: root.to_owned(), source })?;
        make(&root.join("allocs"), 0o711)?;
        let lock_error = |source| DataDirError::Lock { path: root.to_owned(), source };
        let lock =
            OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(root.join("lock"));
        match Flock::lock(lock.map_err(lock_error)?, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => Ok(Self { root: root.to_owned(), _lock: lock }),
            Err((_, nix::errno::Errno::EWOULDBLOCK)) => Err(DataDirError::InUse { path: root.to_owned() }),
            Err((_, errno)) => Err(lock_error(errno.into())),
        }
    }

    /// Returns the node ID, generating a random one on first use.
    ///
    /// # Errors
    /// Fails if the file cannot be read or written, or is invalid. An invalid ID is never replaced, because
    /// the running allocations would then belong to an unknown node.
    pub fn node_id(&self) -> Result<NodeId, DataDirError> {
        let path = self.root.join("node_id");
        let wrap = |source| DataDirError::NodeId { source };
        if let Some(bytes) = file::read(&path, ID_FILE_BYTES).map_err(wrap)? {
            let text = String::from_utf8_lossy(&bytes);
            return text.trim().parse().map_err(|source| DataDirError::BadNodeId { path, source });
        }
        let id = NodeId(proto::ids::random_u64());
        file::replace(&path, format!("{id}\n").as_bytes()).map_err(wrap)?;
        Ok(id)
    }

    /// Returns the absolute path of the data directory.
    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    #[must_use]
    pub fn allocs(&self) -> PathBuf {
        self.root.join("allocs")
    }

    /// Returns the directory of one allocation, which holds its record, its logs and a directory per task.
    #[must_use]
    pub fn alloc(&self, id: AllocId) -> PathBuf {
        self.allocs().join(id.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_agent_is_rejected_with_a_clear_message() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let first = DataDir::open(dir.path()).expect("open data dir");
        let error = DataDir::open(dir.path()).expect_err("the directory is locked");
        assert!(error.to_string().starts_with("another agent is using the data directory"), "{error}");
        drop(first);
        DataDir::open(dir.path()).expect("the lock was released");
    }

    #[test]
    fn node_id_is_stable_and_private() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let data = DataDir::open(dir.path()).expect("open data dir");
        let id = data.node_id().expect("generate node ID");
        assert_eq!(data.node_id().expect("read node ID"), id);
        let mode =
            std::fs::metadata(dir.path().join("node_id")).expect("the file exists").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn corrupt_node_id_is_not_replaced() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let data = DataDir::open(dir.path()).expect("open data dir");
        std::fs::write(dir.path().join("node_id"), "what").expect("write");
        assert!(matches!(data.node_id(), Err(DataDirError::BadNodeId { .. })));
    }
}
