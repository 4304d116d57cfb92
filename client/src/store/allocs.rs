//! Stores allocation records in `DATA_DIR/allocs/<id>/record`.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use client_core::retention::{Leftovers, Usage, WORK_DIRS_MAX};
use proto::ids::AllocId;
use proto::time::Timestamp;

use super::data_dir::DataDir;
use super::file::{self, FileError};
use super::record::{Record, RecordError, VERSION};

/// Maximum size of an allocation record. A job has at most 192 KiB, and each task adds at most 4 KiB of
/// output.
const RECORD_BYTES_MAX: u64 = 1 << 20;

/// The parts of an allocation's directory whose size its tasks control.
const WORK_DIRS: [&str; 4] = ["tasks", "shared", "files", "artifacts"];

/// The allocation records of one data directory. All reads and writes block on disk I/O.
#[derive(Clone, Debug)]
pub struct AllocStore {
    dir: Arc<DataDir>,
}

#[derive(Debug, Default)]
pub struct Loaded {
    /// The valid records, ordered by ID.
    pub records: Vec<Record>,
    /// The corrupt records, which were moved aside.
    pub corrupt: Vec<Corrupt>,
}

#[derive(Debug)]
pub struct Corrupt {
    pub id: AllocId,
    /// The path at which the file is kept for inspection.
    pub moved_to: PathBuf,
    pub error: RecordError,
}

#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("cannot list {}", path.display())]
    List { path: PathBuf, source: io::Error },
    /// A record exists but cannot be read. Starting without it would lose track of running tasks.
    #[error("cannot read an allocation record")]
    Read { source: FileError },
    /// A record has a newer format. Starting without it would lose track of running tasks, which would then
    /// run twice when the servers assign them again.
    #[error(
        "{} has format {found}, but this version supports only formats up to {supported}; a newer minijob wrote it, so run that \
         version or a later one on this data directory",
        path.display()
    )]
    TooNew { path: PathBuf, found: u32, supported: u32 },
}

impl AllocStore {
    #[must_use]
    pub const fn new(dir: Arc<DataDir>) -> Self {
        Self { dir }
    }

    /// Reads all records. A corrupt record is renamed to `record.corrupt-<ms>` and does not affect the
    /// others.
    ///
    /// # Errors
    /// Fails if the directory or a record cannot be read, or if a record has a newer format. No file is
    /// renamed in that case.
    pub fn load(&self, now: Timestamp) -> Result<Loaded, LoadError> {
        let path = self.dir.allocs();
        let list = |source| LoadError::List { path: path.clone(), source };
        let mut ids = Vec::new();
        for entry in std::fs::read_dir(&path).map_err(list)? {
            let name = entry.map_err(list)?.file_name();
            ids.extend(name.to_str().and_then(|name| name.parse::<AllocId>().ok()));
        }
        ids.sort_unstable();
        let mut records = Vec::new();
        let mut corrupt = Vec::new();
        for id in ids {
            let path = self.path(id);
            let bytes = file::read(&path, RECORD_BYTES_MAX).map_err(|source| LoadError::Read { source })?;
            // The agent crashed while creating or removing this directory, so none of its tasks can be
            // running.
            let Some(bytes) = bytes else { continue };
            match Record::decode(&bytes) {
                Ok(record) if record.id == id => records.push(record),
                Ok(_) => corrupt.push((id, path, RecordError::BadHeader)),
                Err(RecordError::TooNew(found)) => {
                    return Err(LoadError::TooNew { path, found, supported: VERSION });
                }
                Err(error) => corrupt.push((id, path, error)),
            }
        }
        let set_aside = |(id, path, error): (_, PathBuf, _)| quarantine(id, &path, error, now);
        Ok(Loaded { records, corrupt: corrupt.into_iter().map(set_aside).collect() })
    }

    /// Writes a record durably, creating the allocation's directory if needed.
    ///
    /// # Errors
    /// Fails on an I/O error, in which case the old record is intact.
    pub fn save(&self, record: &Record) -> Result<(), FileError> {
        let dir = self.dir.alloc(record.id);
        if !dir.is_dir() {
            create_alloc_dir(&dir).map_err(|source| FileError::Write { path: dir, source })?;
        }
        file::replace(&self.path(record.id), &record.encode())
    }

    /// Removes an allocation's directory. The large parts are deleted before the record, so that the next agent
    /// finds them after a crash.
    ///
    /// # Errors
    /// Fails on an I/O error. Calling it again resumes the removal.
    pub fn remove(&self, id: AllocId) -> io::Result<()> {
        self.remove_work_dirs(id).and(self.remove_logs(id))?;
        proto::fs::remove_tree(&self.path(id))?;
        proto::fs::remove_tree(&self.dir.alloc(id))
    }

    /// Removes the directories to which the tasks of an allocation can write. Enters no mount point.
    ///
    /// # Errors
    /// Fails on an I/O error. Calling it again resumes the removal.
    pub fn remove_work_dirs(&self, id: AllocId) -> io::Result<()> {
        WORK_DIRS.map(|name| remove_unless_mounted(&self.dir.alloc(id).join(name))).into_iter().collect()
    }

    /// Measures the files of an allocation that has ended.
    #[must_use]
    pub fn leftovers(&self, id: AllocId) -> Leftovers {
        let dir = self.dir.alloc(id);
        // A tree that is too deep, too large or unreadable is not kept.
        let work_dirs = measure(WORK_DIRS.map(|name| dir.join(name)).into());
        Leftovers {
            work_dirs: Some(work_dirs.unwrap_or(Usage { bytes: u64::MAX, inodes: u64::MAX })),
            logs: measure(vec![dir.join("logs")]).unwrap_or(WORK_DIRS_MAX),
        }
    }

    /// Removes only the logs of an allocation.
    ///
    /// # Errors
    /// Fails on an I/O error. Calling it again resumes the removal.
    pub fn remove_logs(&self, id: AllocId) -> io::Result<()> {
        proto::fs::remove_tree(&self.dir.alloc(id).join("logs"))
    }

    #[must_use]
    pub fn root(&self) -> PathBuf {
        self.dir.allocs()
    }

    #[must_use]
    pub fn alloc_dir(&self, id: AllocId) -> PathBuf {
        self.dir.alloc(id)
    }

    fn path(&self, id: AllocId) -> PathBuf {
        self.dir.alloc(id).join("record")
    }
}

/// Removes a tree. Unlike [`proto::fs::remove_tree`], it fails if the root is a mount point.
///
/// # Errors
/// The first I/O error.
pub fn remove_unless_mounted(dir: &Path) -> io::Result<()> {
    match std::fs::remove_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => Err(error),
        _ => proto::fs::remove_tree(dir),
    }
}

/// Adds up the entries below the directories, without following links. Returns `None` after an error, or if there
/// are more entries than [`WORK_DIRS_MAX`] allows.
fn measure(mut dirs: Vec<PathBuf>) -> Option<Usage> {
    let mut used = Usage::default();
    dirs.retain(|dir| dir.is_dir());
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(dir).ok()? {
            let entry = entry.ok()?;
            let meta = entry.metadata().ok()?;
            used = Usage { bytes: used.bytes + meta.blocks() * 512, inodes: used.inodes + 1 };
            if used.inodes > WORK_DIRS_MAX.inodes {
                return None;
            }
            dirs.extend(meta.is_dir().then(|| entry.path()));
        }
    }
    Some(used)
}

pub(super) fn create_alloc_dir(dir: &Path) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    // The parent is not synced. Only a power failure could lose the new directory, and that also ends all of
    // its tasks.
    std::fs::create_dir_all(dir)?;
    std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o711))
}

fn quarantine(id: AllocId, path: &Path, error: RecordError, now: Timestamp) -> Corrupt {
    let kept = path.with_file_name(format!("record.corrupt-{}", now.0));
    // If the rename fails, the file stays in place and is reported again on the next start.
    let moved_to = std::fs::rename(path, &kept).map_or_else(|_| path.to_owned(), |()| kept);
    Corrupt { id, moved_to, error }
}

/// Returns the names of the allocations in a data directory that have not ended. It changes nothing, so the agent may
/// be running. Unreadable records are left out.
#[must_use]
pub fn live_names(data_dir: &Path) -> Vec<String> {
    let dirs = std::fs::read_dir(data_dir.join("allocs")).into_iter().flatten().flatten();
    let records = dirs.filter_map(|dir| Record::decode(&std::fs::read(dir.path().join("record")).ok()?).ok());
    let live = records.filter(|record| !client_core::lifecycle::has_ended(&record.tasks));

    let mut names: Vec<String> = live.map(|record| record.spec.origin().name()).collect();
    names.sort();
    names
}

#[cfg(test)]
mod tests {
    use super::super::record::tests::record;
    use super::*;

    fn store() -> (tempfile::TempDir, AllocStore) {
        let dir = tempfile::tempdir().expect("create temp dir");
        let data = DataDir::open(dir.path()).expect("open data dir");
        (dir, AllocStore::new(Arc::new(data)))
    }

    #[test]
    fn interrupted_save_leaves_old_or_new_record() {
        let (_dir, store) = store();
        let mut new = record(3);
        // A crash before the first save leaves no record, even if the directory or a partial temporary file
        // exists.
        assert!(store.load(Timestamp(1)).expect("load").records.is_empty());
        std::fs::create_dir_all(store.alloc_dir(AllocId(3))).expect("create dir");
        assert!(store.load(Timestamp(1)).expect("load").records.is_empty());
        std::fs::write(store.alloc_dir(AllocId(3)).join(".tmp123456"), b"half").expect("write");
        assert!(store.load(Timestamp(1)).expect("load").records.is_empty());

        store.save(&new).expect("save");
        let old = new.clone();
        new.flags.stop_requested = true;
        let bytes = new.encode();
        std::fs::write(store.alloc_dir(AllocId(3)).join(".tmp123456"), &bytes[..9]).expect("write");
        assert_eq!(store.load(Timestamp(1)).expect("load").records, [old]);
        store.save(&new).expect("save");
        assert_eq!(store.load(Timestamp(1)).expect("load").records, [new]);
    }

    #[test]
    fn corrupt_record_is_quarantined_and_others_load() {
        let (_dir, store) = store();
        store.save(&record(1)).expect("save");
        store.save(&record(2)).expect("save");
        std::fs::write(store.alloc_dir(AllocId(1)).join("record"), b"MJALrubbish").expect("write");
        let loaded = store.load(Timestamp(44)).expect("load");
        assert_eq!(loaded.records, [record(2)]);
        assert_eq!(loaded.corrupt[0].id, AllocId(1));
        assert_eq!(std::fs::read(&loaded.corrupt[0].moved_to).expect("the file is kept"), b"MJALrubbish");
        assert!(store.load(Timestamp(45)).expect("load").corrupt.is_empty());
    }

    #[test]
    fn record_in_wrong_directory_is_corrupt() {
        let (_dir, store) = store();
        store.save(&record(1)).expect("save");
        std::fs::rename(store.alloc_dir(AllocId(1)), store.alloc_dir(AllocId(2))).expect("rename");
        let loaded = store.load(Timestamp(44)).expect("load");
        assert!(loaded.records.is_empty());
        assert_eq!(loaded.corrupt.len(), 1);
    }

    #[test]
    fn newer_format_fails_load_and_is_left_in_place() {
        let (_dir, store) = store();
        store.save(&record(1)).expect("save");
        std::fs::write(store.path(AllocId(1)), b"MJALrubbish").expect("write");
        store.save(&record(2)).expect("save");
        let path = store.path(AllocId(2));
        let mut bytes = record(2).encode();
        bytes[4..8].copy_from_slice(&(VERSION + 1).to_be_bytes());
        std::fs::write(&path, &bytes).expect("write");

        let error = store.load(Timestamp(44)).expect_err("a newer format must fail the load").to_string();
        assert!(error.contains(path.to_str().expect("the path is UTF-8")), "{error}");
        assert!(error.contains("format 2, but this version supports only formats up to 1"), "{error}");
        assert_eq!(std::fs::read(&path).expect("the file exists"), bytes);
        assert!(store.path(AllocId(1)).exists(), "a failed load must not move any record");
    }

    #[test]
    #[ignore = "needs root"]
    fn removal_stops_at_a_mount_point_as_root() {
        use nix::mount::{MsFlags, mount, umount};
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).expect("this test needs root");
        let none = None::<&str>;
        mount(none, "/", none, MsFlags::MS_PRIVATE | MsFlags::MS_REC, none).expect("make mounts private");
        let (dir, store) = store();
        let (volume, target) =
            (dir.path().join("volume"), store.alloc_dir(AllocId(1)).join("tasks/web/data"));
        std::fs::create_dir_all(volume.join("kept")).expect("create directory");
        std::fs::create_dir_all(&target).expect("create directory");
        mount(Some(&volume), &target, none, MsFlags::MS_BIND, none).expect("mount");
        let removed = store.remove_work_dirs(AllocId(1)).or_else(|_| store.remove(AllocId(1)));
        umount(&target).expect("unmount");
        assert!(removed.is_err() && volume.join("kept").exists());
    }

    #[test]
    fn removing_twice_is_harmless() {
        let (_dir, store) = store();
        store.save(&record(1)).expect("save");
        store.remove(AllocId(1)).expect("first removal");
        store.remove(AllocId(1)).expect("second removal");
        assert!(store.load(Timestamp(1)).expect("load").records.is_empty());
    }
}
