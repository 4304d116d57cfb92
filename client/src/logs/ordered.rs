//! Merges the output streams of a task by time, using their timestamp indexes.
//!
//! Each stream keeps its own order regardless of its timestamps. Within one millisecond, stdout comes first.
//! Memory use is one chunk and one line per stream.

use std::collections::VecDeque;
use std::io;
use std::path::Path;

use bytes::{Bytes, BytesMut};
use executor::logs::files::Stream;
use executor::logs::times::IndexReader;
use proto::time::Timestamp;

use super::reader::{Cursor, blocking};
use super::source::{CachedFile, LOG_CHUNK_BYTES, Source};
use super::tail;

/// Maximum number of bytes of an incomplete line that are buffered so that lines of two streams do not
/// interleave.
const LOG_LINE_BYTES: usize = 64 << 10;

/// Consecutive lines of one stream that share a timestamp.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lines {
    pub stream: Stream,
    /// When the first byte of each line was written, if known.
    pub time: Option<Timestamp>,
    /// Complete lines, except at the end of a stream and for lines longer than 64 KiB.
    pub bytes: Bytes,
}

/// Reads one or both streams of a task in time order.
#[derive(Debug)]
pub struct OrderedReader {
    buffers: Vec<StreamBuffer>,
}

impl OrderedReader {
    /// Opens the streams. `tail` limits the output to the last lines of all streams combined, and `since` to
    /// output written from that time on. If both are set, both apply. A stream that does not exist yet is
    /// empty.
    ///
    /// # Errors
    /// Fails if the log directory or a file cannot be read.
    pub async fn open(
        dir: &Path,
        task: &str,
        streams: &[Stream],
        tail: Option<usize>,
        since: Option<Timestamp>,
    ) -> io::Result<Self> {
        let source = |stream: &Stream| Source { dir: dir.into(), task: task.into(), stream: *stream };
        let sources: Vec<Source> = streams.iter().map(source).collect();
        let open = move || {
            let mut starts = vec![Cursor::default(); sources.len()];
            if let Some(lines) = tail {
                starts = tail::start_cursors(&Vec::from_iter(&sources), lines)?;
            }
            if let Some(since) = since {
                for (start, source) in starts.iter_mut().zip(&sources) {
                    *start = source.since(since)?.max(*start);
                }
            }

            let positioned = sources.into_iter().zip(starts);
            Ok(positioned.map(|(source, start)| StreamBuffer::new(source, start)).collect())
        };
        Ok(Self { buffers: blocking(open).await? })
    }

    /// Returns about one chunk of lines, or an empty list if no output is available yet. If `ended` is set,
    /// an incomplete last line is returned too.
    ///
    /// This method is not cancel safe: canceling it loses the data read so far.
    ///
    /// # Errors
    /// Fails if a file cannot be read.
    pub async fn read(&mut self, ended: bool) -> io::Result<Vec<Lines>> {
        let mut buffers = std::mem::take(&mut self.buffers);
        let work = move || {
            let lines = merge(&mut buffers, ended)?;
            Ok((buffers, lines))
        };
        let (buffers, lines) = blocking(work).await?;
        self.buffers = buffers;
        Ok(lines)
    }
}

fn merge(buffers: &mut [StreamBuffer], ended: bool) -> io::Result<Vec<Lines>> {
    let mut merged = Vec::new();
    let mut bytes = 0;
    while bytes < LOG_CHUNK_BYTES {
        for buffer in buffers.iter_mut().filter(|buffer| buffer.ready.is_empty()) {
            buffer.fill(ended)?;
        }

        let first =
            buffers.iter_mut().filter(|buffer| !buffer.ready.is_empty()).min_by_key(|buffer| buffer.key());
        let Some(lines) = first.and_then(StreamBuffer::take) else { break };
        bytes += lines.bytes.len();
        merged.push(lines);
    }
    Ok(merged)
}

/// The read position and buffered lines of one stream.
#[derive(Debug)]
struct StreamBuffer {
    source: Source,
    cursor: Cursor,
    open: CachedFile,
    /// The number and timestamp index of the current file.
    index: Option<(u64, IndexReader)>,
    ready: VecDeque<Lines>,
    /// The incomplete last line. `partial_time` is when it began.
    partial: BytesMut,
    partial_time: Option<Timestamp>,
    /// The latest timestamp returned so far.
    latest: Option<Timestamp>,
}

impl StreamBuffer {
    fn new(source: Source, cursor: Cursor) -> Self {
        Self {
            source,
            cursor,
            open: None,
            index: None,
            ready: VecDeque::new(),
            partial: BytesMut::new(),
            partial_time: None,
            latest: None,
        }
    }

    /// Returns the merge key of the next lines. It never decreases, even if the timestamps do.
    fn key(&self) -> Option<Timestamp> {
        self.latest.max(self.ready.front().and_then(|lines| lines.time))
    }

    fn take(&mut self) -> Option<Lines> {
        self.latest = self.key();
        self.ready.pop_front()
    }

    /// Reads until a line is ready or no more data is available.
    fn fill(&mut self, ended: bool) -> io::Result<()> {
        while self.ready.is_empty() {
            let (chunk, open) = self.source.read(self.cursor, self.open.take())?;
            self.open = open;
            let Some(chunk) = chunk else {
                if ended {
                    self.finish_line();
                }
                return Ok(());
            };
            self.cursor = chunk.next;
            self.split(chunk.next, chunk.bytes);
        }
        Ok(())
    }

    /// Splits a chunk that ends at `end` into timestamped lines.
    fn split(&mut self, end: Cursor, mut bytes: Bytes) {
        let mut at = end.at - bytes.len() as u64;
        // A file that was deleted or truncated begins again under the same number, with a new index.
        if at == 0 || self.index.as_ref().is_none_or(|(number, _)| *number != end.file) {
            self.index = Some((end.file, IndexReader::forwards(&self.source.path(end.file))));
        }

        while !bytes.is_empty() {
            let (time, until) = self.time(at);
            let before_mark = usize::try_from(until - at).map_or(bytes.len(), |count| count.min(bytes.len()));
            let complete_bytes = if self.partial.is_empty() {
                self.partial_time = time;
                end_of_lines_before(&bytes, before_mark)
            } else {
                end_of_line(&bytes, 0)
            };

            let part = bytes.split_to(complete_bytes.unwrap_or(bytes.len()));
            at += part.len() as u64;
            if complete_bytes.is_some() && self.partial.is_empty() {
                self.ready.push_back(Lines { stream: self.source.stream, time, bytes: part });
                continue;
            }

            self.partial.extend_from_slice(&part);
            if complete_bytes.is_some() || self.partial.len() > LOG_LINE_BYTES {
                self.finish_line();
            }
        }
    }

    /// Returns the time of the byte at `at`, and the offset of the next mark in the index.
    fn time(&mut self, at: u64) -> (Option<Timestamp>, u64) {
        self.index.as_mut().map_or((None, u64::MAX), |(_, index)| index.forwards_at(at))
    }

    fn finish_line(&mut self) {
        if !self.partial.is_empty() {
            let bytes = self.partial.split().freeze();
            self.ready.push_back(Lines { stream: self.source.stream, time: self.partial_time, bytes });
        }
    }
}

/// Returns the position after the first newline at or after `from`.
fn end_of_line(bytes: &[u8], from: usize) -> Option<usize> {
    bytes[from..].iter().position(|byte| *byte == b'\n').map(|newline| from + newline + 1)
}

/// Returns the end of the complete lines that begin before `mark`, including one that extends past it.
fn end_of_lines_before(bytes: &[u8], mark: usize) -> Option<usize> {
    if mark < bytes.len()
        && let Some(end) = end_of_line(bytes, mark - 1)
    {
        return Some(end);
    }
    bytes.iter().rposition(|byte| *byte == b'\n').map(|newline| newline + 1)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;
    use std::time::{Duration, UNIX_EPOCH};

    use executor::logs::files;
    use executor::logs::times::IndexWriter;

    use std::fs::File;

    use super::*;

    /// Writes a log file from pairs of time in milliseconds and text.
    fn log(dir: &Path, stream: Stream, number: u64, writes: &[(u64, &str)]) -> PathBuf {
        let path = files::path(dir, "web", stream, number);
        let (mut index, mut bytes) = (IndexWriter::open(&path, Timestamp(0)), String::new());
        for (ms, text) in writes {
            index.record(bytes.len() as u64, Timestamp(*ms));
            bytes += text;
        }
        fs::write(&path, bytes).unwrap();
        let last = writes.last().map_or(0, |(ms, _)| *ms);
        let file = File::options().append(true).open(&path).unwrap();
        file.set_modified(UNIX_EPOCH + Duration::from_millis(last)).unwrap();
        path
    }

    async fn read(dir: &Path, tail: Option<usize>, since: Option<u64>) -> Vec<Lines> {
        let since = since.map(Timestamp);
        let mut ordered = OrderedReader::open(dir, "web", &Stream::ALL, tail, since).await.unwrap();
        let mut all = Vec::new();
        loop {
            let lines = ordered.read(true).await.unwrap();
            if lines.is_empty() {
                return all;
            }
            all.extend(lines);
        }
    }

    fn text(lines: &[Lines]) -> String {
        lines.iter().map(|lines| String::from_utf8(lines.bytes.to_vec()).unwrap()).collect()
    }

    fn two_streams(dir: &Path) {
        log(dir, Stream::Stdout, 0, &[(10, "out 1\nout 2\n"), (30, "out 3\n")]);
        log(dir, Stream::Stdout, 1, &[(50, "out 4\n"), (60, "out "), (90, "5\n")]);
        log(dir, Stream::Stderr, 0, &[(20, "err 1\n"), (40, "err 2\n"), (50, "err 3\n"), (70, "err 4")]);
    }

    const MERGED: [&str; 9] =
        ["out 1", "out 2", "err 1", "out 3", "err 2", "out 4", "err 3", "out 5", "err 4"];

    #[tokio::test]
    async fn merges_streams_by_line_start_time() {
        let dir = tempfile::tempdir().unwrap();
        two_streams(dir.path());
        let lines = read(dir.path(), None, None).await;
        assert_eq!(text(&lines).lines().collect::<Vec<_>>(), MERGED);
        let times: Vec<u64> = lines.iter().map(|lines| lines.time.unwrap().0).collect();
        assert_eq!(times, [10, 20, 30, 40, 50, 50, 60, 70]);
        assert_eq!((lines[1].stream, lines[2].stream), (Stream::Stderr, Stream::Stdout));
    }

    #[tokio::test]
    async fn tail_counts_lines_of_both_streams() {
        let dir = tempfile::tempdir().unwrap();
        two_streams(dir.path());
        for count in 0..12 {
            let lines = read(dir.path(), Some(count), None).await;
            let kept = MERGED.len() - count.min(MERGED.len());
            assert_eq!(text(&lines).lines().collect::<Vec<_>>(), MERGED[kept..], "the last {count}");
        }
        let both = read(dir.path(), Some(6), Some(50)).await;
        assert_eq!(text(&both), "out 4\nerr 3\nout 5\nerr 4", "the stricter of tail and since applies");
        let one = read(dir.path(), Some(1), Some(50)).await;
        assert_eq!(text(&one), "err 4");
    }

    #[tokio::test]
    async fn tail_spans_blocks_and_empty_lines() {
        let dir = tempfile::tempdir().unwrap();
        let long = "x".repeat(LOG_CHUNK_BYTES);
        let body = format!("first\n\n{long}\n\n\nlast\n");
        log(dir.path(), Stream::Stdout, 0, &[(10, &body)]);
        let all: Vec<&str> = body.lines().collect();
        for count in 0..=all.len() {
            let lines = text(&read(dir.path(), Some(count), None).await);
            assert!(lines.lines().eq(all[all.len() - count..].iter().copied()), "the last {count}");
        }
    }

    #[tokio::test]
    async fn large_streams_merge_completely_in_bounded_chunks() {
        let dir = tempfile::tempdir().unwrap();
        let lines = |name: &str| (0..40_000).map(|line| format!("{name} {line}\n")).collect::<Vec<_>>();
        for (stream, shift) in [(Stream::Stdout, 0), (Stream::Stderr, 1)] {
            let lines = lines(stream.name());
            let writes: Vec<(u64, &str)> = lines
                .iter()
                .enumerate()
                .map(|(at, line)| (1_000 + 2 * at as u64 + shift, line.as_str()))
                .collect();
            log(dir.path(), stream, 0, &writes);
        }
        let mut ordered = OrderedReader::open(dir.path(), "web", &Stream::ALL, None, None).await.unwrap();
        let (mut stdout, mut stderr) = (String::new(), String::new());
        loop {
            let piece = ordered.read(true).await.unwrap();
            let bytes: usize = piece.iter().map(|lines| lines.bytes.len()).sum();
            assert!(bytes <= LOG_CHUNK_BYTES + LOG_CHUNK_BYTES, "{bytes}");
            if piece.is_empty() {
                break;
            }
            for lines in piece {
                let to = if lines.stream == Stream::Stdout { &mut stdout } else { &mut stderr };
                *to += std::str::from_utf8(&lines.bytes).unwrap();
            }
            let apart = stdout.len().abs_diff(stderr.len());
            assert!(apart <= LOG_CHUNK_BYTES, "the streams drifted {apart} bytes apart");
        }
        assert!(stdout == lines("stdout").concat() && stderr == lines("stderr").concat());
    }

    #[tokio::test]
    async fn streams_without_index_are_returned_whole_without_times() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(files::path(dir.path(), "web", Stream::Stdout, 0), "a\nb\n").unwrap();
        fs::write(files::path(dir.path(), "web", Stream::Stderr, 0), "c\n").unwrap();
        let lines = read(dir.path(), None, None).await;
        assert_eq!(text(&lines), "a\nb\nc\n");
        assert!(lines.iter().all(|lines| lines.time.is_none()));
    }

    #[tokio::test]
    async fn follow_returns_whole_lines_with_bounded_memory() {
        let dir = tempfile::tempdir().unwrap();
        let path = log(dir.path(), Stream::Stdout, 0, &[(10, "whole\nha")]);
        let mut ordered = OrderedReader::open(dir.path(), "web", &Stream::ALL, None, None).await.unwrap();
        assert_eq!(text(&ordered.read(false).await.unwrap()), "whole\n");
        assert_eq!(ordered.read(false).await.unwrap(), []);
        fs::write(&path, "whole\nhalf\n").unwrap();
        assert_eq!(text(&ordered.read(false).await.unwrap()), "half\n");
        fs::write(&path, format!("whole\nhalf\n{}", "x".repeat(5 * LOG_LINE_BYTES))).unwrap();
        let mut given = 0;
        loop {
            let lines = ordered.read(false).await.unwrap();
            assert!(ordered.buffers.iter().all(|buffer| buffer.partial.len() <= LOG_LINE_BYTES));
            if lines.is_empty() {
                break;
            }
            given += text(&lines).len();
        }
        given += text(&ordered.read(true).await.unwrap()).len();
        assert_eq!(given, 5 * LOG_LINE_BYTES);
    }

    #[tokio::test]
    async fn since_returns_whole_lines_across_files() {
        let dir = tempfile::tempdir().unwrap();
        two_streams(dir.path());
        assert_eq!(text(&read(dir.path(), None, Some(41)).await), "out 4\nerr 3\nout 5\nerr 4");
        assert_eq!(text(&read(dir.path(), None, Some(0)).await).lines().count(), MERGED.len());
        assert_eq!(read(dir.path(), None, Some(91)).await, []);
    }
}
