//! Raft snapshots: the directory that holds them, their file format, compaction and transfer.
//!
//! Two snapshots are kept, and the log is purged only through the older one. If the newest is damaged, the older one and
//! the log still give the whole state.

pub mod compaction;
pub mod file;
pub(super) mod receive;
pub(super) mod send;

use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::raft::codec;
use crate::raft::fsm::FsmSnapshot;
use crate::raft::snapshot::file::{self as snapshot_file, Error, Reader};
use crate::raft::storage::durable;
use crate::raft::types::{SnapshotFile, SnapshotMeta};

/// Snapshot bytes per message: half a second at 4 Mbit/s.
pub(crate) const SNAPSHOT_CHUNK_BYTES: usize = 256 << 10;

const SNAPSHOTS_KEPT: usize = 2;

/// Free disk space that a snapshot requires in addition to twice the size of the previous one.
const SNAPSHOT_RESERVE_BYTES: u64 = 64 << 20;

const EXTENSION: &str = "snapshot";
const DAMAGED: &str = "damaged";
const INCOMING: &str = "incoming.tmp";

/// Returns the bytes available to this process on the file system of `path`, or `None` if it cannot be
/// queried.
pub(crate) fn free_bytes(path: &Path) -> Option<u64> {
    let found = rustix::fs::statvfs(path).ok()?;
    Some(found.f_bavail.saturating_mul(found.f_frsize))
}

#[derive(Debug)]
pub(crate) struct Snapshots {
    dir: PathBuf,
    /// Oldest first.
    kept: Mutex<Vec<StoredSnapshot>>,
}

/// A snapshot that was intact when it was last read or written.
#[derive(Clone, Debug)]
pub(crate) struct StoredSnapshot {
    pub(crate) meta: SnapshotMeta,
    pub(crate) path: PathBuf,
    /// File size in bytes.
    pub(crate) size: u64,
}

impl StoredSnapshot {
    /// Returns the last log index in the snapshot, or `None` if it is empty.
    pub(crate) fn index(&self) -> Option<u64> {
        self.meta.last_log_id.map(|id| id.index)
    }
}

impl Snapshots {
    /// Returns whether the disk has space for another snapshot: twice the size of the last one, plus a
    /// reserve. A failed snapshot write would stop Raft.
    pub(crate) fn has_space(&self) -> bool {
        let last = self.newest().map_or(0, |stored| stored.size);
        self.has_space_for(last.saturating_mul(2).saturating_add(SNAPSHOT_RESERVE_BYTES))
    }

    /// Returns whether `bytes` bytes are free. Returns true if that is unknown.
    pub(crate) fn has_space_for(&self, bytes: u64) -> bool {
        free_bytes(&self.dir).is_none_or(|free| free >= bytes)
    }

    /// Opens the directory and verifies every snapshot. Damaged snapshots are renamed and returned as errors,
    /// because only the caller knows whether the log can replace them.
    ///
    /// # Errors
    ///
    /// [`Error::Newer`] for a snapshot in a newer format, or [`Error::Io`].
    pub(crate) fn open(dir: &Path) -> Result<(Self, Vec<Error>), Error> {
        let io = |action| move |source| Error::Io { action, path: dir.to_path_buf(), source };
        durable::create_dir(dir).map_err(io("create the directory for"))?;
        let mut paths = Vec::new();
        for entry in std::fs::read_dir(dir).map_err(io("find"))? {
            let path = entry.map_err(io("find"))?.path();
            match path.extension().and_then(|extension| extension.to_str()) {
                Some(EXTENSION) => paths.push(path),
                Some("tmp") => std::fs::remove_file(&path).map_err(io("remove an incomplete copy of"))?,
                _ => {}
            }
        }
        // The names sort by index.
        paths.sort();
        let (mut kept, mut damaged) = (Vec::new(), Vec::new());
        for path in paths {
            match check(&path) {
                Ok(stored) => kept.push(stored),
                Err(error @ Error::Damaged { .. }) => {
                    std::fs::rename(&path, path.with_extension(DAMAGED)).map_err(io("move aside"))?;
                    damaged.push(error);
                }
                Err(error) => return Err(error),
            }
        }
        Ok((Snapshots { dir: dir.to_path_buf(), kept: Mutex::new(kept) }, damaged))
    }

    pub(crate) fn newest(&self) -> Option<StoredSnapshot> {
        self.kept.lock().last().cloned()
    }

    /// Returns the highest log index that can be purged, which is that of the older kept snapshot.
    pub(crate) fn purgeable_through(&self) -> Option<u64> {
        let kept = self.kept.lock();
        if kept.len() < SNAPSHOTS_KEPT { None } else { kept.first().and_then(StoredSnapshot::index) }
    }

    /// Writes a snapshot and removes all but the newest `SNAPSHOTS_KEPT`. Blocks on disk I/O.
    pub(crate) fn write(
        &self,
        meta: &SnapshotMeta,
        frozen: &dyn FsmSnapshot,
    ) -> Result<StoredSnapshot, Error> {
        let path = self.path(meta);
        let size = snapshot_file::write(&path, &codec::encode(meta), |out| frozen.write(out))?;
        let stored = StoredSnapshot { meta: meta.clone(), path, size };
        self.add(stored.clone());
        Ok(stored)
    }

    /// Returns the fixed temporary path for a snapshot that is being received.
    pub(crate) fn incoming(&self) -> SnapshotFile {
        SnapshotFile { path: self.dir.join(INCOMING) }
    }

    /// Verifies a received snapshot. Blocks on disk I/O. A damaged snapshot that reached [`Self::install`]
    /// would stop Raft.
    pub(crate) fn check_received(
        &self,
        meta: &SnapshotMeta,
        file: &SnapshotFile,
    ) -> Result<StoredSnapshot, Error> {
        let received = check(&file.path)?;
        if received.meta == *meta {
            return Ok(received);
        }
        let reason = "its metadata differs from the announced metadata".into();
        Err(Error::Damaged { path: file.path.clone(), reason })
    }

    /// Verifies a received snapshot and adds it to the directory. Blocks on disk I/O.
    pub(crate) fn install(&self, meta: &SnapshotMeta, file: &SnapshotFile) -> Result<StoredSnapshot, Error> {
        let incoming = self.incoming();
        if file.path != incoming.path {
            let failed = |source| Error::Io { action: "copy", path: file.path.clone(), source };
            std::fs::copy(&file.path, &incoming.path).map_err(failed)?;
        }
        let received = self.check_received(meta, &incoming)?;
        let path = self.path(meta);
        std::fs::File::open(&incoming.path)
            .and_then(|file| file.sync_all())
            .and_then(|()| std::fs::rename(&incoming.path, &path))
            .and_then(|()| durable::sync_dir(&self.dir))
            .map_err(|source| Error::Io { action: "install", path: path.clone(), source })?;
        let stored = StoredSnapshot { path, ..received };
        self.add(stored.clone());
        Ok(stored)
    }

    fn path(&self, meta: &SnapshotMeta) -> PathBuf {
        let (term, next_index) = meta.last_log_id.map_or((0, 0), |id| (id.leader_id.term, id.index + 1));
        self.dir.join(format!("{next_index:016x}-{term:x}.{EXTENSION}"))
    }

    fn add(&self, stored: StoredSnapshot) {
        let mut kept = self.kept.lock();
        kept.retain(|other| other.path != stored.path);
        kept.push(stored);
        kept.sort_by_key(|stored| stored.meta.last_log_id);
        while kept.len() > SNAPSHOTS_KEPT {
            let old = kept.remove(0);
            if let Err(error) = std::fs::remove_file(&old.path) {
                tracing::warn!(path = %old.path.display(), %error, "cannot remove an old snapshot");
            }
        }
    }
}

/// Verifies a snapshot by reading it to the end.
fn check(path: &Path) -> Result<StoredSnapshot, Error> {
    let mut reader = Reader::open(path)?;
    let meta = codec::decode::<SnapshotMeta>(reader.meta());
    let meta =
        meta.map_err(|error| Error::Damaged { path: path.to_path_buf(), reason: error.to_string() })?;
    reader.drain()?;
    let size = std::fs::metadata(path).map_or(0, |metadata| metadata.len());
    Ok(StoredSnapshot { meta, path: path.to_path_buf(), size })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::testing::Sum;
    use crate::raft::types::{LeaderId, LogId};

    fn meta(index: u64) -> SnapshotMeta {
        let last_log_id = Some(LogId::new(LeaderId { term: 1, node_id: 1 }, index));
        SnapshotMeta { last_log_id, last_membership: Default::default() }
    }

    fn write(snapshots: &Snapshots, index: u64) -> PathBuf {
        snapshots.write(&meta(index), &Sum { total: index, commands: 1, index }).unwrap().path
    }

    #[test]
    fn two_are_kept_and_the_older_one_bounds_the_purge() {
        let dir = tempfile::tempdir().unwrap();
        let (snapshots, damaged) = Snapshots::open(dir.path()).unwrap();
        assert!(damaged.is_empty() && snapshots.newest().is_none());
        write(&snapshots, 9);
        assert_eq!(snapshots.purgeable_through(), None);
        write(&snapshots, 16);
        write(&snapshots, 300);
        assert_eq!(snapshots.purgeable_through(), Some(16));
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2);
        let (snapshots, _) = Snapshots::open(dir.path()).unwrap();
        assert_eq!(snapshots.newest().unwrap().meta, meta(300));
        assert_eq!(snapshots.purgeable_through(), Some(16));
    }

    #[test]
    fn damaged_snapshot_is_moved_aside_and_previous_is_used() {
        let dir = tempfile::tempdir().unwrap();
        let (snapshots, _) = Snapshots::open(dir.path()).unwrap();
        write(&snapshots, 1);
        let path = write(&snapshots, 2);
        let mut bytes = std::fs::read(&path).unwrap();
        let last = bytes.len() - 20;
        bytes[last] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        let (snapshots, damaged) = Snapshots::open(dir.path()).unwrap();
        assert!(matches!(damaged[..], [Error::Damaged { .. }]), "{damaged:?}");
        assert_eq!(snapshots.newest().unwrap().meta, meta(1));
        assert!(path.with_extension(DAMAGED).exists());
    }

    #[test]
    fn incomplete_snapshot_is_removed_on_open() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("0000000000000001-1.tmp"), b"half").unwrap();
        let (snapshots, damaged) = Snapshots::open(dir.path()).unwrap();
        assert!(damaged.is_empty() && snapshots.newest().is_none());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
