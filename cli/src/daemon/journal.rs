//! Log output for journald. The journal adds timestamps itself and reads each line's priority from a prefix;
//! see sd-daemon(3).

use std::io::{self, StderrLock, Write};
use std::os::unix::fs::MetadataExt as _;

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// Returns whether standard error is connected directly to the journal.
#[must_use]
pub fn is_stderr() -> bool {
    let stream = std::env::var("JOURNAL_STREAM").unwrap_or_default();
    std::fs::metadata("/proc/self/fd/2").is_ok_and(|own| is_stream(&stream, own.dev(), own.ino()))
}

/// Returns whether `JOURNAL_STREAM` refers to this device and inode. The parent process may have redirected
/// standard error after systemd set the variable.
fn is_stream(stream: &str, dev: u64, ino: u64) -> bool {
    stream == format!("{dev}:{ino}")
}

/// Writes to standard error for the journal.
#[derive(Clone, Copy, Debug)]
pub struct Journal;

/// The writer for one log event. It holds the lock on standard error until it is dropped.
pub struct Line {
    stderr: StderrLock<'static>,
    /// The priority prefix, until it has been written.
    level: &'static str,
}

impl<'w> MakeWriter<'w> for Journal {
    type Writer = Line;

    fn make_writer(&'w self) -> Line {
        Line { stderr: io::stderr().lock(), level: "" }
    }

    fn make_writer_for(&'w self, meta: &Metadata<'_>) -> Line {
        Line { level: priority_prefix(*meta.level()), ..self.make_writer() }
    }
}

/// Returns the syslog(3) priority prefix for a level.
fn priority_prefix(level: Level) -> &'static str {
    match level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        _ => "<7>",
    }
}

impl Write for Line {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // Use a single write, because the executor writes to the same stream.
        let level = std::mem::take(&mut self.level);
        self.stderr.write_all(&[level.as_bytes(), bytes].concat())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stderr.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journal_stream_must_match_device_and_inode() {
        assert!(is_stream("8:15", 8, 15));
        assert!(!is_stream("", 8, 15) && !is_stream("8:16", 8, 15) && !is_stream("8:15 ", 8, 15));
    }
}
