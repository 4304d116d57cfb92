//! Finds the start of a task's last lines by scanning its streams backward together. All functions block.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use executor::logs::times::IndexReader;
use proto::time::Timestamp;

use super::reader::Cursor;
use super::source::{LOG_CHUNK_BYTES, Source};

/// Maximum number of bytes scanned backward for the last lines. Bounds the cost of very long lines.
const LOG_TAIL_SCAN_BYTES: u64 = 16 << 20;

/// Returns a start position for each stream, so that together they yield the last `lines` lines by time. At
/// most the last 16 MiB of each stream are searched.
///
/// # Errors
/// Fails if the log directory or a file cannot be read.
pub(super) fn start_cursors(streams: &[&Source], lines: usize) -> io::Result<Vec<Cursor>> {
    let mut ends = streams.iter().map(|stream| ReverseLines::open(stream)).collect::<io::Result<Vec<_>>>()?;
    let mut starts: Vec<Cursor> = ends.iter().map(|stream| stream.end).collect();
    if lines == 0 {
        return Ok(starts);
    }

    let mut next = ends.iter_mut().map(ReverseLines::previous_line).collect::<io::Result<Vec<_>>>()?;
    for _ in 0..lines {
        // On equal times, pick the later stream, because a forward read returns it last.
        let latest =
            next.iter().enumerate().filter_map(|(stream, line)| line.map(|line| (line.time, stream)));
        let Some((_, stream)) = latest.max() else { break };
        if let Some(line) = next[stream] {
            starts[stream] = line.start;
        }
        next[stream] = ends[stream].previous_line()?;
    }
    Ok(starts)
}

#[derive(Clone, Copy)]
struct Line {
    start: Cursor,
    /// When the line was written, if known.
    time: Option<Timestamp>,
}

/// Iterates over the lines of one stream from the end, holding one block in memory.
struct ReverseLines<'s> {
    source: &'s Source,
    /// The numbers of the files not yet scanned, in ascending order.
    older: Vec<u64>,
    file: Option<OpenFile>,
    /// The end of the stream.
    end: Cursor,
    /// The number of bytes at the start of the file that are not yet read into `block`.
    rest: u64,
    /// The bytes after `rest` that are read but not yet consumed.
    block: Vec<u8>,
    /// The start of the consumed part of the stream.
    consumed: Option<Line>,
    scanned: u64,
}

struct OpenFile {
    number: u64,
    file: Arc<File>,
    index: IndexReader,
}

impl<'s> ReverseLines<'s> {
    fn open(source: &'s Source) -> io::Result<Self> {
        let mut stream = Self {
            source,
            older: source.numbers()?,
            file: None,
            end: Cursor::default(),
            rest: 0,
            block: Vec::new(),
            consumed: None,
            scanned: 0,
        };

        stream.open_older()?;
        if let Some(OpenFile { number, .. }) = stream.file {
            stream.end = Cursor { file: number, at: stream.rest };
        }
        Ok(stream)
    }

    fn open_older(&mut self) -> io::Result<()> {
        self.file = None;
        let Some(number) = self.older.pop() else { return Ok(()) };
        // If the file was removed in the meantime, all older files are gone too.
        if let Some(file) = self.source.open(number)? {
            self.rest = file.metadata()?.len();
            self.file =
                Some(OpenFile { number, file, index: IndexReader::backwards(&self.source.path(number)) });
        }
        Ok(())
    }

    /// Steps back one line and returns its start, or `None` at the start of the stream.
    fn previous_line(&mut self) -> io::Result<Option<Line>> {
        while self.fill()? {
            if self.consumed.is_none() {
                // A trailing newline does not start another line.
                self.consume(self.block.len() - 1);
            }

            let newline = self.block.iter().rposition(|byte| *byte == b'\n');
            self.consume(newline.map_or(0, |at| at + 1));
            if let Some(newline) = newline {
                let line = self.current_line();
                self.consume(newline);
                return Ok(line);
            }
        }

        let first = self.current_line();
        // This is the first line. Clear the state so that it is returned only once.
        self.consumed = None;
        self.file = None;
        Ok(first)
    }

    /// Consumes the block from index `from` to its end.
    fn consume(&mut self, from: usize) {
        if let Some(open) = &self.file
            && from < self.block.len()
        {
            let start = Cursor { file: open.number, at: self.rest + from as u64 };
            self.consumed = Some(Line { start, time: None });
            self.block.truncate(from);
        }
    }

    fn current_line(&mut self) -> Option<Line> {
        let mut line = self.consumed?;
        if let Some(open) = &mut self.file
            && open.number == line.start.file
        {
            line.time = open.index.backwards_at(line.start.at);
        }
        Some(line)
    }

    /// Reads the previous block if the current one is consumed. Returns `false` at the start of the stream or
    /// at the scan limit.
    fn fill(&mut self) -> io::Result<bool> {
        while self.block.is_empty() {
            if self.rest == 0 {
                // Look up the time while the index of this file is still open.
                self.consumed = self.current_line();
                self.open_older()?;
            }
            let Some(open) = &self.file else { return Ok(false) };
            if self.scanned >= LOG_TAIL_SCAN_BYTES {
                return Ok(false);
            }

            let start = self.rest.saturating_sub(LOG_CHUNK_BYTES as u64);
            self.block.resize((self.rest - start) as usize, 0);
            open.file.read_exact_at(&mut self.block, start)?;
            self.scanned += self.block.len() as u64;
            self.rest = start;
        }
        Ok(true)
    }
}
