//! Durable storage for the Raft log and the vote.
//!
//! A [`LogStore`] is synchronous and is owned by the [`writer`] thread. It stores bytes by index and knows nothing about
//! terms or commands, which keeps it small enough to test with simulated power loss.

pub(super) mod durable;
pub mod format;
mod high_water_mark;
pub(super) mod log;
mod sled;
pub mod writer;

#[cfg(test)]
mod tests;

use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;

/// The largest record that the store accepts, with ample space for a full entry or a large membership.
pub(crate) const RECORD_BYTES_MAX: usize = 4 << 20;

/// The index range and metadata of a log store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// Index of the first entry present.
    pub first: Option<u64>,
    /// Index of the last entry present.
    pub last: Option<u64>,
    /// The last value passed to `save_vote`.
    pub vote: Option<Bytes>,
    /// The last value passed to `save_committed`.
    pub committed: Option<Bytes>,
    /// The last arguments passed to `purge_through`.
    pub purged: Option<(u64, Bytes)>,
}

impl State {
    /// The index the next entry must have, or `None` when any index may be first.
    pub fn next_index(&self) -> Option<u64> {
        self.last.or(self.purged.as_ref().map(|(index, _)| *index)).map(|index| index + 1)
    }
}

/// The disk usage of a log store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Total size of the stored records in bytes.
    pub log_bytes: u64,
    /// Number of blob files that sled wrote outside its log. Always 0 unless records are split incorrectly.
    pub blobs: u64,
}

/// A durable log with a single writer.
///
/// Writes are visible to `read` and `state` immediately and in call order, and are durable once `sync`
/// returns. After a power loss, the store reflects a prefix of the calls that includes every call before the
/// last `sync`. After any error, writes and syncs fail until the store is reopened.
pub trait LogStore: Send {
    /// Appends records with consecutive indexes. `first_index` must directly follow the last stored or purged
    /// entry. A log that has never held or purged an entry accepts any index.
    fn append(&mut self, first_index: u64, records: &[Bytes]) -> Result<(), Error>;

    fn save_vote(&mut self, vote: &[u8]) -> Result<(), Error>;

    /// Stores the committed log id. Callers do not wait for it to be durable.
    fn save_committed(&mut self, committed: &[u8]) -> Result<(), Error>;

    /// Removes all entries from `index` on, if there are any.
    fn truncate_from(&mut self, index: u64) -> Result<(), Error>;

    /// Removes all entries up to and including `index`, and stores `last_purged`. The log can continue after
    /// `index` even if it never held that entry. Does nothing if `index` is already purged.
    fn purge_through(&mut self, index: u64, last_purged: &[u8]) -> Result<(), Error>;

    /// Returns the stored entries in `range`, in order, up to a total of `max_bytes`. The first entry is
    /// returned regardless of its size.
    fn read(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<Bytes>, Error>;

    fn state(&self) -> State;

    /// Makes everything written so far durable.
    fn sync(&mut self) -> Result<(), Error>;

    fn usage(&self) -> Usage;
}

/// Opens the store in `dir`, creating it if the directory is empty or missing.
///
/// # Errors
///
/// [`Error::Unsupported`] if another version wrote the directory, [`Error::Locked`] if another process has it
/// open, [`Error::Corrupt`] if it is damaged, and [`Error::Io`] or [`Error::Sled`] if the disk or the
/// database fails. The directory's content is unchanged in all cases.
pub fn open(dir: &Path) -> Result<Box<dyn LogStore>, Error> {
    let open = || sled::Store::open(format::lock_dir(dir)?);
    let store = match open() {
        Err(Error::Corrupt { path, reason }) if !high_water_mark::exists(dir) => {
            // No data was ever synced, so the power must have failed while the store was being created.
            // Create it again.
            tracing::warn!(path = %path.display(), reason, "the first start was interrupted; creating the log store again");
            format::set_aside(dir)?;
            open()?
        }
        opened => opened?,
    };
    Ok(Box::new(high_water_mark::MarkedStore::open(dir, Box::new(store))?))
}

/// An error opening, reading or writing a log store.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file operation failed.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        path: PathBuf,
        source: std::io::Error,
    },
    /// The database failed.
    #[error("cannot {action} the database {}", path.display())]
    Sled {
        /// The operation that failed.
        action: &'static str,
        /// The database directory.
        path: PathBuf,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The directory was written by another version.
    #[error("{} has format {found}, but this minijob reads only format {supported}; use the version that wrote it", path.display())]
    Unsupported {
        /// The format file.
        path: PathBuf,
        /// The format version that the file specifies.
        found: u32,
        /// The format that this binary reads.
        supported: u32,
    },
    /// Another process uses the directory.
    #[error("{} is in use by another process", path.display())]
    Locked {
        /// The lock file.
        path: PathBuf,
    },
    /// Previously synced data is damaged or missing.
    #[error(
        "{} is damaged: {reason}; move the whole data directory aside and let this server join again as a new one",
        path.display()
    )]
    Corrupt {
        /// The damaged file or directory.
        path: PathBuf,
        /// A description of the damage and its location.
        reason: String,
    },
    /// The caller violated the `LogStore` contract. Nothing was changed.
    #[error("invalid log store operation: {reason}")]
    Misuse {
        /// A description of the invalid operation.
        reason: String,
    },
    /// An earlier write failed, so the state on disk is unknown until the store is reopened.
    #[error("the log store failed earlier and must be reopened")]
    Failed,
}

impl Error {
    /// Returns a function for `map_err` that wraps an I/O error.
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Error {
        let path = path.to_path_buf();
        move |source| Error::Io { action, path, source }
    }

    pub(crate) fn corrupt(path: &Path, reason: impl Into<String>) -> Error {
        Error::Corrupt { path: path.to_path_buf(), reason: reason.into() }
    }
}

/// Checks an append against the contract before anything is written.
fn check_append(state: &State, first_index: u64, records: &[Bytes]) -> Result<(), Error> {
    if let Some(next) = state.next_index()
        && next != first_index
    {
        return Err(Error::Misuse {
            reason: format!("cannot append at index {first_index}; the next index is {next}"),
        });
    }
    match records.iter().map(Bytes::len).max() {
        Some(len) if len > RECORD_BYTES_MAX => Err(Error::Misuse {
            reason: format!("a record of {len} bytes exceeds the limit of {}", RECORD_BYTES_MAX),
        }),
        _ => Ok(()),
    }
}

/// Checks a truncation against the contract.
fn check_truncate(state: &State, index: u64) -> Result<(), Error> {
    match &state.purged {
        Some((purged, _)) if index <= *purged => Err(Error::Misuse {
            reason: format!("cannot truncate from index {index}; the log is purged through {purged}"),
        }),
        _ => Ok(()),
    }
}
