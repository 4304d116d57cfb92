//! Progress display for snapshot transfers.

use std::io::{IsTerminal as _, Write as _};

use proto::time::{BootTime, boottime};

use crate::global::Global;
use crate::output::{REDRAW_INTERVAL, size};

/// A progress line on standard error, redrawn in place. Prints nothing unless standard error is a terminal.
pub(super) struct Progress {
    enabled: bool,
    verb: &'static str,
    done: u64,
    total: Option<u64>,
    last_drawn: BootTime,
}

impl Progress {
    /// Starts the display. `total` is the size in bytes, if known.
    pub fn new(global: &Global, verb: &'static str, total: Option<u64>) -> Self {
        let enabled = std::io::stderr().is_terminal() && !global.json;
        Self { enabled, verb, done: 0, total, last_drawn: boottime() }
    }

    /// Records transferred bytes and redraws the line if it is due.
    pub fn add(&mut self, bytes: usize) {
        self.done += bytes as u64;
        let now = boottime();
        if self.enabled && now.since(self.last_drawn) >= REDRAW_INTERVAL {
            self.last_drawn = now;
            let total = self.total.map(|total| format!(" of {}", size(total))).unwrap_or_default();
            // `ESC [K` erases the rest of the line. A write error must not abort the transfer.
            let _ = write!(std::io::stderr(), "\r{} {}{total}\x1b[K", self.verb, size(self.done));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.enabled {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}
