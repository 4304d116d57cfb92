//! Writes log lines to standard error without letting its reader stop the daemon.
//!
//! A closed pipe, a full disk or a stalled journal must not interrupt heartbeats and restarts. Lines that
//! cannot be written are dropped, and the next line that is written says how many.

use std::io::{self, Write};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::MetadataExt as _;
use std::sync::{Mutex, PoisonError};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// How long a line waits for a slow reader. Once a line was dropped, the following ones do not wait.
const READER_TIMEOUT: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Text,
    Json,
    /// Text with a priority prefix. The journal adds timestamps itself; see sd-daemon(3).
    Journal,
}

/// The destination of the log. Writing to it never fails.
#[derive(Debug)]
pub struct LogOutput {
    format: Format,
    /// The number of lines dropped since the last written one. The lock also keeps lines from interleaving.
    dropped: Mutex<u64>,
}

impl LogOutput {
    #[must_use]
    pub const fn new(format: Format) -> Self {
        Self { format, dropped: Mutex::new(0) }
    }

    fn write_line(&self, fd: BorrowedFd<'_>, line: &[u8]) {
        let mut dropped = self.dropped.lock().unwrap_or_else(PoisonError::into_inner);
        if *dropped > 0 && write_within(fd, self.notice(*dropped).as_bytes(), &Timespec::default()) {
            *dropped = 0;
        }
        if *dropped > 0 || !write_within(fd, line, &READER_TIMEOUT) {
            *dropped += 1;
        }
    }

    /// The notice starts with a line break, because the first dropped line may have been written in part.
    fn notice(&self, dropped: u64) -> String {
        let message = format!("dropped {dropped} log lines because standard error was not writable");
        match self.format {
            Format::Text => format!("\nWARN {message}\n"),
            Format::Journal => format!("\n{}{message}\n", priority_prefix(tracing::Level::WARN)),
            Format::Json => {
                format!("\n{}\n", serde_json::json!({"level": "WARN", "fields": {"message": message}}))
            }
        }
    }
}

/// Returns whether all bytes were written. The descriptor is shared with other processes, so it has to stay in
/// blocking mode. A pipe that polls as writable accepts `PIPE_BUF` bytes without blocking.
fn write_within(fd: BorrowedFd<'_>, mut bytes: &[u8], timeout: &Timespec) -> bool {
    while !bytes.is_empty() {
        let chunk = &bytes[..bytes.len().min(rustix::pipe::PIPE_BUF)];
        let ready = poll(&mut [PollFd::new(&fd, PollFlags::OUT)], Some(timeout));
        match ready.and_then(|ready| if ready == 0 { Ok(0) } else { rustix::io::write(fd, chunk) }) {
            Err(Errno::INTR) => {}
            Ok(0) | Err(_) => return false,
            Ok(written) => bytes = &bytes[written..],
        }
    }
    true
}

/// The writer for one log event, which the formatter passes in a single call.
pub struct Line<'a> {
    output: &'a LogOutput,
    prefix: &'static str,
}

impl<'a> MakeWriter<'a> for LogOutput {
    type Writer = Line<'a>;

    fn make_writer(&'a self) -> Line<'a> {
        Line { output: self, prefix: "" }
    }

    fn make_writer_for(&'a self, meta: &Metadata<'_>) -> Line<'a> {
        let prefix = if self.format == Format::Journal { priority_prefix(*meta.level()) } else { "" };
        Line { output: self, prefix }
    }
}

impl Write for Line<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let line = match self.output.format {
            Format::Json => crate::output::escape(&String::from_utf8_lossy(bytes)).into_bytes(),
            Format::Text | Format::Journal => [self.prefix.as_bytes(), bytes].concat(),
        };
        self.output.write_line(io::stderr().as_fd(), &line);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns whether standard error is connected directly to the journal.
#[must_use]
pub fn stderr_is_journal() -> bool {
    let stream = std::env::var("JOURNAL_STREAM").unwrap_or_default();
    std::fs::metadata("/proc/self/fd/2").is_ok_and(|own| is_stream(&stream, own.dev(), own.ino()))
}

/// Returns whether `JOURNAL_STREAM` refers to this device and inode. The parent process may have redirected
/// standard error after systemd set the variable.
fn is_stream(stream: &str, dev: u64, ino: u64) -> bool {
    stream == format!("{dev}:{ino}")
}

/// Returns the syslog(3) priority prefix for a level.
#[must_use]
fn priority_prefix(level: Level) -> &'static str {
    match level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        _ => "<7>",
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn full_pipe_drops_lines_and_reports_their_number() {
        let (mut reader, writer) = io::pipe().expect("create a pipe");
        let mut filler = vec![b'x'; rustix::pipe::fcntl_getpipe_size(&writer).expect("read the capacity")];
        let output = LogOutput::new(Format::Text);
        for line in [&filler[..], b"one\n", b"two\n"] {
            output.write_line(writer.as_fd(), line);
        }
        reader.read_exact(&mut filler).expect("drain the pipe");
        output.write_line(writer.as_fd(), b"three\n");
        drop(writer);
        let text = io::read_to_string(reader).expect("read the pipe");
        assert_eq!(text, "\nWARN dropped 2 log lines because standard error was not writable\nthree\n");
    }

    #[test]
    fn journal_stream_must_match_device_and_inode() {
        assert!(is_stream("8:15", 8, 15));
        assert!(!is_stream("", 8, 15) && !is_stream("8:16", 8, 15) && !is_stream("8:15 ", 8, 15));
    }
}
