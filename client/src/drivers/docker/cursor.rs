//! The position up to which a container's output has been copied.
//!
//! Docker can only resume at a whole second, so it repeats entries after a reconnect. Timestamps alone do not
//! identify them: the parts of a long line share one, the two streams are not ordered against each other, and
//! the clock may be set back.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustix::fs::FlockOperation;

use crate::drivers::AttemptId;

/// Length of Docker's timestamps, such as `2026-01-01T00:00:00.123456789Z`. They sort chronologically as
/// strings.
const TIMESTAMP_LEN: usize = 30;

/// Docker splits a longer line into entries of this size.
const PART_BYTES: usize = 16 << 10;

/// The persisted read position, from which a restarted agent continues.
pub(super) struct Cursor {
    file: File,
    /// The positions of stdout and stderr.
    streams: [Position; 2],
}

#[derive(Default)]
struct Position {
    /// Timestamp of the last written entry. Empty if there is none.
    last: String,
    /// The number of written entries with that timestamp.
    count: u32,
    /// How many of those Docker has yet to repeat. Zero once the stream has caught up.
    repeats: u32,
    /// Whether the last entry was part of a line that continues.
    is_mid_line: bool,
}

impl Cursor {
    /// Opens and locks the cursor file. Returns `None` if another reader holds the lock.
    pub(super) fn acquire(dir: &Path, id: &AttemptId) -> io::Result<Option<Cursor>> {
        std::fs::create_dir_all(dir)?;
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false).mode(0o640);
        let mut file = options.open(path(dir, id))?;
        if rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
            return Ok(None);
        }
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let text = String::from_utf8_lossy(&bytes);
        let parse = |line: &str| {
            let (last, count) = line.split_once(' ').filter(|(last, _)| last.len() == TIMESTAMP_LEN)?;
            Some(Position { last: last.to_owned(), count: count.trim().parse().ok()?, ..Position::default() })
        };
        let streams = [0, 1].map(|index| text.lines().nth(index).and_then(parse).unwrap_or_default());
        Ok(Some(Cursor { file, streams }))
    }

    /// Prepares for a new connection, and returns the Unix time in seconds for Docker's `since` parameter.
    pub(super) fn resume(&mut self) -> i32 {
        let mut newest = 0;
        for stream in &mut self.streams {
            stream.repeats = stream.count;
            newest = stream.last.parse().map_or(0, |at: proto::time::Timestamp| at.0 / 1000).max(newest);
        }
        // The next entry of the other stream may be slightly older.
        i32::try_from(newest.saturating_sub(1)).unwrap_or(0)
    }

    /// Advances past an entry of stream `index`, and returns its text without the timestamp. Returns `None` if
    /// it was already written.
    pub(super) fn advance(&mut self, index: usize, message: &Bytes) -> Option<Bytes> {
        let stamp = message.get(..TIMESTAMP_LEN).and_then(|bytes| std::str::from_utf8(bytes).ok());
        let Some(stamp) = stamp.filter(|_| message.get(TIMESTAMP_LEN) == Some(&b' ')) else {
            return Some(message.clone());
        };
        let (stream, text) = (&mut self.streams[index], message.slice(TIMESTAMP_LEN + 1..));
        let has_newline = text.ends_with(b"\n");
        let was_mid_line =
            std::mem::replace(&mut stream.is_mid_line, !has_newline && text.len() >= PART_BYTES);
        if stream.repeats > 0 && stamp <= stream.last.as_str() {
            stream.repeats -= u32::from(stamp == stream.last);
            return None;
        }
        stream.count = if stamp == stream.last { stream.count.saturating_add(1) } else { 1 };
        stream.repeats = 0;
        stamp.clone_into(&mut stream.last);
        // Before Docker 23, the `local` logging driver omits the newline after the last part of a long line.
        if was_mid_line && !stream.is_mid_line && !has_newline {
            return Some([&text[..], b"\n"].concat().into());
        }
        Some(text)
    }

    pub(super) fn save(&self) {
        // The lines have a fixed length, so each write replaces the previous one completely.
        let lines = self.streams.each_ref().map(|it| format!("{:TIMESTAMP_LEN$} {:10}\n", it.last, it.count));
        // If this fails, some output may be written twice.
        let _ = self.file.write_at(lines.concat().as_bytes(), 0);
    }
}

/// Removes the cursor file of a task that has a new container.
pub(super) fn remove(dir: &Path, id: &AttemptId) {
    // If this fails, the old position remains, which is earlier than the new output.
    let _ = std::fs::remove_file(path(dir, id));
}

fn path(dir: &Path, id: &AttemptId) -> PathBuf {
    dir.join(format!("{}.read", id.task))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acquire(dir: &Path) -> Option<Cursor> {
        Cursor::acquire(dir, &AttemptId { alloc: 1, task: "web".into(), attempt: 1 }).unwrap()
    }

    /// Feeds entries of stream, nanoseconds and text to the cursor, and returns the text that it passes on.
    fn copy(cursor: &mut Cursor, entries: &[(usize, u32, &str)]) -> String {
        let passed = entries.iter().filter_map(|(stream, nanos, text)| {
            cursor.advance(*stream, &format!("2026-01-01T00:00:05.{nanos:09}Z {text}").into())
        });
        passed.map(|text| String::from_utf8(text.to_vec()).unwrap()).collect()
    }

    #[test]
    fn entries_are_written_once_wherever_the_agent_restarts() {
        let part = "x".repeat(PART_BYTES);
        let entries = [
            (0, 5, "a\n"),
            (1, 3, "b\n"),
            (0, 7, &part),
            (0, 7, &part),
            (0, 7, "c"),
            (1, 6, "d\n"),
            (0, 9, "e"),
        ];
        for before in 0..=entries.len() {
            let dir = tempfile::tempdir().unwrap();
            let mut cursor = acquire(dir.path()).expect("no other reader");
            assert_eq!(cursor.resume(), 0);
            let mut text = copy(&mut cursor, &entries[..before]);
            cursor.save();
            assert!(acquire(dir.path()).is_none(), "only one reader at a time");
            drop(cursor);
            let mut cursor = acquire(dir.path()).expect("the lock is released");
            assert_eq!(cursor.resume(), if before == 0 { 0 } else { 1_767_225_604 });
            text += &copy(&mut cursor, &entries);
            assert!(text == format!("a\nb\n{part}{part}c\nd\ne"), "restart after {before} entries");
        }
    }

    #[test]
    fn clock_set_back_and_missing_timestamp_lose_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let mut cursor = acquire(dir.path()).expect("no other reader");
        assert_eq!(copy(&mut cursor, &[(0, 9, "a\n"), (0, 1, "b\n")]), "a\nb\n");
        assert_eq!(cursor.advance(0, &"no time".into()), Some("no time".into()));
    }
}
