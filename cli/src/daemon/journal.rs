//! Log output for journald. The journal adds timestamps itself and reads each line's priority from a prefix;
//! see sd-daemon(3).

use std::os::unix::fs::MetadataExt as _;

use tracing::Level;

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

/// Returns the syslog(3) priority prefix for a level.
#[must_use]
pub fn priority_prefix(level: Level) -> &'static str {
    match level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        _ => "<7>",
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
