//! A search in the stored logs, as a server sends it to each agent.

use std::collections::{BTreeSet, VecDeque};

pub use regex::bytes::Regex;
use regex::bytes::RegexBuilder;
pub use regex::escape;
use serde::{Deserialize, Serialize};

use crate::ids::{AllocId, JobKey};
use crate::time::Timestamp;

const MAX_PATTERN_BYTES: usize = 1024;
/// The time for one byte of a log is at worst proportional to this size.
const MAX_COMPILED_BYTES: usize = 256 << 10;
/// The limits of a search for the last matches, which are held in memory.
pub const MAX_TAIL_LINES: u32 = 10_000;
const MAX_TAIL_BYTES: usize = 16 << 20;

/// A field that is `None` matches everything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogSearch {
    pub jobs: BTreeSet<JobKey>,
    pub group: Option<String>,
    pub index: Option<u32>,
    pub alloc: Option<AllocId>,
    pub run: Option<u64>,
    pub task: Option<String>,
    pub stderr: Option<bool>,
    /// A regular expression that a line must contain.
    pub pattern: String,
    /// The ages of the oldest and the newest line, in milliseconds.
    pub since_ms: Option<u64>,
    pub until_ms: Option<u64>,
    /// Returns only this many matches, counted from the end.
    pub tail: Option<u32>,
    /// The times of the first and the last line by the node's clock, in place of the ages.
    pub between: Option<(Timestamp, Timestamp)>,
    /// Adds this many lines before and after each match. They have its time, and count as matches.
    pub context: u8,
}

impl LogSearch {
    /// Compiles the pattern. Classes such as `\w` cover only ASCII, unless the pattern has other characters.
    ///
    /// # Errors
    /// Returns the reason why the pattern is invalid or too costly.
    pub fn regex(&self) -> Result<Regex, String> {
        if self.pattern.len() > MAX_PATTERN_BYTES {
            return Err(format!("it is longer than {MAX_PATTERN_BYTES} bytes"));
        }
        let mut builder = RegexBuilder::new(&self.pattern);
        builder.multi_line(true).crlf(true).unicode(!self.pattern.is_ascii()).size_limit(MAX_COMPILED_BYTES);
        builder.build().map_err(|error| match error {
            regex::Error::Syntax(text) => text.rsplit("error: ").next().unwrap_or_default().to_owned(),
            _ => "it is too complex".to_owned(),
        })
    }
}

/// The last matches of a search.
#[derive(Debug)]
pub struct Tail<T> {
    lines: VecDeque<(T, usize)>,
    limit: usize,
    bytes: usize,
}

impl<T> Tail<T> {
    #[must_use]
    pub fn new(lines: u32) -> Self {
        Self { lines: VecDeque::new(), limit: lines.min(MAX_TAIL_LINES) as usize, bytes: 0 }
    }

    pub fn push(&mut self, bytes: usize, line: T) {
        self.bytes += bytes;
        self.lines.push_back((line, bytes));
        while self.lines.len() > self.limit || self.bytes > MAX_TAIL_BYTES {
            self.bytes -= self.lines.pop_front().map_or(0, |(_, bytes)| bytes);
        }
    }

    pub fn into_lines(self) -> impl Iterator<Item = T> {
        self.lines.into_iter().map(|(line, _)| line)
    }
}
