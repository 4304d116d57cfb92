//! A power loss never loses an acknowledged entry, regardless of what happens to unsynced data.
//!
//! A workload writes through the real writer thread while a recorder traces its file operations. At random
//! points of the trace, the test rebuilds the directory as a power loss could have left it. The store must
//! open, contain a prefix of the ops that includes every acknowledged op, and accept new entries.

#![allow(missing_docs, clippy::unwrap_used)]

mod recorder;
mod soak;

use std::ops::Range;
use std::path::Path;
use std::process::Command;

use recorder::image::{Disk, Mode};
use recorder::script::{Load, Model, Op, Random, note, record, script};
use recorder::trace::{self, Event};
use server::raft::storage::{LogStore, open};

/// Random images per test with the light workload. The heavy workload gets a fifth as many, because its images are ten
/// times as large. `MJ_POWER_LOSS_IMAGES` overrides the number, and `MJ_POWER_LOSS_SEED` selects other workloads.
const IMAGES: u64 = 150;

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

/// The number of trace events that cover the store's first start.
const STARTUP_EVENTS: usize = 40;

/// The number of trace events after the rename of sled's index that cover the rest of a restart.
const RESTART_EVENTS: usize = 14;

/// The most ops that may be written but not acknowledged: the workload's window plus the `Committed` ops.
const MAX_UNACKNOWLEDGED: usize = 40;

struct Recording {
    ops: Vec<Op>,
    events: Vec<Event>,
}

fn run(dir: &Path, seed: u64, count: usize, mode: &str) -> Recording {
    let recorder = trace::compile(dir);
    let root = dir.join("root");
    std::fs::create_dir(&root).unwrap();
    // The recorder sees canonical paths.
    let root = root.canonicalize().unwrap();
    let mut workload = Command::new(env!("CARGO_BIN_EXE_store_workload"));
    workload.arg(root.join("data")).args([seed.to_string(), count.to_string()]).arg(mode);
    let events = trace::record(&recorder, &root, &mut workload);
    let load = Load::of_mode(mode);
    Recording { ops: script(seed, count, load), events }
}

/// Creates a directory for a disk image, in memory if possible, because opening the store syncs it.
fn scratch() -> tempfile::TempDir {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() { tempfile::tempdir_in(memory).unwrap() } else { tempfile::tempdir().unwrap() }
}

impl Recording {
    /// Simulates power loss at random points. Returns a description of each invalid image.
    fn cut(&self, mode: Mode, images: usize, seed: u64, fdatasync_is_ignored: bool) -> Vec<String> {
        let mut random = Random(seed);
        let mut points: Vec<usize> =
            (0..images).map(|_| random.below(self.events.len() as u64) as usize).collect();
        // The first start creates the files, so test every point of it.
        points.extend(0..STARTUP_EVENTS);
        points.extend(self.restart_points());
        points.sort_unstable();
        let mut disk = Disk::default();
        disk.fdatasync_is_ignored = fdatasync_is_ignored;
        let mut applied = 0;
        let mut failures = Vec::new();
        let mut opened_with_entries = 0;
        for point in points {
            self.events[applied..=point].iter().for_each(|event| disk.apply(event));
            applied = point + 1;
            let image = scratch();
            disk.cut(mode, &mut random, image.path());
            match self.check(&image.path().join("data"), disk.acknowledged) {
                Ok(entries) => opened_with_entries += usize::from(entries > 0),
                Err(error) => failures.push(format!("{mode:?} at event {point}: {error}")),
            }
        }
        if failures.is_empty() {
            assert!(opened_with_entries > images / 2, "only {opened_with_entries} images held anything");
        }
        failures
    }

    /// Returns the points at which a restart replaces sled's index and erases old segments.
    fn restart_points(&self) -> impl Iterator<Item = usize> {
        let is_new_index = |event: &Event| matches!(event, Event::Rename { to, .. } if to.contains("/snap."));
        let renames = self.events.iter().enumerate().filter(move |(_, event)| is_new_index(event));
        renames.flat_map(|(at, _)| at..self.events.len().min(at + RESTART_EVENTS))
    }

    fn check(&self, dir: &Path, acknowledged: Option<u64>) -> Result<usize, String> {
        let mut store = open(dir).map_err(|error| format!("does not open: {error:?}"))?;
        let state = store.state();
        let records =
            store.read(0..u64::MAX, usize::MAX).map_err(|error| format!("cannot be read: {error:?}"))?;
        let durable = acknowledged.map_or(0, |op| op as usize + 1);
        let mut model = Model::default();
        self.ops[..durable].iter().enumerate().for_each(|(number, op)| model.apply(number, op));
        let mut fits = self.matches_model(&model, durable, &*store, &records);
        for (number, op) in self.ops.iter().enumerate().skip(durable).take(MAX_UNACKNOWLEDGED) {
            if fits {
                break;
            }
            model.apply(number, op);
            fits = self.matches_model(&model, number + 1, &*store, &records);
        }
        if !fits {
            return Err(format!(
                "{} acknowledged ops, but no prefix of the ops with all of them gives {} entries and {state:?}",
                durable,
                records.len()
            ));
        }
        let next = state.next_index().unwrap_or(0);
        let written = store.append(next, &[b"after".to_vec().into()]).and_then(|()| store.sync());
        written.map_err(|error| format!("cannot be written: {error:?}"))?;
        Ok(records.len())
    }

    /// Returns whether the store holds the result of the first `done` ops, plus possibly part of the next op.
    fn matches_model<B: AsRef<[u8]>>(
        &self,
        model: &Model,
        done: usize,
        store: &dyn LogStore,
        records: &[B],
    ) -> bool {
        let state = store.state();
        let same = |bytes: &Option<_>, expected: &Option<Vec<u8>>| {
            bytes.as_ref().map(AsRef::<[u8]>::as_ref) == expected.as_deref()
        };
        if !same(&state.vote, &model.vote) || !self.is_valid_commit_index(state.committed.as_deref(), done) {
            return false;
        }
        let purged = state.purged.as_ref().map(|(index, note)| (*index, note.to_vec()));
        if purged != model.purged {
            return false;
        }
        let mut expected = model.entries.clone();
        match self.ops.get(done) {
            // Appends and truncations take effect one entry at a time.
            Some(Op::Append { first, lengths }) => {
                let some = (*first..).zip(lengths).filter(|(index, _)| Some(*index) <= state.last);
                expected.extend(some.map(|(index, len)| (index, (done, *len))));
            }
            Some(Op::Truncate(index)) => {
                expected.retain(|entry, _| entry < index || Some(*entry) <= state.last);
            }
            _ => {}
        }
        let first = expected.first_key_value().map(|(index, _)| *index);
        first == state.first
            && expected.len() == records.len()
            && expected.iter().zip(records).all(|((index, (op, len)), found)| {
                found.as_ref().len() == *len && found.as_ref() == record(*op, *index, *len)
            })
    }

    /// Returns whether `found` is a valid commit index after the first `done` ops. It is written with a later
    /// op, so it may lag slightly but never lead.
    fn is_valid_commit_index(&self, found: Option<&[u8]>, done: usize) -> bool {
        let marks = |ops: Range<usize>| {
            ops.filter(|op| matches!(self.ops[*op], Op::Committed)).map(note).collect::<Vec<_>>()
        };
        let settled = done.saturating_sub(MAX_UNACKNOWLEDGED);
        match found {
            Some(found) => {
                marks(0..settled).last().into_iter().chain(&marks(settled..done)).any(|mark| mark == found)
            }
            None => marks(0..settled).is_empty(),
        }
    }
}

fn assert_survives(mode: Mode, seed: u64, load: &str) {
    let seed = seed + 100 * setting("MJ_POWER_LOSS_SEED", 0);
    let images = setting("MJ_POWER_LOSS_IMAGES", IMAGES) as usize / if load == "heavy" { 5 } else { 1 };
    let dir = tempfile::tempdir().unwrap();
    let recording = run(dir.path(), seed, 400, load);
    let marks = recording.events.iter().filter(|event| matches!(event, Event::Mark(_))).count();
    assert!(marks > 250, "{marks} acknowledged ops");
    let wrong = recording.cut(mode, images, seed ^ 2, false);
    assert!(wrong.is_empty(), "{} of {images} images:\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn sled_survives_dropped_unsynced_writes() {
    assert_survives(Mode::Dropped, 11, "light");
}

#[test]
fn sled_survives_torn_unsynced_writes() {
    assert_survives(Mode::Torn, 12, "light");
}

#[test]
fn sled_survives_dropped_writes_while_it_reuses_space_and_restarts() {
    assert_survives(Mode::Dropped, 21, "heavy");
}

#[test]
fn sled_survives_torn_writes_while_it_reuses_space_and_restarts() {
    assert_survives(Mode::Torn, 22, "heavy");
}

/// The header of a segment declares the previous segment durable. If only the later header survives, sled discards the log.
#[test]
fn at_most_one_segment_begins_between_two_syncs() {
    const SEGMENT_BYTES: u64 = 8 << 20;

    let dir = tempfile::tempdir().unwrap();
    let events = run(dir.path(), 23, 100, "burst").events;
    let database = events.iter().find_map(|event| match event {
        Event::Create { inode, path } if path.ends_with("/db") => Some(inode),
        _ => None,
    });

    let is_sync = |event: &Event| matches!(event, Event::Sync { inode, .. } if Some(inode) == database);
    let is_header = |event: &&Event| match event {
        Event::Write { inode, offset, .. } => Some(inode) == database && offset % SEGMENT_BYTES == 0,
        _ => false,
    };
    let headers = events.split(is_sync).map(|unsynced| unsynced.iter().filter(is_header).count());
    assert_eq!(headers.max(), Some(1));
}

/// Checks the test itself: it must detect a store that acknowledges before syncing.
#[test]
fn acknowledging_before_the_sync_is_caught() {
    let dir = tempfile::tempdir().unwrap();
    let recording = run(dir.path(), 15, 200, "early");
    let wrong = recording.cut(Mode::Dropped, 40, 16, false);
    assert!(wrong.len() > 4, "{} of 40 images were caught", wrong.len());
    assert!(wrong.iter().all(|failure| failure.contains("no prefix of the ops")), "{}", wrong.join("\n"));
}

/// Checks the test itself: it must detect the data loss when `fdatasync` does nothing.
#[test]
fn ineffective_sync_is_caught() {
    let dir = tempfile::tempdir().unwrap();
    let recording = run(dir.path(), 17, 200, "light");
    let wrong = recording.cut(Mode::Dropped, 40, 18, true);
    assert!(wrong.len() > 10, "{} of 40 images were caught", wrong.len());
}
