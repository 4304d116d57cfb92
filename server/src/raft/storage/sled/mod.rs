//! The log store on sled, with the additions that make it survive a power loss.
//!
//! On Linux, sled's `flush` ends in `sync_file_range`, which is not durable. So this store syncs the database file through
//! a second descriptor. It also syncs the `conf` file and the directories, which sled never does. Small values and large
//! segments keep sled from writing blob files. Each tree holds a fixed number of entries, so that a purge drops whole
//! trees. After a crash sled recovers a prefix of the writes across all trees, and each batch completely or not at all.

mod database;
mod index;
pub(super) mod parts;
mod reserve;

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::ops::Range;

use ::sled::{Batch, Db, Tree};
use bytes::Bytes;

use self::reserve::Reserve;
use super::format::LockedDir;
use super::{Error, LogStore, State, Usage, check_append, check_truncate};
use crate::raft::storage::durable;

/// Log entries per sled tree. A purge drops whole trees.
pub(super) const SLED_TREE_ENTRIES: u64 = 4096;

/// How many extra writes follow each purge. See [`Store::drive_cleaner`].
const CLEANER_WRITES: u8 = 50;

/// The store syncs after it has appended or removed this many bytes, for which sled may rewrite some megabytes. sled
/// discards the log if a power loss keeps a segment and loses the start of the previous one.
const UNSYNCED_BYTES_MAX: usize = 256 << 10;

const META: &str = "meta";
const TREE_PREFIX: &str = "log-";
const VOTE: &str = "vote";
const COMMITTED: &str = "committed";
const PURGED: &str = "purged";
/// A key that is written but never read.
const CLEANER: &str = "cleaner";

/// An open sled log store.
#[derive(Debug)]
pub(super) struct Store {
    locked_dir: LockedDir,
    db: Db,
    /// A second descriptor of the database file: sled gives no access to its own.
    file: File,
    reserve: Reserve,
    meta: Tree,
    /// The trees by number, which is an entry's index divided by `SLED_TREE_ENTRIES`.
    trees: BTreeMap<u64, Tree>,
    state: State,
    /// The length of each stored entry.
    lengths: VecDeque<u32>,
    log_bytes: u64,
    unsynced_bytes: usize,
    blobs: u64,
    failed: bool,
}

impl Store {
    /// Opens the database and checks every entry.
    pub(super) fn open(locked_dir: LockedDir) -> Result<Self, Error> {
        let dir = locked_dir.data.clone();
        Reserve::release(&dir);
        let (db, file) = database::open(&dir)?;
        let meta = db.open_tree(META).map_err(|error| database::convert_error("open", &dir, error))?;
        let mut store = Store {
            locked_dir,
            db,
            file,
            reserve: Reserve::new(&dir),
            meta,
            trees: BTreeMap::new(),
            state: State::default(),
            lengths: VecDeque::new(),
            log_bytes: 0,
            unsynced_bytes: 0,
            blobs: 0,
            failed: false,
        };
        store.load_meta()?;
        store.load_log()?;
        store.sync()?;
        Ok(store)
    }

    fn load_meta(&mut self) -> Result<(), Error> {
        self.state.vote = self.get_meta(VOTE)?;
        self.state.committed = self.get_meta(COMMITTED)?;
        if let Some(value) = self.get_meta(PURGED)? {
            let Some(index) = value.first_chunk() else {
                return Err(Error::corrupt(&self.locked_dir.data, "the purge marker is unreadable"));
            };
            self.state.purged = Some((u64::from_be_bytes(*index), value.slice(8..)));
        }
        Ok(())
    }

    /// Indexes the stored entries and drops trees left behind by an interrupted purge.
    fn load_log(&mut self) -> Result<(), Error> {
        let mut numbers = Vec::new();
        for name in self.db.tree_names() {
            if let Some(hex) = name.strip_prefix(TREE_PREFIX.as_bytes()) {
                let number = std::str::from_utf8(hex).ok().and_then(|hex| u64::from_str_radix(hex, 16).ok());
                numbers.push(number.ok_or_else(|| self.corrupt("a tree has an invalid name"))?);
            }
        }
        numbers.sort_unstable();
        let purged = self.state.purged.as_ref().map(|(index, _)| *index);
        for number in numbers {
            if purged.is_some_and(|purged| (number + 1) * SLED_TREE_ENTRIES <= purged + 1) {
                self.drop_tree(number)?;
                continue;
            }
            let tree = self.db.open_tree(tree_name(number)).map_err(self.failed_to("open"))?;
            self.load_tree(&tree, purged)?;
            self.trees.insert(number, tree);
        }
        match (purged, self.state.first) {
            (Some(purged), Some(first)) if purged + 1 != first => {
                Err(self.corrupt(format!("entries {} to {} are missing", purged + 1, first - 1)))
            }
            _ => Ok(()),
        }
    }

    fn load_tree(&mut self, tree: &Tree, purged: Option<u64>) -> Result<(), Error> {
        let mut joiner = parts::Joiner::default();
        for item in tree.iter() {
            let (key, value) = item.map_err(self.failed_to("read"))?;
            if parts::index_of(&key).is_some_and(|index| Some(index) <= purged) {
                continue;
            }
            let Some((index, record)) = joiner.push(&key, &value).map_err(|reason| self.corrupt(reason))?
            else {
                continue;
            };
            if let Some(last) = self.state.last
                && last + 1 != index
            {
                return Err(self.corrupt(format!("entries {} to {} are missing", last + 1, index - 1)));
            }
            self.record_appended(index, record.len());
        }
        joiner.finish().map_err(|reason| self.corrupt(reason))
    }

    fn record_appended(&mut self, index: u64, len: usize) {
        self.state.first.get_or_insert(index);
        self.state.last = Some(index);
        self.lengths.push_back(len as u32);
        self.log_bytes += len as u64;
    }

    fn get_meta(&self, key: &str) -> Result<Option<Bytes>, Error> {
        let Some(value) = self.meta.get(key).map_err(self.failed_to("read"))? else { return Ok(None) };
        match proto::record::decode(&value) {
            Ok(payload) => Ok(Some(Bytes::copy_from_slice(payload))),
            Err(_) => Err(self.corrupt(format!("the checksum of the {key} does not match"))),
        }
    }

    fn put_meta(&mut self, key: &str, payload: &[u8]) -> Result<(), Error> {
        self.guarded(|store| {
            store.meta.insert(key, proto::record::encode(payload)).map_err(store.failed_to("write"))?;
            Ok(())
        })
    }

    fn drop_tree(&mut self, number: u64) -> Result<(), Error> {
        self.trees.remove(&number);
        self.db.drop_tree(tree_name(number)).map_err(self.failed_to("write"))?;
        Ok(())
    }

    /// Returns the tree with this number, creating it if necessary.
    fn tree(&mut self, number: u64) -> Result<&Tree, Error> {
        if !self.trees.contains_key(&number) {
            let tree = self.db.open_tree(tree_name(number)).map_err(self.failed_to("write"))?;
            self.trees.insert(number, tree);
        }
        Ok(&self.trees[&number])
    }

    /// Deletes a range of stored entries, which must all be in one tree.
    fn remove_entries(&mut self, mut range: Range<u64>) -> Result<(), Error> {
        let Some(first) = self.state.first else { return Ok(()) };
        let number = range.start / SLED_TREE_ENTRIES;

        while !range.is_empty() {
            self.sync_if_due()?;

            // Remove from the end, so that a power loss leaves no gap.
            let mut batch = Batch::default();
            while self.unsynced_bytes < UNSYNCED_BYTES_MAX
                && let Some(index) = range.next_back()
            {
                let length = self.lengths[(index - first) as usize] as usize;
                (0..parts::count(length)).for_each(|part| batch.remove(&parts::key(index, part)));
                self.unsynced_bytes += length;
            }
            self.trees[&number].apply_batch(batch).map_err(self.failed_to("write"))?;
        }
        Ok(())
    }

    fn sync_if_due(&mut self) -> Result<(), Error> {
        if self.unsynced_bytes >= UNSYNCED_BYTES_MAX {
            self.sync()?;
        }
        Ok(())
    }

    /// Runs a write unless an earlier write has failed.
    fn guarded<T>(&mut self, write: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        if self.failed {
            return Err(Error::Failed);
        }
        let result = write(self);
        self.failed = result.is_err();
        result
    }

    fn truncate(&mut self, index: u64, first: u64, last: u64) -> Result<(), Error> {
        let from = index.max(first);
        // Remove from the end, so that a power loss leaves no gap.
        for number in (from / SLED_TREE_ENTRIES..=last / SLED_TREE_ENTRIES).rev() {
            let start = number * SLED_TREE_ENTRIES;
            if start >= from {
                self.drop_tree(number)?;
            } else {
                self.remove_entries(from..(last + 1).min(start + SLED_TREE_ENTRIES))?;
            }
        }
        let kept = (from - first) as usize;
        self.log_bytes -= self.lengths.drain(kept..).map(u64::from).sum::<u64>();
        self.state.last = from.checked_sub(1).filter(|_| kept > 0);
        self.state.first = self.state.last.map(|_| first);
        Ok(())
    }

    fn purge(&mut self, index: u64, first: u64, last: u64) -> Result<(), Error> {
        for number in first / SLED_TREE_ENTRIES..=index.min(last) / SLED_TREE_ENTRIES {
            let start = number * SLED_TREE_ENTRIES;
            let end = start + SLED_TREE_ENTRIES;
            if end <= index + 1 || last <= index {
                self.drop_tree(number)?;
            } else {
                self.remove_entries(start.max(first)..index + 1)?;
            }
        }
        let gone = (index + 1).min(last + 1).saturating_sub(first) as usize;
        self.log_bytes -= self.lengths.drain(..gone).map(u64::from).sum::<u64>();
        (self.state.first, self.state.last) =
            if last <= index { (None, None) } else { (Some(first.max(index + 1)), Some(last)) };
        Ok(())
    }

    /// Makes sled move the last pages out of old segments, so that it can reuse them and shrink its file.
    ///
    /// sled does that in its flusher thread, which is disabled, and otherwise moves one page per ten writes to another page.
    /// At that rate it never reaches the segments at the end of the file, which then stays at its largest size.
    fn drive_cleaner(&mut self) -> Result<(), Error> {
        self.sync_if_due()?;
        (0..CLEANER_WRITES).try_for_each(|number| self.put_meta(CLEANER, &[number]))
    }

    /// Syncs and counts sled's blob files. There should be none.
    fn sync_blobs(&mut self) -> std::io::Result<()> {
        let dir = self.locked_dir.data.join("blobs");
        let mut blobs = 0;
        for entry in std::fs::read_dir(&dir)? {
            File::open(entry?.path())?.sync_all()?;
            blobs += 1;
        }
        if blobs > 0 {
            durable::sync_dir(&dir)?;
            tracing::error!(blobs, dir = %dir.display(), "sled wrote blob files, which it does not sync");
        }
        self.blobs = blobs;
        Ok(())
    }

    fn corrupt(&self, reason: impl Into<String>) -> Error {
        Error::corrupt(&self.locked_dir.data, reason)
    }

    fn failed_to(&self, action: &'static str) -> impl Fn(::sled::Error) -> Error + use<> {
        let dir = self.locked_dir.data.clone();
        move |error| database::convert_error(action, &dir, error)
    }
}

impl LogStore for Store {
    fn append(&mut self, first_index: u64, records: &[Bytes]) -> Result<(), Error> {
        check_append(&self.state, first_index, records)?;
        self.guarded(|store| {
            let mut rest = records;
            let mut index = first_index;
            while !rest.is_empty() {
                store.sync_if_due()?;

                let number = index / SLED_TREE_ENTRIES;
                let capacity = ((number + 1) * SLED_TREE_ENTRIES - index) as usize;
                let mut count = 0;
                while count < capacity.min(rest.len()) && store.unsynced_bytes < UNSYNCED_BYTES_MAX {
                    store.unsynced_bytes += rest[count].len();
                    count += 1;
                }

                let (here, later) = rest.split_at(count);
                let mut batch = Batch::default();
                for (i, record) in here.iter().enumerate() {
                    parts::split(index + i as u64, record).for_each(|(key, value)| batch.insert(&key, value));
                }
                store.tree(number)?.apply_batch(batch).map_err(store.failed_to("write"))?;
                for record in here {
                    store.record_appended(index, record.len());
                    index += 1;
                }
                rest = later;
            }
            Ok(())
        })
    }

    fn save_vote(&mut self, vote: &[u8]) -> Result<(), Error> {
        self.put_meta(VOTE, vote)?;
        self.state.vote = Some(Bytes::copy_from_slice(vote));
        Ok(())
    }

    fn save_committed(&mut self, committed: &[u8]) -> Result<(), Error> {
        self.put_meta(COMMITTED, committed)?;
        self.state.committed = Some(Bytes::copy_from_slice(committed));
        Ok(())
    }

    fn truncate_from(&mut self, index: u64) -> Result<(), Error> {
        check_truncate(&self.state, index)?;
        match (self.state.first, self.state.last) {
            (Some(first), Some(last)) if index <= last => {
                self.guarded(|store| store.truncate(index, first, last))
            }
            _ => Ok(()),
        }
    }

    fn purge_through(&mut self, index: u64, last_purged: &[u8]) -> Result<(), Error> {
        if self.state.purged.as_ref().is_some_and(|(purged, _)| index <= *purged) {
            return Ok(());
        }
        // Store the marker before removing entries. After a power loss in between, `open` drops the
        // leftovers.
        let value = [&index.to_be_bytes()[..], last_purged].concat();
        self.put_meta(PURGED, &value)?;
        self.state.purged = Some((index, Bytes::copy_from_slice(last_purged)));
        match (self.state.first, self.state.last) {
            (Some(first), Some(last)) if first <= index => {
                self.guarded(|store| store.purge(index, first, last))?;
                self.drive_cleaner()
            }
            _ => Ok(()),
        }
    }

    fn read(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<Bytes>, Error> {
        let (Some(first), Some(last)) = (self.state.first, self.state.last) else { return Ok(Vec::new()) };
        let range = range.start.max(first)..range.end.min(last + 1);
        let mut records = Vec::new();
        let mut bytes = 0;
        for index in range {
            let len = self.lengths[(index - first) as usize] as usize;
            bytes += len;
            if bytes > max_bytes && !records.is_empty() {
                break;
            }
            let mut joiner = parts::Joiner::default();
            let tree = &self.trees[&(index / SLED_TREE_ENTRIES)];
            for part in 0..parts::count(len) {
                let key = parts::key(index, part);
                let value = tree.get(key).map_err(self.failed_to("read"))?;
                let value = value.ok_or_else(|| self.corrupt(format!("entry {index} is missing")))?;
                let whole = joiner.push(&key, &value).map_err(|reason| self.corrupt(reason))?;
                records.extend(whole.map(|(_, record)| Bytes::from(record)));
            }
        }
        Ok(records)
    }

    fn state(&self) -> State {
        self.state.clone()
    }

    fn sync(&mut self) -> Result<(), Error> {
        self.guarded(|store| {
            store.db.flush().map_err(store.failed_to("sync"))?;
            store.reserve.renew();
            let path = store.locked_dir.data.join("db");
            store.file.sync_data().map_err(Error::io("sync", &path))?;
            store.unsynced_bytes = 0;
            store.sync_blobs().map_err(Error::io("sync", &store.locked_dir.data.join("blobs")))
        })
    }

    fn usage(&self) -> Usage {
        Usage { log_bytes: self.log_bytes, blobs: self.blobs }
    }
}

fn tree_name(number: u64) -> String {
    format!("{TREE_PREFIX}{number:08x}")
}
