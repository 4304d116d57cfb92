//! The child process of `tests/power_loss/soak.rs`. It opens a log store, checks its content, and then appends and purges
//! as a server does. After each sync it prints the index of the last durable entry.
//!
//! Arguments: the directory, the last index acknowledged by earlier runs (0 for none), the index to stop at, and the
//! bytes of log between two snapshots.

#![allow(clippy::print_stdout)]

#[allow(dead_code, missing_docs)]
#[path = "../../power_loss/recorder/script.rs"]
mod script;

use std::path::Path;

use script::Random;
use server::raft::storage::{LogStore, open};

/// The mean of [`length`], rounded.
const MEAN_ENTRY_BYTES: u64 = 1000;

fn length(index: u64) -> usize {
    let mut random = Random(index);
    let length = match random.below(500) {
        0 => random.below(256 << 10),
        1..=50 => 3000 + random.below(3000),
        _ => 100 + random.below(450),
    };
    length as usize
}

fn entry(index: u64) -> Vec<u8> {
    script::record(0, index, length(index))
}

fn check(store: &dyn LogStore, acknowledged: u64) {
    let state = store.state();
    let first = state.purged.as_ref().map_or(1, |(index, _)| index + 1);
    let last = state.last.unwrap_or(0);
    assert!(last >= acknowledged, "entry {acknowledged} was acknowledged: {state:?}");
    assert!(acknowledged == 0 || state.vote.is_some(), "the vote is lost");
    for index in first..=last {
        let found = store.read(index..index + 1, usize::MAX).expect("the entry is readable");
        assert!(found == [entry(index)], "entry {index} differs");
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().collect();
    let [_, dir, acknowledged, until, snapshot_bytes] = &args[..] else {
        panic!("wrong arguments: {args:?}")
    };
    let until: u64 = until.parse()?;
    let snapshot_entries = snapshot_bytes.parse::<u64>()? / MEAN_ENTRY_BYTES;
    let mut store = open(Path::new(dir))?;
    check(&*store, acknowledged.parse()?);
    store.save_vote(b"vote")?;
    let mut last = store.state().last.unwrap_or(0);
    let mut random = Random(last);
    while last < until {
        // A leader appends one entry per sync, a follower that lags appends several.
        let count = if random.chance(2) { 1 } else { 1 + random.below(16) };
        let entries: Vec<_> = (last + 1..=last + count).map(|index| entry(index).into()).collect();
        store.append(last + 1, &entries)?;
        store.save_committed(&last.to_be_bytes())?;
        last += count;
        // The server keeps two snapshots and purges the log through the older one, 16 entries at a time.
        if let Some(older @ 1..) = (last / snapshot_entries).checked_sub(1) {
            let mut purged = store.state().purged.map_or(0, |(index, _)| index);
            while purged < older * snapshot_entries {
                purged = (purged + 16).min(older * snapshot_entries);
                store.purge_through(purged, b"snapshot")?;
            }
        }
        store.sync()?;
        println!("{last}");
    }
    Ok(())
}
