//! The clock that the leader uses for command timestamps.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use proto::time::{BootTime, Timestamp};

/// How far the clock may run ahead of the elapsed boot time.
const MAX_AHEAD: Duration = Duration::from_secs(1);

/// Wall-clock time, bounded by the monotonic boot clock.
///
/// It does not follow the wall clock backward, and follows a forward jump by at most 1 s. Otherwise a jump
/// would expire every timer in the state at once. Each new leader epoch resynchronizes it with the wall
/// clock.
#[derive(Debug)]
pub struct Clock {
    anchor: Mutex<Anchor>,
}

#[derive(Clone, Copy, Debug)]
struct Anchor {
    wall: Timestamp,
    boot: BootTime,
}

impl Clock {
    /// Creates a clock that starts at the wall-clock time, or at the state's time if that is later.
    #[must_use]
    pub fn new(state: Timestamp) -> Self {
        Self { anchor: Mutex::new(Anchor::at(proto::time::now().max(state), proto::time::boottime())) }
    }

    #[must_use]
    pub fn now(&self) -> Timestamp {
        let anchor = *self.anchor.lock().unwrap_or_else(PoisonError::into_inner);
        anchor.read(proto::time::now(), proto::time::boottime())
    }

    /// Resynchronizes with the wall clock, but never to before the state's time. Called when a leader epoch
    /// starts.
    pub fn reset(&self, state: Timestamp) {
        let anchor = Anchor::at(proto::time::now().max(state), proto::time::boottime());
        *self.anchor.lock().unwrap_or_else(PoisonError::into_inner) = anchor;
    }
}

impl Anchor {
    fn at(wall: Timestamp, boot: BootTime) -> Self {
        Self { wall, boot }
    }

    fn read(self, wall: Timestamp, boot: BootTime) -> Timestamp {
        let steady = self.wall.plus(boot.since(self.boot));
        wall.clamp(steady, steady.plus(MAX_AHEAD))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wall_clock_jump_moves_time_by_at_most_one_second() {
        let anchor = Anchor::at(Timestamp(1_000_000), BootTime(500));
        let later = BootTime(10_500);
        assert_eq!(anchor.read(Timestamp(1_010_000), later), Timestamp(1_010_000));
        assert_eq!(
            anchor.read(Timestamp(1_010_300), later),
            Timestamp(1_010_300),
            "a small step is followed"
        );
        assert_eq!(anchor.read(Timestamp(9_999_999), later), Timestamp(1_011_000));
        assert_eq!(anchor.read(Timestamp(0), later), Timestamp(1_010_000), "a backward jump is ignored");
    }
}
