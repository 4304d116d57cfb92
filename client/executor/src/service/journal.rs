//! On-disk journal of starts, exits and collections. It preserves exits if both executor and reaper die.
//!
//! Entries are written before the agent is notified, but are not synced individually. They survive a process
//! crash. A power failure may lose the last few seconds, and the affected attempts are then reported as lost.
//! The file is rewritten atomically at startup and when most entries are obsolete.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use prost::Message;

use super::record::Record;

/// Size above which the journal is compacted if most of its entries are obsolete.
const JOURNAL_COMPACT_BYTES: u64 = 1 << 20;

#[derive(Clone, PartialEq, prost::Message)]
struct Entry {
    #[prost(message, optional, tag = "1")]
    put: Option<Record>,
    #[prost(uint64, tag = "2")]
    delete: u64,
}

#[derive(Debug, Default)]
pub(super) struct Journal {
    path: PathBuf,
    /// `None` until the first rewrite has succeeded.
    file: Option<File>,
    bytes: u64,
    /// The size after the last rewrite. At twice this size, most entries are obsolete.
    bytes_live: u64,
    /// Whether an entry was not written, so that the file is stale until the next rewrite.
    stale: bool,
    /// Whether anything changed since the last attempted rewrite.
    changed: bool,
}

/// Returns the live records in the journal at `path`, ordered by slot. A torn or corrupt tail is ignored, and
/// a missing file is empty.
pub(super) fn load(path: &Path) -> Vec<Record> {
    let bytes = fs::read(path).unwrap_or_default();
    let mut records = std::collections::BTreeMap::new();
    let mut rest = &bytes[..];
    while let Some((entry, next)) = parse(rest) {
        rest = next;
        match entry.put {
            Some(record) => drop(records.insert(record.slot, record)),
            None => drop(records.remove(&entry.delete)),
        }
    }
    records.into_values().collect()
}

impl Journal {
    /// Creates a handle for the journal at `path`. The file is not touched until [`Journal::rewrite`].
    pub(super) fn new(path: &Path) -> Journal {
        Journal { path: path.to_owned(), stale: true, ..Journal::default() }
    }

    fn create<'a>(path: &Path, records: impl Iterator<Item = &'a Record>) -> io::Result<Journal> {
        let mut content = Vec::new();
        for record in records {
            append(&mut content, &Entry { put: Some(record.clone()), delete: 0 });
        }
        proto::fs::write_atomic(path, &content, 0o600)?;
        let file = File::options().append(true).open(path)?;
        let bytes = content.len() as u64;
        Ok(Journal {
            path: path.to_owned(),
            file: Some(file),
            bytes,
            bytes_live: bytes,
            ..Journal::default()
        })
    }

    pub(super) fn put(&mut self, record: &Record) {
        self.write(&Entry { put: Some(record.clone()), delete: 0 });
    }

    pub(super) fn delete(&mut self, slot: u64) {
        self.write(&Entry { put: None, delete: slot });
    }

    /// Returns whether the caller should call [`Journal::rewrite`] now.
    pub(super) fn needs_rewrite(&self) -> bool {
        self.stale && self.changed || self.bytes > JOURNAL_COMPACT_BYTES.max(2 * self.bytes_live)
    }

    /// Replaces the file's contents with `records`. On failure, such as a full disk, the old file stays and
    /// the next change triggers another rewrite.
    pub(super) fn rewrite<'a>(&mut self, records: impl Iterator<Item = &'a Record>) {
        match Journal::create(&self.path, records) {
            Ok(journal) => *self = journal,
            Err(error) => {
                crate::process::log_line(&format!("journal: {error}"));
                self.stale = true;
                self.changed = false;
            }
        }
    }

    fn write(&mut self, entry: &Entry) {
        self.changed = true;
        let Some(file) = self.file.as_mut().filter(|_| !self.stale) else { return };
        let mut bytes = Vec::new();
        append(&mut bytes, entry);
        match file.write_all(&bytes) {
            Ok(()) => self.bytes += bytes.len() as u64,
            Err(error) => {
                crate::process::log_line(&format!("journal: {error}"));
                // Truncate the partial entry, because it would hide all later ones.
                let _ = file.set_len(self.bytes);
                self.stale = true;
            }
        }
    }
}

fn append(out: &mut Vec<u8>, entry: &Entry) {
    proto::record::append(out, &entry.encode_to_vec());
}

fn parse(bytes: &[u8]) -> Option<(Entry, &[u8])> {
    let (body, rest) = proto::record::split_first(bytes).ok()?;
    Some((Entry::decode(body).ok()?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(slot: u64) -> Record {
        Record { slot, pid: slot as u32 + 100, log_dir: "/var/log/x".into(), ..Record::default() }
    }

    #[test]
    fn torn_tail_preserves_earlier_entries() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        let mut journal = Journal::create(&path, [record(1)].iter()).unwrap();
        journal.put(&record(2));
        journal.delete(1);
        let whole = fs::read(&path).unwrap();
        journal.put(&record(3));
        let longer = fs::read(&path).unwrap();
        for cut in whole.len()..longer.len() {
            fs::write(&path, &longer[..cut]).unwrap();
            assert_eq!(load(&path), [record(2)], "cut at {cut}");
        }
        fs::write(&path, &longer).unwrap();
        assert_eq!(load(&path), [record(2), record(3)]);
    }

    #[test]
    fn rewrite_keeps_only_live_records() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        let mut journal = Journal::create(&path, [].iter()).unwrap();
        let mut slot = 0;
        while !journal.needs_rewrite() {
            slot += 1;
            journal.put(&record(slot));
            journal.delete(slot);
        }
        journal.rewrite([record(7)].iter());
        assert!(!journal.needs_rewrite());
        assert_eq!(load(&path), [record(7)]);
    }

    #[test]
    fn missing_file_loads_no_records() {
        assert!(load(Path::new("/no/such/journal")).is_empty());
    }
}
