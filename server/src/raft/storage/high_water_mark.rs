//! Detects a store that has lost data.
//!
//! sled can open a damaged database as an empty one, and a missing directory looks like a new one. A server that forgets
//! its vote or its log violates Raft. So a file beside the store records two facts that never revert: that something was
//! stored, and how far the log was purged. The file is rarely written.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::{Error, LogStore, State, Usage};
use crate::raft::storage::durable;

const FILE: &str = "high_water_mark";
const FIRST_LINE: &str = "minijob log high-water mark";

/// A log store that maintains the high-water mark file.
pub(super) struct MarkedStore {
    store: Box<dyn LogStore>,
    path: PathBuf,
    recorded: Mark,
    failed: bool,
}

/// The content of the file. Marks are ordered by progress. `purged_end` is the first index that is not
/// purged, or 0 if none is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Mark {
    written: bool,
    purged_end: u64,
}

impl Mark {
    fn from_state(state: &State) -> Self {
        Mark {
            written: *state != State::default(),
            purged_end: state.purged.as_ref().map_or(0, |(index, _)| index.saturating_add(1)),
        }
    }

    fn encode(self) -> String {
        let text = format!("{FIRST_LINE}\nwritten {}\npurged-before {}\n", self.written, self.purged_end);
        format!("{text}crc {:08x}\n", crc32fast::hash(text.as_bytes()))
    }

    fn decode(text: &str) -> Option<Self> {
        let mut lines = text.lines().skip(1);
        let written = lines.next()?.strip_prefix("written ")?.parse().ok()?;
        let purged_end = lines.next()?.strip_prefix("purged-before ")?.parse().ok()?;
        let mark = Mark { written, purged_end };
        (mark.encode() == text).then_some(mark)
    }
}

/// Returns whether any data was ever synced in `dir`. Returns true if that cannot be determined.
pub(super) fn exists(dir: &Path) -> bool {
    dir.join(FILE).try_exists().unwrap_or(true)
}

impl MarkedStore {
    /// Wraps a store after checking that it is not behind the mark in `dir`.
    pub(super) fn open(dir: &Path, store: Box<dyn LogStore>) -> Result<Self, Error> {
        let path = dir.join(FILE);
        let recorded = match std::fs::read(&path) {
            Ok(bytes) => std::str::from_utf8(&bytes).ok().and_then(Mark::decode),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Some(Mark::default()),
            Err(source) => return Err(Error::Io { action: "read", path, source }),
        };
        let recorded = recorded.ok_or_else(|| Error::corrupt(&path, "its checksum does not match"))?;
        let found = Mark::from_state(&store.state());
        if recorded.written && !found.written {
            return Err(Error::corrupt(
                &dir.join(super::format::DATA),
                "it is empty, but something was stored in it",
            ));
        }
        if found.purged_end < recorded.purged_end {
            let reason = format!(
                "it has reverted to an older state: the log was purged before entry {}, now before {}",
                recorded.purged_end, found.purged_end
            );
            return Err(Error::corrupt(&dir.join(super::format::DATA), reason));
        }
        Ok(MarkedStore { store, path, recorded, failed: false })
    }
}

impl LogStore for MarkedStore {
    fn append(&mut self, first_index: u64, records: &[Bytes]) -> Result<(), Error> {
        self.store.append(first_index, records)
    }

    fn save_vote(&mut self, vote: &[u8]) -> Result<(), Error> {
        self.store.save_vote(vote)
    }

    fn save_committed(&mut self, committed: &[u8]) -> Result<(), Error> {
        self.store.save_committed(committed)
    }

    fn truncate_from(&mut self, index: u64) -> Result<(), Error> {
        self.store.truncate_from(index)
    }

    fn purge_through(&mut self, index: u64, last_purged: &[u8]) -> Result<(), Error> {
        self.store.purge_through(index, last_purged)
    }

    fn read(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<Bytes>, Error> {
        self.store.read(range, max_bytes)
    }

    fn state(&self) -> State {
        self.store.state()
    }

    fn sync(&mut self) -> Result<(), Error> {
        if self.failed {
            return Err(Error::Failed);
        }
        self.store.sync()?;
        // Update the mark only after the sync. Otherwise a power loss in between would look like data loss.
        let now = Mark::from_state(&self.store.state());
        if now > self.recorded {
            let written = durable::write_file(&self.path, now.encode().as_bytes());
            self.failed = written.is_err();
            written.map_err(Error::io("write", &self.path))?;
            self.recorded = now;
        }
        Ok(())
    }

    fn usage(&self) -> Usage {
        self.store.usage()
    }
}

#[cfg(test)]
mod tests {
    use super::super::open;
    use super::*;

    #[test]
    fn missing_or_reverted_log_is_corruption() {
        let dir = tempfile::tempdir().unwrap();

        let mut store = open(dir.path()).unwrap();
        store.sync().unwrap();
        assert!(!dir.path().join(FILE).exists(), "an empty store has no high-water mark");
        store.save_vote(b"v").unwrap();
        store.sync().unwrap();
        store.purge_through(8, b"p").unwrap();
        store.sync().unwrap();
        drop(store);
        drop(open(dir.path()).unwrap());
        std::fs::write(dir.path().join(FILE), Mark { written: true, purged_end: 10 }.encode()).unwrap();
        let error = open(dir.path()).err().unwrap().to_string();
        assert!(error.contains("purged before entry 10, now before 9"), "{error}");
        std::fs::remove_dir_all(dir.path().join("log")).unwrap();
        let error = open(dir.path()).err().unwrap().to_string();
        assert!(error.contains("it is empty, but something was stored in it"), "{error}");
    }

    #[test]
    fn damaged_mark_fails_to_decode() {
        let text = Mark { written: true, purged_end: 77 }.encode();
        assert_eq!(Mark::decode(&text), Some(Mark { written: true, purged_end: 77 }));
        for at in 0..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[at] ^= 1;
            assert_eq!(std::str::from_utf8(&bytes).ok().and_then(Mark::decode), None, "byte {at}");
            assert_eq!(Mark::decode(&text[..at]), None, "cut at {at}");
        }
    }
}
