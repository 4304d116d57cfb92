//! Finds the matching lines of many streams, in time order. All functions block.
//!
//! The pattern runs over whole blocks, and only the lines that match get their time. A stream holds a few lines and no
//! open file, so a search can cover thousands of streams.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::io;
use std::ops::{Range, RangeInclusive};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::Bytes;
use executor::logs::Stream;
use executor::logs::times::{IndexReader, modified_at};
use memchr::{memchr, memrchr};
use proto::search::Regex;
use proto::time::Timestamp;

use super::source::Source;

/// A longer line is searched in parts.
const BLOCK_BYTES: usize = 128 << 10;
/// A stream is read until it holds this many bytes of matches.
const PENDING_BYTES: usize = 16 << 10;

/// The context of a match comes from this many bytes on each side.
const CONTEXT_BYTES: u64 = 4 << 10;

/// A line that ends with a newline.
#[derive(Debug)]
pub struct Match {
    /// The position of its stream among the calls of [`Search::add`].
    pub stream: usize,
    pub time: Timestamp,
    pub line: Bytes,
}

pub struct Search<'a> {
    /// The number of lines to add on each side of a match.
    pub context: usize,
    regex: Regex,
    times: RangeInclusive<Timestamp>,
    /// Called before each block. Its error ends the search.
    may_continue: &'a dyn Fn() -> io::Result<()>,
    block: Vec<u8>,
    streams: Vec<Scan>,
    /// The time of each stream's next match.
    next: BinaryHeap<Reverse<(Timestamp, usize)>>,
}

struct Scan {
    source: Source,
    /// The number and the unread part of each remaining file. Output that is written during the search is left out.
    files: VecDeque<(u64, Range<u64>)>,
    pending: VecDeque<Match>,
}

impl<'a> Search<'a> {
    pub fn new(
        regex: Regex,
        times: RangeInclusive<Timestamp>,
        may_continue: &'a dyn Fn() -> io::Result<()>,
    ) -> Self {
        let block = vec![0; BLOCK_BYTES];
        Self { context: 0, regex, times, may_continue, block, streams: Vec::new(), next: BinaryHeap::new() }
    }

    /// Adds a stream, and reads it up to its first match. A stream that does not exist is empty.
    ///
    /// # Errors
    /// If a file cannot be read, or the search may not continue.
    pub fn add(&mut self, dir: &Path, task: &str, stream: Stream) -> io::Result<()> {
        let source = Source { dir: dir.into(), task: task.into(), stream };
        let start = source.since(*self.times.start())?;

        let unread = |number| {
            let from = if number == start.file { start.at } else { 0 };
            Some((number, from..source.path(number).metadata().ok()?.len()))
        };
        let files =
            source.numbers()?.into_iter().filter(|number| *number >= start.file).filter_map(unread).collect();

        self.streams.push(Scan { source, files, pending: VecDeque::new() });
        self.advance(self.streams.len() - 1)
    }

    /// Returns the oldest remaining match.
    ///
    /// # Errors
    /// See [`Self::add`].
    pub fn next_match(&mut self) -> io::Result<Option<Match>> {
        let Some(Reverse((_, stream))) = self.next.pop() else { return Ok(None) };
        let found = self.streams[stream].pending.pop_front();
        self.advance(stream)?;
        Ok(found)
    }

    /// Reads a stream up to its next match, and queues the stream by the time of that match.
    fn advance(&mut self, stream: usize) -> io::Result<()> {
        while self.streams[stream].pending.is_empty() {
            let Some((number, mut unread)) = self.streams[stream].files.pop_front() else { return Ok(()) };
            if self.scan_file(stream, number, &mut unread)? {
                self.streams[stream].files.push_front((number, unread));
            }
        }

        self.next.push(Reverse((self.streams[stream].pending[0].time, stream)));
        Ok(())
    }

    /// Reads until the stream holds enough matches. Returns whether the file may have more.
    fn scan_file(&mut self, stream: usize, number: u64, unread: &mut Range<u64>) -> io::Result<bool> {
        let Scan { source, pending, .. } = &mut self.streams[stream];
        let Some(file) = source.open(number)? else { return Ok(false) };
        let path = source.path(number);
        let modified = modified_at(&file.metadata()?)?;
        let until = *self.times.end();
        let mut held_bytes = 0;

        while !unread.is_empty() {
            (self.may_continue)()?;

            let offset = unread.start;
            // Most blocks have no match, so the index is only opened on demand.
            let mut index = None;
            let mut time_at = |at: usize| {
                let at = offset + at as u64;
                index.get_or_insert_with(|| IndexReader::forwards_from(&path, at)).forwards_at(at).0
            };

            let wanted = BLOCK_BYTES.min((unread.end - offset) as usize);
            let count = file.read_at(&mut self.block[..wanted], offset)?;
            if count == 0 || (modified > until && time_at(0) > Some(until)) {
                break;
            }

            // An incomplete last line is read again with the next block.
            let block_end = memrchr(b'\n', &self.block[..count]).map_or(count, |newline| newline + 1);
            let block = &self.block[..block_end];
            for line in matching_lines(&self.regex, block) {
                if held_bytes >= PENDING_BYTES {
                    unread.start += line.start as u64;
                    return Ok(true);
                }

                let time = time_at(line.start);
                if time <= Some(until) {
                    let position = offset + line.start as u64..offset + line.end as u64;
                    let [before, after] = context(&file, position, &self.regex, self.context)?;
                    for line in before.into_iter().chain([[&block[line], b"\n"].concat().into()]).chain(after)
                    {
                        held_bytes += line.len() + size_of::<Match>();
                        pending.push_back(Match { stream, time: time.unwrap_or(modified), line });
                    }
                }
            }
            unread.start += block.len() as u64;
        }
        Ok(false)
    }
}

/// Returns the lines before and after a match, except those that another match returns. The result does not depend
/// on where the search began, so pages fit together.
fn context(
    file: &std::fs::File,
    line: Range<u64>,
    regex: &Regex,
    lines: usize,
) -> io::Result<[Vec<Bytes>; 2]> {
    if lines == 0 {
        return Ok(Default::default());
    }

    let read = |range: Range<u64>| {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        file.read_at(&mut bytes, range.start).map(|count| Bytes::from(bytes).slice(..count))
    };
    let earlier = read(line.start.saturating_sub(CONTEXT_BYTES)..line.start)?;
    let later = read(line.end + 1..line.end + CONTEXT_BYTES)?;
    let is_newline = |byte: &u8| *byte == b'\n';
    let is_context = |line: &[u8]| line.strip_suffix(b"\n").is_some_and(|line| !regex.is_match(line));

    let backward = earlier.split_inclusive(is_newline).rev();
    let gap = backward.clone().take(2 * lines).position(|line| !is_context(line));
    let mut before: Vec<Bytes> = backward
        .take(gap.map_or(lines, |gap| gap.saturating_sub(lines)))
        .map(Bytes::copy_from_slice)
        .collect();
    before.reverse();

    let after = later.split_inclusive(is_newline).take(lines).take_while(|line| is_context(line));
    Ok([before, after.map(Bytes::copy_from_slice).collect()])
}

/// Returns the lines that contain the pattern, without their newlines.
fn matching_lines(regex: &Regex, block: &[u8]) -> impl Iterator<Item = Range<usize>> {
    let mut at = 0;
    let mut match_end = 0;
    let candidates = std::iter::from_fn(move || {
        // A pattern such as `a\s+b` can match across lines. Each of those lines is then a candidate.
        if at >= match_end && at < block.len() {
            let found = regex.find_at(block, at)?;
            at = memrchr(b'\n', &block[..found.start()]).map_or(0, |newline| newline + 1);
            match_end = found.end();
        }

        let rest = block.get(at..).filter(|rest| !rest.is_empty())?;
        let line = at..at + memchr(b'\n', rest).unwrap_or(rest.len());
        at = line.end + 1;
        Some(line)
    });
    candidates.filter(|line| regex.is_match(&block[line.clone()]))
}

#[cfg(test)]
mod tests {
    use executor::logs::times::IndexWriter;
    use proto::search::LogSearch;

    use super::*;

    fn regex(pattern: &str) -> Regex {
        LogSearch { pattern: pattern.into(), ..LogSearch::default() }.regex().expect("a valid pattern")
    }

    proptest::proptest! {
        #[test]
        fn block_search_equals_a_search_of_each_line(text in "[ab \n]{0,30}") {
            for regex in ["", "a", "^b", "a$", "^$", r"a\s+b", "[^a]*b", r"\bab?\b", "a\n"].map(regex) {
                let found = Vec::from_iter(matching_lines(&regex, text.as_bytes()).map(|line| &text[line]));
                assert_eq!(found, Vec::from_iter(text.lines().filter(|it| regex.is_match(it.as_bytes()))), "{regex}");
            }
        }
    }

    #[test]
    fn context_lines_of_neighboring_matches_appear_once() {
        let dir = tempfile::tempdir().expect("a directory");
        let text: String = "123xx456x789abx".chars().flat_map(|line| [line, '\n']).collect();
        std::fs::write(dir.path().join("t.stdout.0"), text).expect("writable");

        let mut search = Search::new(regex("x"), Timestamp(0)..=Timestamp(u64::MAX), &|| Ok(()));
        search.context = 2;
        search.add(dir.path(), "t", Stream::Stdout).expect("readable");
        let found = std::iter::from_fn(|| search.next_match().expect("readable"));
        assert_eq!(found.map(|found| char::from(found.line[0])).collect::<String>(), "23xx456x78abx");
    }

    #[test]
    fn matches_of_rotated_files_and_of_two_streams_are_in_time_order() {
        let dir = tempfile::tempdir().expect("a directory");
        let line = |second: u64| format!("{second:>100}\n");
        for (name, seconds) in [("t.stdout.3", 0..4000), ("t.stdout.4", 4000..8000), ("t.stderr.0", 1..8000)]
        {
            let (path, mut text) = (dir.path().join(name), String::new());
            let mut index = IndexWriter::open(&path, Timestamp(0));
            for second in seconds.step_by(2) {
                index.record(text.len() as u64, Timestamp(second * 10_000));
                text += &line(second);
            }
            std::fs::write(path, text).expect("writable");
        }
        let mut search =
            Search::new(regex("[1-8]$"), Timestamp(1_010_000)..=Timestamp(70_010_000), &|| Ok(()));
        Stream::ALL.into_iter().for_each(|stream| search.add(dir.path(), "t", stream).expect("readable"));
        for second in (101..=7001).filter(|second| (1..=8).contains(&(second % 10))) {
            let found = search.next_match().expect("readable").expect("a match");
            assert_eq!((found.time.0, found.line), (second * 10_000, line(second).into()));
        }
        assert!(search.next_match().expect("readable").is_none());
        let mut canceled =
            Search::new(regex("x"), Timestamp(0)..=Timestamp(1), &|| Err(io::Error::other("canceled")));
        assert!(canceled.add(dir.path(), "t", Stream::Stdout).is_err());
    }
}
