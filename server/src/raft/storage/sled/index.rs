//! Makes the update of sled's index survive a power loss.
//!
//! At every start, sled renames a new index file (`snap.*`) into place, deletes the old one, and erases the segments that
//! only the old one needs. It never syncs the directory. A power loss can therefore keep the erasure and lose the new
//! index, and with it the log. This module depends on the order of the steps in sled 0.34.7.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::super::Error;
use crate::raft::storage::durable;

/// A copy of the old index, under a name that sled does not delete.
const BACKUP: &str = "previous_index";
/// sled reads the index whose name sorts last, and this name sorts first.
const RESTORED: &str = "snap.0";

/// Has sled write its new index without erasing anything, and makes that index durable. `open` opens the database.
pub(super) fn update(dir: &Path, open: impl FnOnce() -> Result<::sled::Db, Error>) -> Result<(), Error> {
    back_up(dir).map_err(Error::io("back up the index in", dir))?;

    // After writing the index and before erasing segments, sled deletes the blob files beyond the end of its log. It
    // cannot delete a directory with such a name, so this first open fails at that point.
    let barrier = dir.join("blobs").join(i64::MAX.to_string());
    fs::create_dir_all(&barrier).map_err(Error::io("create", &barrier))?;
    let opened = open().map(drop);
    fs::remove_dir(&barrier).map_err(Error::io("remove", &barrier))?;
    match opened {
        Err(Error::Io { source, .. }) if source.kind() == ErrorKind::IsADirectory => {}
        other => other?,
    }

    durable::sync_dir(dir).map_err(Error::io("sync", dir))?;

    let backup = dir.join(BACKUP);
    if backup.exists() {
        fs::remove_file(&backup).map_err(Error::io("remove", &backup))?;
    }
    Ok(())
}

/// Copies the index to [`BACKUP`], or restores it from there if an interrupted update has left none.
fn back_up(dir: &Path) -> io::Result<()> {
    let backup = dir.join(BACKUP);
    match newest_complete(dir)? {
        Some(index) => durable::write_file(&backup, &fs::read(index)?),
        None if backup.exists() => durable::write_file(&dir.join(RESTORED), &fs::read(backup)?),
        None => Ok(()),
    }
}

/// Returns the newest index, and removes the temporary files that sled would take for a newer one.
fn newest_complete(dir: &Path) -> io::Result<Option<PathBuf>> {
    let mut newest = None;
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "generating" || extension == "tmp") {
            fs::remove_file(path)?;
        } else if path.file_stem().is_some_and(|stem| stem == "snap") {
            newest = newest.max(Some(path));
        }
    }
    Ok(newest)
}
