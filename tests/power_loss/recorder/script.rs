//! The deterministic sequence of store operations. The workload process and the checking test derive it from
//! the same seed.

use std::collections::BTreeMap;

/// A portable splitmix64 random number generator.
pub struct Random(pub u64);

impl Random {
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    pub fn chance(&mut self, one_in: u64) -> bool {
        self.below(one_in) == 0
    }
}

/// One operation on the store.
#[derive(Clone, Debug)]
pub enum Op {
    Append {
        first: u64,
        lengths: Vec<usize>,
    },
    Vote,
    Committed,
    Truncate(u64),
    Purge(u64),
    /// Closes the store and opens it again.
    Reopen,
}

/// The kind of workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// Mostly small entries, which fit into the first segment of a fresh store.
    Light,
    /// Large entries, frequent purges and restarts, so that the store reuses disk space and recovers from earlier runs.
    Heavy,
    /// Only the largest entries, as in the upload of a backup, so that the ops in flight fill several of sled's segments.
    Burst,
}

impl Load {
    pub fn of_mode(mode: &str) -> Self {
        match mode {
            "heavy" => Self::Heavy,
            "burst" => Self::Burst,
            _ => Self::Light,
        }
    }
}

/// The first log index. It is close to a boundary between two sled trees, so that purges and appends soon
/// cross it.
const START: u64 = 4096 - 60;

/// Generates the ops for a seed. All of them are valid calls of the store.
pub fn script(seed: u64, count: usize, load: Load) -> Vec<Op> {
    let mut random = Random(seed);
    let mut ops = vec![Op::Purge(START - 1)];
    let (mut first, mut next) = (START, START);
    while ops.len() < count {
        ops.push(match random.below(if load == Load::Heavy { 24 } else { 20 }) {
            0..=12 => {
                let records = 1 + random.below(6);
                let lengths = (0..records).map(|_| length(&mut random, load)).collect();
                let op = Op::Append { first: next, lengths };
                next += records;
                op
            }
            13..=14 => Op::Vote,
            15..=17 => Op::Committed,
            18 if next > first => {
                next -= random.below((next - first).min(12)) + 1;
                Op::Truncate(next)
            }
            19 if next > first + 40 => {
                first += random.below(30) + 1;
                Op::Purge(first - 1)
            }
            20..=21 if next > first + 20 => {
                first = next - 10;
                Op::Purge(first - 1)
            }
            22 if random.chance(2) => Op::Reopen,
            // A follower that installs a snapshot purges beyond the end of its log.
            23 if random.chance(4) => {
                next = (next + 60).next_multiple_of(4096) + START;
                first = next;
                Op::Purge(first - 1)
            }
            _ => continue,
        });
    }
    ops
}

fn length(random: &mut Random, load: Load) -> usize {
    match random.below(60) {
        _ if load == Load::Burst => 256 << 10,
        30.. if load == Load::Heavy => random.below(256 << 10) as usize,
        0 => 0,
        // Large enough to be split into several parts in sled.
        1 => 150_000,
        2..=8 => 3000 + random.below(3000) as usize,
        _ => 20 + random.below(400) as usize,
    }
}

/// Returns the record that op number `op` appends at `index`.
pub fn record(op: usize, index: u64, len: usize) -> Vec<u8> {
    let mut random = Random(index.wrapping_mul(0x1_0001) ^ (op as u64) << 40);
    let mut bytes = Vec::with_capacity(len + 8);
    while bytes.len() < len {
        bytes.extend_from_slice(&random.next().to_le_bytes());
    }
    bytes.truncate(len);
    bytes
}

/// Returns the payload that op number `op` saves as its vote, commit index or purge marker.
pub fn note(op: usize) -> Vec<u8> {
    format!("op {op}").into_bytes()
}

/// The expected content of the store after a sequence of ops.
#[derive(Clone, Debug, Default)]
pub struct Model {
    /// The op number and length of each entry, by index.
    pub entries: BTreeMap<u64, (usize, usize)>,
    pub vote: Option<Vec<u8>>,
    pub purged: Option<(u64, Vec<u8>)>,
}

impl Model {
    pub fn apply(&mut self, number: usize, op: &Op) {
        match op {
            Op::Append { first, lengths } => {
                self.entries.extend((*first..).zip(lengths.iter().map(|len| (number, *len))));
            }
            Op::Vote => self.vote = Some(note(number)),
            // The commit index is written with a later op, so the model does not track it.
            Op::Committed | Op::Reopen => {}
            Op::Truncate(index) => drop(self.entries.split_off(index)),
            Op::Purge(index) => {
                self.entries = self.entries.split_off(&(index + 1));
                self.purged = Some((*index, note(number)));
            }
        }
    }
}
