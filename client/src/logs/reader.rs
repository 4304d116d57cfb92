//! Reads or follows a log stream from its start, its last lines or a cursor.
//!
//! A cursor is a file number and an offset, so it stays valid when older files are removed or the policy
//! changes. Memory use is one chunk regardless of the log size. All methods are cancel safe: a chunk that was
//! not returned is read again.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use executor::logs::files::Stream;
#[cfg(test)]
use tokio::sync::watch;

use super::source::Source;
use super::tail;

pub(crate) const LOG_FOLLOW_POLL: Duration = Duration::from_millis(100);

/// A position in a stream. Later positions compare greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Cursor {
    pub file: u64,
    /// The byte offset in that file.
    pub at: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadFrom {
    /// The oldest retained byte.
    Start,
    /// This many lines before the end. At most the last 16 MiB are searched.
    Tail(usize),
    /// This cursor, or the next retained byte if its file was removed.
    #[cfg(test)]
    At(Cursor),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    pub stream: Stream,
    /// The position after this chunk.
    pub next: Cursor,
    /// At most 64 KiB of unmodified output.
    pub bytes: Bytes,
}

#[derive(Debug, Clone)]
pub struct Reader {
    source: Arc<Source>,
    cursor: Cursor,
    open: Option<(u64, Arc<File>)>,
}

/// Reads both streams of a task alternately.
#[derive(Debug)]
pub struct Merged {
    readers: [Reader; 2],
    turn: usize,
}

impl Reader {
    /// Opens a stream. A stream that does not exist yet is empty.
    ///
    /// # Errors
    /// Fails if the log directory or a file cannot be read.
    pub async fn open(dir: &Path, task: &str, stream: Stream, start: ReadFrom) -> io::Result<Reader> {
        let source = Arc::new(Source { dir: dir.into(), task: task.into(), stream });
        let cursor = match start {
            ReadFrom::Start => Cursor::default(),
            #[cfg(test)]
            ReadFrom::At(cursor) => cursor,
            ReadFrom::Tail(lines) => {
                let source = Arc::clone(&source);
                let starts = blocking(move || tail::start_cursors(&[&source], lines)).await?;
                starts.into_iter().next().unwrap_or_default()
            }
        };
        Ok(Reader { source, cursor, open: None })
    }

    /// Returns the position of the next chunk.
    #[cfg(test)]
    pub fn cursor(&self) -> Cursor {
        self.cursor
    }

    /// Returns the next chunk, or `None` if no output is available yet.
    ///
    /// # Errors
    /// Fails if a file cannot be read. The call can be retried.
    pub async fn read(&mut self) -> io::Result<Option<Chunk>> {
        // The thread works on copies, so that a canceled call changes nothing.
        let source = Arc::clone(&self.source);
        let cursor = self.cursor;
        let open = self.open.clone();
        let (chunk, open) = blocking(move || source.read(cursor, open)).await?;

        self.open = open;
        if let Some(chunk) = &chunk {
            self.cursor = chunk.next;
        }
        Ok(chunk)
    }
}

impl Merged {
    /// Opens both streams. `starts` holds the start positions of stdout and stderr.
    ///
    /// # Errors
    /// See [`Reader::open`].
    pub async fn open(dir: &Path, task: &str, starts: [ReadFrom; 2]) -> io::Result<Merged> {
        let [stdout, stderr] = starts;
        let readers = [
            Reader::open(dir, task, Stream::Stdout, stdout).await?,
            Reader::open(dir, task, Stream::Stderr, stderr).await?,
        ];
        Ok(Merged { readers, turn: 0 })
    }

    /// Returns the next chunk of either stream, or `None` if no output is available yet.
    ///
    /// # Errors
    /// See [`Reader::read`].
    pub async fn read(&mut self) -> io::Result<Option<Chunk>> {
        for _ in 0..2 {
            self.turn ^= 1;
            if let Some(chunk) = self.readers[self.turn].read().await? {
                return Ok(Some(chunk));
            }
        }
        Ok(None)
    }

    /// Waits for the next chunk of either stream. Returns `None` once all output is read and `ended` is true
    /// or its sender was dropped.
    ///
    /// # Errors
    /// See [`Reader::read`].
    #[cfg(test)]
    pub async fn follow(&mut self, ended: &mut watch::Receiver<bool>) -> io::Result<Option<Chunk>> {
        loop {
            // Check for the end before reading, so that no output written before the end is missed.
            let is_done = *ended.borrow_and_update() || ended.has_changed().is_err();
            if let Some(chunk) = self.read().await? {
                return Ok(Some(chunk));
            }
            if is_done {
                return Ok(None);
            }
            tokio::select! {
                () = tokio::time::sleep(LOG_FOLLOW_POLL) => {}
                _ = ended.changed() => {}
            }
        }
    }
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use executor::logs::files::{self, Policy};
    use executor::logs::writer::{LogTarget, Sink};

    use super::*;

    fn write(dir: &Path, sink: &mut Sink, lines: std::ops::Range<u32>) {
        let policy = Policy { files: 3, file_bytes: 4096 };
        let target = LogTarget { dir, task: "web", stream: Stream::Stdout, policy };
        for line in lines {
            sink.write(target, format!("this is line {line}\n").as_bytes());
        }
    }

    async fn read_remaining(reader: &mut Reader) -> Vec<String> {
        let mut all = Vec::new();
        while let Some(chunk) = reader.read().await.unwrap() {
            all.extend_from_slice(&chunk.bytes);
        }
        String::from_utf8(all).unwrap().lines().map(Into::into).collect()
    }

    async fn open(dir: &Path, start: ReadFrom) -> Reader {
        Reader::open(dir, "web", Stream::Stdout, start).await.unwrap()
    }

    #[tokio::test]
    async fn follower_sees_every_line_once_across_rotations() {
        let dir = tempfile::tempdir().unwrap();
        let (mut sink, mut reader) = (Sink::default(), open(dir.path(), ReadFrom::Start).await);
        assert_eq!(reader.read().await.unwrap(), None);
        let mut seen = Vec::new();
        for round in 0..40 {
            write(dir.path(), &mut sink, round * 100..(round + 1) * 100);
            seen.extend(read_remaining(&mut reader).await);
        }
        assert_eq!(seen, (0..4000).map(|line| format!("this is line {line}")).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn follower_continues_whatever_happens_to_the_files() {
        let accidents: [fn(&Path, &Path); 5] = [
            |_, file| std::fs::remove_file(file).unwrap(),
            |dir, _| proto::fs::remove_tree(dir).unwrap(),
            |_, file| std::fs::write(file, "").unwrap(),
            |dir, file| std::fs::rename(file, dir.join("old")).unwrap(),
            |dir, file| {
                std::fs::rename(file, dir.join("old")).unwrap();
                std::fs::write(file, "").unwrap();
            },
        ];
        for (number, accident) in accidents.into_iter().enumerate() {
            for is_next_attempt in [false, true] {
                let root = tempfile::tempdir().unwrap();
                let dir = root.path().join("logs");
                let (mut sink, mut reader) = (Sink::default(), open(&dir, ReadFrom::Start).await);
                write(&dir, &mut sink, 0..10);
                assert_eq!(read_remaining(&mut reader).await.len(), 10);
                accident(&dir, &files::path(&dir, "web", Stream::Stdout, 0));
                if is_next_attempt {
                    sink = Sink::default();
                }
                write(&dir, &mut sink, 10..11);
                for reader in [&mut reader, &mut open(&dir, ReadFrom::Start).await] {
                    let lines = read_remaining(reader).await;
                    assert_eq!(
                        lines,
                        ["this is line 10"],
                        "accident {number}, next attempt: {is_next_attempt}"
                    );
                }
            }
        }
    }

    #[tokio::test]
    async fn tail_spans_files() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), &mut Sink::default(), 0..1000);
        for count in [1, 2, 10, 300, 500] {
            let lines = read_remaining(&mut open(dir.path(), ReadFrom::Tail(count)).await).await;
            assert_eq!(lines.len(), count);
            assert_eq!(lines[0], format!("this is line {}", 1000 - count));
            assert_eq!(lines[count - 1], "this is line 999");
        }
        assert!(read_remaining(&mut open(dir.path(), ReadFrom::Tail(0)).await).await.is_empty());
        let kept = read_remaining(&mut open(dir.path(), ReadFrom::Start).await).await;
        assert_eq!(read_remaining(&mut open(dir.path(), ReadFrom::Tail(usize::MAX)).await).await, kept);
    }

    #[tokio::test]
    async fn incomplete_last_line_counts_as_a_line() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(files::path(dir.path(), "web", Stream::Stdout, 0), "one\ntwo\nthr").unwrap();
        assert_eq!(read_remaining(&mut open(dir.path(), ReadFrom::Tail(2)).await).await, ["two", "thr"]);
    }

    #[tokio::test]
    async fn cursor_resumes_and_skips_removed_files() {
        let dir = tempfile::tempdir().unwrap();
        let mut sink = Sink::default();
        write(dir.path(), &mut sink, 0..10);
        let mut reader = open(dir.path(), ReadFrom::Start).await;
        read_remaining(&mut reader).await;
        let cursor = reader.cursor();
        write(dir.path(), &mut sink, 10..12);
        assert_eq!(
            read_remaining(&mut open(dir.path(), ReadFrom::At(cursor)).await).await,
            ["this is line 10", "this is line 11"]
        );
        write(dir.path(), &mut sink, 12..5000);
        let later = read_remaining(&mut open(dir.path(), ReadFrom::At(cursor)).await).await;
        assert!(later.len() < 4990 && later.last().unwrap() == "this is line 4999");
    }

    #[tokio::test]
    async fn follow_ends_after_task_exit_and_all_output() {
        let dir = tempfile::tempdir().unwrap();
        let (ended, mut watched) = watch::channel(false);
        let mut merged = Merged::open(dir.path(), "web", [ReadFrom::Start, ReadFrom::Start]).await.unwrap();
        write(dir.path(), &mut Sink::default(), 0..1);
        std::fs::write(files::path(dir.path(), "web", Stream::Stderr, 0), "oops\n").unwrap();
        ended.send_replace(true);
        let mut seen = Vec::new();
        while let Some(chunk) = merged.follow(&mut watched).await.unwrap() {
            seen.push((chunk.stream, String::from_utf8(chunk.bytes.to_vec()).unwrap()));
        }
        seen.sort();
        let expected =
            [(Stream::Stdout, "this is line 0\n".to_owned()), (Stream::Stderr, "oops\n".to_owned())];
        assert_eq!(seen, expected);
    }
}
