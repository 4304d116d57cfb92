//! Timestamp index of a log file, stored as `TASK.stdout.N.times`.
//!
//! A mark records the offset at which a millisecond with output begins. Readers use marks to seek by time and
//! to merge two streams. In a long, slowly written log, marks are several lines apart. The index is best
//! effort: a mark that cannot be written is skipped, a file without marks is read whole, and a clock jump
//! makes a reader return more lines, never fewer.

use std::collections::VecDeque;
use std::fs::{File, Metadata};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use proto::time::Timestamp;

/// Bytes of timestamp marks that any log file may have. Within this allowance, every millisecond with output
/// gets a mark.
const LOG_MARK_ALLOWANCE: u64 = 64 << 10;

/// Beyond the allowance, marks may take one byte per this many bytes of log.
const LOG_MARK_SHARE: u64 = 10;

/// Output always gets a mark if the previous mark is this old.
const LOG_MARK_QUIET: Duration = Duration::from_secs(10);

/// The encoded size of a mark: three little-endian 64-bit numbers.
const MARK_BYTES: usize = 24;

/// The number of marks read per system call.
const MARKS_AT_ONCE: u64 = 128;

/// An offset in a log file, with the write times of the bytes on both sides of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Mark {
    /// The byte offset from the start of the file.
    at: u64,
    /// When the byte before the offset was written.
    before: Timestamp,
    /// When the byte at the offset was written.
    after: Timestamp,
}

impl Mark {
    fn to_bytes(self) -> [u8; MARK_BYTES] {
        let mut bytes = [0; MARK_BYTES];
        let (words, _) = bytes.as_chunks_mut();
        for (word, number) in words.iter_mut().zip([self.at, self.before.0, self.after.0]) {
            *word = number.to_le_bytes();
        }
        bytes
    }

    fn from_bytes(bytes: [u8; MARK_BYTES]) -> Self {
        let number = |index: usize| u64::from_le_bytes(bytes.as_chunks().0[index]);
        Mark { at: number(0), before: Timestamp(number(1)), after: Timestamp(number(2)) }
    }

    /// Returns whether a write at offset `at` and time `now` needs a new mark. `marks` is the current size of
    /// the index in bytes.
    fn is_next_due(&self, at: u64, now: Timestamp, marks: u64) -> bool {
        let capacity = LOG_MARK_ALLOWANCE + at / LOG_MARK_SHARE;
        let fits = marks + MARK_BYTES as u64 <= capacity;
        now < self.after || now.since(self.after) >= LOG_MARK_QUIET || (now > self.after && fits)
    }
}

/// Returns the path of a log file's timestamp index.
pub fn path(log: &Path) -> PathBuf {
    let mut name = log.as_os_str().to_owned();
    name.push(".times");
    name.into()
}

#[derive(Debug, Default)]
pub struct IndexWriter {
    file: Option<File>,
    /// The size of the index in bytes.
    size: u64,
    last: Option<Mark>,
    written: Timestamp,
}

impl IndexWriter {
    /// Opens or creates the index of a log file whose last write was at `written`.
    pub fn open(log: &Path, written: Timestamp) -> Self {
        let open = || {
            let file = File::options().append(true).create(true).mode(0o640).open(path(log))?;
            // Truncate a partial mark left by a crashed executor, because it would misalign all later marks.
            let size = file.metadata()?.len();
            let odd = size % MARK_BYTES as u64;
            if odd > 0 {
                file.set_len(size - odd)?;
            }
            Ok::<_, io::Error>((file, size - odd))
        };
        let (file, size) = open().map_or((None, 0), |(file, size)| (Some(file), size));
        Self { file, size, last: None, written }
    }

    /// Records that bytes are about to be written at offset `at`.
    pub fn record(&mut self, at: u64, now: Timestamp) {
        let before = std::mem::replace(&mut self.written, now);
        if self.last.is_some_and(|last| !last.is_next_due(at, now, self.size)) {
            return;
        }
        let mark = Mark { at, before, after: now };
        let Some(file) = &mut self.file else { return };
        match file.write(&mark.to_bytes()) {
            Ok(MARK_BYTES) => {
                self.last = Some(mark);
                self.size += MARK_BYTES as u64;
            }
            // A partial mark would misalign later ones, so stop indexing this file.
            Ok(_) => self.file = None,
            // The disk is probably full. The next write tries again.
            Err(_) => {}
        }
    }
}

/// Returns the offset from which the log file may contain bytes written at or after `since`, or `None` if the
/// whole file is older.
///
/// # Errors
/// Fails if the log file's metadata cannot be read. An unreadable index is treated as empty.
pub fn find(log: &Path, file: &File, since: Timestamp) -> io::Result<Option<u64>> {
    let meta = file.metadata()?;
    if modified_at(&meta)? < since {
        return Ok(None);
    }
    let marks = File::open(path(log)).map(BufReader::new).ok();
    let begin = marks.map_or(0, |marks| first_segment(marks, since));
    Ok(Some(begin.min(meta.len())))
}

/// Returns the start of the first segment between two marks whose last byte is not older than `since`. The
/// final segment always qualifies.
fn first_segment(mut marks: impl Read, since: Timestamp) -> u64 {
    let (mut begin, mut bytes) = (0, [0; MARK_BYTES]);
    while marks.read_exact(&mut bytes).is_ok() {
        let mark = Mark::from_bytes(bytes);
        if mark.at > begin && mark.before >= since {
            break;
        }
        begin = mark.at;
    }
    begin
}

/// Looks up the write times of offsets in one log file, moving in a single direction.
#[derive(Debug)]
pub struct IndexReader {
    file: Option<File>,
    /// The index of the next mark to read. When reading backwards, this is one past that mark.
    next: u64,
    read: VecDeque<Mark>,
    /// The time of the last mark at or before the most recently requested offset.
    current: Option<Timestamp>,
}

impl IndexReader {
    /// Opens the index for lookups at increasing offsets.
    pub fn forwards(log: &Path) -> Self {
        Self { file: File::open(path(log)).ok(), next: 0, read: VecDeque::new(), current: None }
    }

    /// Like [`Self::forwards`], but skips to the offset `at` with a binary search.
    pub fn forwards_from(log: &Path, at: u64) -> Self {
        let mut index = Self::backwards(log);
        let mut end = std::mem::take(&mut index.next);
        while end - index.next > MARKS_AT_ONCE {
            let middle = index.next.midpoint(end);
            match index.marks(middle, 1).first() {
                Some(mark) if mark.at <= at => index.next = middle,
                _ => end = middle,
            }
        }
        index
    }

    /// Opens the index for lookups at decreasing offsets.
    pub fn backwards(log: &Path) -> Self {
        let file = File::open(path(log)).ok();
        let size = file.as_ref().and_then(|file| file.metadata().ok()).map_or(0, |meta| meta.len());
        Self { file, next: size / MARK_BYTES as u64, read: VecDeque::new(), current: None }
    }

    /// Returns the write time of the byte at `at`, if known, and the offset of the next mark (`u64::MAX` if
    /// there is none yet).
    ///
    /// Marks appended after opening are picked up. An offset before the previous lookup returns the time of
    /// that lookup.
    pub fn forwards_at(&mut self, at: u64) -> (Option<Timestamp>, u64) {
        loop {
            if self.read.is_empty() {
                let marks = self.marks(self.next, MARKS_AT_ONCE);
                self.next += marks.len() as u64;
                self.read = marks.into();
            }
            match self.read.front() {
                Some(mark) if mark.at <= at => self.current = self.read.pop_front().map(|mark| mark.after),
                Some(mark) => return (self.current, mark.at),
                None => return (self.current, u64::MAX),
            }
        }
    }

    /// Returns the write time of the byte at `at`, if known.
    pub fn backwards_at(&mut self, at: u64) -> Option<Timestamp> {
        loop {
            if self.read.is_empty() {
                let from = self.next.saturating_sub(MARKS_AT_ONCE);
                self.read = self.marks(from, self.next - from).into();
                self.next = from;
            }
            let last = self.read.back()?;
            if last.at <= at {
                return Some(last.after);
            }
            self.read.pop_back();
        }
    }

    /// Reads up to `count` marks, starting at index `from`.
    fn marks(&self, from: u64, count: u64) -> Vec<Mark> {
        let mut bytes = vec![0; count as usize * MARK_BYTES];
        let at = from * MARK_BYTES as u64;
        let got = self.file.as_ref().and_then(|file| file.read_at(&mut bytes, at).ok()).unwrap_or(0);
        bytes[..got].as_chunks().0.iter().map(|bytes| Mark::from_bytes(*bytes)).collect()
    }
}

/// # Errors
/// Fails if the file system does not record modification times.
pub fn modified_at(meta: &Metadata) -> io::Result<Timestamp> {
    let since_epoch = meta.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
    Ok(Timestamp(0).plus(since_epoch))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Creates a log with one write of `bytes` bytes at each of the given times.
    fn log(dir: &Path, times: &[u64], bytes: u64) -> PathBuf {
        let log = dir.join("web.stdout.0");
        let mut index = IndexWriter::open(&log, Timestamp(0));
        for (write, ms) in times.iter().enumerate() {
            index.record(write as u64 * bytes, Timestamp(*ms));
        }
        std::fs::write(&log, vec![b'x'; times.len() * bytes as usize]).unwrap();
        let file = File::options().append(true).open(&log).unwrap();
        let last = times.last().copied().unwrap_or(0);
        file.set_modified(UNIX_EPOCH + Duration::from_millis(last)).unwrap();
        log
    }

    fn found(log: &Path, since: u64) -> Option<u64> {
        find(log, &File::open(log).unwrap(), Timestamp(since)).unwrap()
    }

    #[test]
    fn find_returns_all_newer_output_and_little_older() {
        let dir = tempfile::tempdir().unwrap();
        // A write of 100 bytes every 100 ms.
        let times: Vec<u64> = (0..1000).map(|write| 1_000_000 + write * 100).collect();
        let log = log(dir.path(), &times, 100);
        for since in (999_000..1_100_000).step_by(777) {
            let first = times.iter().position(|ms| *ms >= since);
            let Some(first) = first else {
                assert_eq!(found(&log, since), None);
                continue;
            };
            let begin = found(&log, since).expect("newer output exists") / 100;
            assert!(begin <= first as u64, "no newer output is skipped");
            assert!(times[begin as usize] + 1_100 >= since, "little older output is included");
        }
    }

    #[test]
    fn gap_without_output_is_skipped() {
        let dir = tempfile::tempdir().unwrap();
        let log = log(dir.path(), &[1_000, 2_000, 300_000, 301_000], 10);
        assert_eq!(found(&log, 100_000), Some(20));
        assert_eq!(found(&log, 301_001), None);
    }

    #[test]
    fn short_log_is_fully_indexed_and_long_log_sparsely() {
        let marks = |log: &Path| std::fs::metadata(path(log)).unwrap().len();
        let dir = tempfile::tempdir().unwrap();
        let short: Vec<u64> = (0..1_000).map(|write| 1_000 + write / 2).collect();
        assert_eq!(marks(&log(dir.path(), &short, 10)), 500 * MARK_BYTES as u64);
        let other = tempfile::tempdir().unwrap();
        let long: Vec<u64> = (0..50_000).map(|write| 1_000 + write).collect();
        let bytes = marks(&log(other.path(), &long, 40));
        let capacity = LOG_MARK_ALLOWANCE + 50_000 * 40 / LOG_MARK_SHARE;
        assert!(bytes > capacity / 2 && bytes <= capacity, "{bytes} of {capacity}");
        let third = tempfile::tempdir().unwrap();
        let slow: Vec<u64> = (0..10_000).map(|write| 1_000 + write * 1_000).collect();
        let most = LOG_MARK_ALLOWANCE + 10_000 / 10 * MARK_BYTES as u64;
        assert!(
            marks(&log(third.path(), &slow, 1)) <= most,
            "beyond the allowance, one mark per ten seconds"
        );
    }

    #[test]
    fn offsets_map_to_write_times_in_both_directions() {
        let dir = tempfile::tempdir().unwrap();
        let times: Vec<u64> = (0..1000).map(|write| 1_000_000 + write * 3).collect();
        let log = log(dir.path(), &times, 10);
        let mut reader = IndexReader::forwards(&log);
        for write in [0, 1, 2, 400, 999] {
            let end = if write == 999 { u64::MAX } else { (write + 1) * 10 };
            assert_eq!(reader.forwards_at(write * 10 + 5), (Some(Timestamp(times[write as usize])), end));
        }
        let mut reader = IndexReader::backwards(&log);
        for write in [999, 998, 400, 1, 0_u64] {
            assert_eq!(reader.backwards_at(write * 10), Some(Timestamp(times[write as usize])));
        }
        std::fs::remove_file(path(&log)).unwrap();
        assert_eq!(IndexReader::forwards(&log).forwards_at(10), (None, u64::MAX));
        assert_eq!(IndexReader::backwards(&log).backwards_at(10), None);
    }

    #[test]
    fn clock_set_back_never_hides_output() {
        let dir = tempfile::tempdir().unwrap();
        let log = log(dir.path(), &[100_000, 200_000, 50_000, 60_000, 110_000], 10);
        assert_eq!(found(&log, 105_000), Some(10));
    }

    #[test]
    fn missing_or_truncated_index_is_tolerated() {
        let dir = tempfile::tempdir().unwrap();
        let log = log(dir.path(), &[1_000, 20_000], 10);
        let marks = std::fs::read(path(&log)).unwrap();
        std::fs::write(path(&log), &marks[..MARK_BYTES + 5]).unwrap();
        assert_eq!(found(&log, 20_000), Some(0));
        IndexWriter::open(&log, Timestamp(20_000)).record(20, Timestamp(40_000));
        assert_eq!(std::fs::read(path(&log)).unwrap().len(), 2 * MARK_BYTES);
        std::fs::remove_file(path(&log)).unwrap();
        assert_eq!(found(&log, 20_000), Some(0));
    }
}
