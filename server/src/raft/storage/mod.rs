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

/// What a store holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// Index of the first entry present.
    pub first: Option<u64>,
    /// Index of the last entry present.
    pub last: Option<u64>,
    /// What `save_vote` was last given.
    pub vote: Option<Bytes>,
    /// What `save_committed` was last given.
    pub committed: Option<Bytes>,
    /// What `purge_through` was last given.
    pub purged: Option<(u64, Bytes)>,
}

impl State {
    /// The index the next entry must have, or `None` when any index may be first.
    pub fn next_index(&self) -> Option<u64> {
        self.last.or(self.purged.as_ref().map(|(index, _)| *index)).map(|index| index + 1)
    }
}

/// How much a store holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Bytes of the records present.
    pub log_bytes: u64,
    /// Files that sled wrote outside its log; always 0, or the recipe for sled was broken.
    pub blobs: u64,
}

/// A durable log with one writer.
///
/// Writes take effect for `read` and `state` at once, in the order of the calls, and are durable when `sync` returns.
/// After a power cut the store holds the result of a prefix of the calls that includes every call before the last
/// `sync`. After any error the store is unusable: writes and syncs fail until it is opened again.
pub trait LogStore: Send {
    /// Appends records with consecutive indexes from `first_index`, which must follow the last entry (or what was
    /// purged); an empty log that was never purged takes any first index.
    fn append(&mut self, first_index: u64, records: &[Bytes]) -> Result<(), Error>;

    /// Remembers the vote.
    fn save_vote(&mut self, vote: &[u8]) -> Result<(), Error>;

    /// Remembers how far the log is known to be committed. Nobody waits for this one to be durable.
    fn save_committed(&mut self, committed: &[u8]) -> Result<(), Error>;

    /// Removes all entries from `index` on. Nothing happens when there are none.
    fn truncate_from(&mut self, index: u64) -> Result<(), Error>;

    /// Removes all entries up to and including `index` and remembers `last_purged`. The log may go on after `index`
    /// even when it never held it. An index at or below the one purged before changes nothing.
    fn purge_through(&mut self, index: u64, last_purged: &[u8]) -> Result<(), Error>;

    /// The entries in `range` that are present, from its first on, until more than `max_bytes` would be returned; one
    /// entry is returned whatever its size.
    fn read(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<Bytes>, Error>;

    /// What the store holds.
    fn state(&self) -> State;

    /// Makes everything written so far durable.
    fn sync(&mut self) -> Result<(), Error>;

    /// How much the store holds.
    fn usage(&self) -> Usage;
}

/// Opens the store in `dir`, creating it if the directory is empty or missing.
///
/// # Errors
///
/// [`Error::Unsupported`] when another version wrote the directory, [`Error::Locked`] when another
/// process has it open, [`Error::Corrupt`] when it is damaged, [`Error::Io`] and [`Error::Sled`] when the disk or the
/// database failed. None of them changes what the directory holds.
pub fn open(dir: &Path) -> Result<Box<dyn LogStore>, Error> {
    let open = || sled::Store::open(format::claim(dir)?);
    let store = match open() {
        Err(Error::Corrupt { path, what }) if !high_water_mark::exists(dir) => {
            // Nothing was ever made durable here, so the power failed while the store was made. It is made again.
            tracing::warn!(path = %path.display(), what, "a first start was cut off; starting over");
            format::set_aside(dir)?;
            open()?
        }
        opened => opened?,
    };
    Ok(Box::new(high_water_mark::Checked::open(dir, Box::new(store))?))
}

/// Why a store could not be opened, read or written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file operation failed.
    #[error("cannot {doing} {}", path.display())]
    Io {
        /// What was attempted.
        doing: &'static str,
        /// On which file.
        path: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// The database failed.
    #[error("cannot {doing} the database {}", path.display())]
    Sled {
        /// What was attempted.
        doing: &'static str,
        /// The database's directory.
        path: PathBuf,
        /// What it said.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The directory was written by another version.
    #[error("{} has format {found}, but this minijob reads only format {supported}; use the version that wrote it", path.display())]
    Unsupported {
        /// The format file.
        path: PathBuf,
        /// The format it names.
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
    /// Something that was once durable is damaged or missing.
    #[error(
        "{} is damaged: {what}; move the whole data directory aside and let this server join again as a new one",
        path.display()
    )]
    Corrupt {
        /// The damaged file or directory.
        path: PathBuf,
        /// What is wrong with it, and where.
        what: String,
    },
    /// The caller broke the contract; nothing was changed.
    #[error("refused by the log store: {what}")]
    Misuse {
        /// What was asked and why it cannot be.
        what: String,
    },
    /// An earlier write failed, and what is on disk is not known until the store is opened again.
    #[error("the log store failed before and must be opened again")]
    Failed,
}

impl Error {
    /// Wraps an I/O error; made for `map_err`.
    pub(crate) fn io(doing: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Error {
        let path = path.to_path_buf();
        move |source| Error::Io { doing, path, source }
    }

    pub(crate) fn corrupt(path: &Path, what: impl Into<String>) -> Error {
        Error::Corrupt { path: path.to_path_buf(), what: what.into() }
    }
}

/// Checks an append against the contract before anything is written.
fn check_append(state: &State, first_index: u64, records: &[Bytes]) -> Result<(), Error> {
    if let Some(next) = state.next_index()
        && next != first_index
    {
        return Err(Error::Misuse { what: format!("append at {first_index} where {next} is next") });
    }
    match records.iter().map(Bytes::len).max() {
        Some(len) if len > RECORD_BYTES_MAX => Err(Error::Misuse {
            what: format!("a record of {len} bytes, at most {} are allowed", RECORD_BYTES_MAX),
        }),
        _ => Ok(()),
    }
}

/// Checks a truncation against the contract.
fn check_truncate(state: &State, index: u64) -> Result<(), Error> {
    match &state.purged {
        Some((purged, _)) if index <= *purged => {
            Err(Error::Misuse { what: format!("truncate from {index}, which is purged through {purged}") })
        }
        _ => Ok(()),
    }
}
