//! Configures and opens the sled database.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ::sled::Db;

use super::super::Error;
use super::super::format::LOCK_RETRY;
use super::index;
use crate::raft::storage::durable;

/// sled's segment size. sled writes a blob file for any value larger than a quarter of it.
const SEGMENT_BYTES: usize = 8 << 20;

/// sled's page cache; the log is written once and read rarely.
const CACHE_BYTES: u64 = 2 << 20;

/// How long to wait for sled to release its lock after it was closed.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// Opens the database and syncs the files and directories that sled does not sync.
pub(super) fn open(dir: &Path) -> Result<(Db, File), Error> {
    let config = ::sled::Config::new()
        .path(dir)
        // Disable sled's background flusher, so that this store controls durability and sees every error.
        .flush_every_ms(None)
        .segment_size(SEGMENT_BYTES)
        .mode(::sled::Mode::HighThroughput)
        .cache_capacity(CACHE_BYTES);

    let path = dir.join("db");
    if path.exists() {
        index::update(dir, || open_when_unlocked(&config, dir))?;
    }
    let db = open_when_unlocked(&config, dir)?;

    let file = File::open(&path).map_err(Error::io("open", &path))?;
    for path in [dir.join("conf"), path, dir.join("blobs"), dir.to_path_buf()] {
        File::open(&path).and_then(|file| file.sync_all()).map_err(Error::io("sync", &path))?;
    }
    durable::sync_parent(dir).map_err(Error::io("sync", dir))?;
    Ok((db, file))
}

/// Opens the database, retrying while sled's lock is held. sled releases it shortly after the last handle is
/// dropped. No other process can hold it, because this process has the directory lock.
fn open_when_unlocked(config: &::sled::Config, dir: &Path) -> Result<Db, Error> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match config.open() {
            Err(::sled::Error::Io(error))
                if error.to_string().contains("could not acquire lock") && Instant::now() < deadline =>
            {
                std::thread::sleep(LOCK_RETRY);
            }
            opened => return opened.map_err(|error| convert_error("open", dir, error)),
        }
    }
}

/// Converts a sled error into a store error.
pub(super) fn convert_error(action: &'static str, dir: &Path, error: ::sled::Error) -> Error {
    let path = PathBuf::from(dir);
    match error {
        ::sled::Error::Corruption { at, .. } => {
            let location =
                at.map_or_else(|| "its configuration".to_owned(), |at| format!("its record at {at}"));
            Error::Corrupt { path, reason: format!("sled cannot read {location}") }
        }
        ::sled::Error::Io(source) => Error::Io { action, path, source },
        other => Error::Sled { action, path, source: Box::new(other) },
    }
}
