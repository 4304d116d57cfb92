//! Timers for periodic work, which fire together.
//!
//! Waking a thread costs more than most periodic checks do, so a process is idle at the lowest cost if its timers are due
//! at the same instants. A *tick* of a period is a multiple of that period since the first use of this module. That origin
//! differs between processes, so the nodes of a cluster do not send their heartbeats at the same time.
//!
//! The time until the next tick is at most one period, and can be much shorter. Do not use it as a delay or a timeout.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior};

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns the first tick of `period` in the future.
#[must_use]
pub fn next(period: Duration) -> Instant {
    last(period) + period
}

/// Waits for the next tick of `period`.
pub async fn wait(period: Duration) {
    tokio::time::sleep_until(next(period)).await;
}

/// Returns an interval that fires at once, and then at each tick of `period`. Missed ticks are skipped.
#[must_use]
pub fn interval(period: Duration) -> Interval {
    let mut interval = tokio::time::interval_at(last(period), period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
    interval
}

fn last(period: Duration) -> Instant {
    let origin = *ORIGIN;
    let now = Instant::now();
    let nanos_since_tick = now.saturating_duration_since(origin).as_nanos() % period.as_nanos();
    now - Duration::from_nanos(nanos_since_tick as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn timers_that_begin_at_different_times_fire_together() {
        // Another test in this process may have set the origin with its own clock.
        tokio::time::sleep_until(*ORIGIN).await;
        wait(2 * SECOND).await;
        let tick = Instant::now();

        tokio::time::sleep(SECOND / 4).await;
        let (short, long) = (next(SECOND), next(2 * SECOND));
        assert!(short > Instant::now() && short <= tick + SECOND);
        assert_eq!(long, short + SECOND);

        tokio::time::sleep(SECOND / 4).await;
        assert_eq!(next(SECOND), short);

        let mut interval = interval(SECOND);
        assert!(interval.tick().await < Instant::now(), "the first tick is due at once");
        assert_eq!(interval.tick().await, short);
    }
}
