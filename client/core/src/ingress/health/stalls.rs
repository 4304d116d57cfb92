//! Remembers the hangs that are too short for a probe to fail. Two of them in a minute are a fault.

use std::time::Duration;

use proto::time::BootTime;

const MEMORY: Duration = Duration::from_secs(60);

/// A *stall* is a time in which a copy answers neither a probe nor a visitor. It counts only if a visitor gives up,
/// because a slow page looks the same.
#[derive(Debug, Default)]
pub(super) struct Stalls {
    /// Whether a visitor has given up since the copy's last answer.
    has_lost_visitor: bool,
    is_ongoing: bool,
    /// Whether the latest stall began within [`MEMORY`] of the previous one.
    is_repeated: bool,
    /// When the copy was last seen stalling.
    last_at: Option<BootTime>,
    /// Like `last_at`, but only for stalls during which a visitor gave up.
    harmful_at: Option<BootTime>,
}

impl Stalls {
    pub(super) fn record_lost_visitor(&mut self) {
        self.has_lost_visitor = true;
    }

    /// Records that the copy is late now.
    pub(super) fn record(&mut self, now: BootTime) {
        // Once the stalls are a fault, the copy is ejected and may get no visitors. Every further stall then
        // counts.
        if !self.has_lost_visitor && !self.is_fault(now) {
            return;
        }

        if !self.is_ongoing {
            self.is_repeated = self.last_at.is_some_and(|at| now.since(at) < MEMORY);
        }
        if self.has_lost_visitor {
            self.harmful_at = Some(now);
        }
        self.is_ongoing = true;
        self.last_at = Some(now);
    }

    /// Ends the current stall, because the copy has answered.
    pub(super) fn end(&mut self) {
        self.is_ongoing = false;
        self.has_lost_visitor = false;
    }

    pub(super) fn is_fault(&self, now: BootTime) -> bool {
        self.is_repeated && self.last_at.is_some_and(|at| now.since(at) < MEMORY)
    }

    /// Returns whether a request has waited through a stall that lost a visitor. Its latency is then not typical.
    pub(super) fn explains(&self, latency: Duration, now: BootTime) -> bool {
        self.harmful_at.is_some_and(|at| now.since(at) <= latency)
    }
}
