//! The clock for command timestamps and the leader's timers. `docs/design/time.md` explains the design.

use std::sync::Arc;

use parking_lot::Mutex;
use proto::time::{BootTime, Timestamp, boottime};

use crate::fsm::View;

/// The cluster's steady time: that of the last applied command, continued with this host's monotonic clock.
/// A change of the wall clock does not affect it.
pub struct Clock {
    view: Arc<View>,
    /// The leader's own reference point. The last command alone would lose the duration of each commit.
    anchor: Mutex<Option<(Timestamp, BootTime)>>,
}

impl Clock {
    pub(super) fn new(view: Arc<View>) -> Self {
        Self { view, anchor: Mutex::default() }
    }

    /// Returns the steady time, or `None` if this server does not lead and has applied no command.
    pub(super) fn steady(&self) -> Option<Timestamp> {
        let (anchor, now) = (*self.anchor.lock(), boottime());
        anchor.into_iter().chain(self.view.last_command()).map(|(time, at)| time.plus(now.since(at))).max()
    }

    /// Returns the state time that a command would have now. On a server that does not lead, returns the
    /// wall-clock time, because its last command may be long ago.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        let is_leading = self.anchor.lock().is_some();
        match self.steady().filter(|_| is_leading) {
            Some(steady) => steady.shifted(self.view.snapshot().clock.offset_ms),
            None => proto::time::now(),
        }
    }

    /// Makes this server the source of the steady time, starting at `steady`.
    pub(crate) fn lead(&self, steady: Timestamp) {
        *self.anchor.lock() = Some((steady, boottime()));
    }

    /// Advances the leader's time without a clock step, which shortens all timers.
    pub(crate) fn advance(&self, by_ms: i64) {
        if let Some(steady) = self.steady() {
            self.lead(steady.shifted(by_ms));
        }
    }

    /// Takes the time from the replicated commands again.
    pub(crate) fn follow(&self) {
        *self.anchor.lock() = None;
    }
}
