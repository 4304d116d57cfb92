//! Predicts that a disk will fill up or that a task will reach its memory limit.

use std::collections::VecDeque;
use std::time::Duration;

use proto::time::BootTime;

/// How long a task must stay near its memory limit before that is reported.
pub const NEAR_LIMIT_TIME: Duration = Duration::from_secs(300);

/// Returns whether a task uses more than 90% of its limit. A task that `was_near` recovers only below 85%.
#[must_use]
pub const fn is_near_limit(bytes: u64, limit: u64, was_near: bool) -> bool {
    bytes > limit / 100 * if was_near { 85 } else { 90 }
}

/// A disk must lose space in each of this many consecutive periods. An image pull affects only one or two of them, and
/// log rotation gives the space back.
const PERIODS: usize = 5;
/// The length of a period and how far its rate is extrapolated, both in minutes. A short burst says little about tomorrow.
const SCALES: [(usize, u64); 3] = [(1, 60), (10, 24 * 60), (60, 24 * 60)];
const KEPT_MINUTES: usize = 60 * (PERIODS + 1);

/// The recent free space of one disk.
#[derive(Debug, Default)]
pub struct DiskTrend {
    /// One value in bytes for each minute, newest first.
    free: VecDeque<u64>,
    next_at: BootTime,
    is_filling: bool,
}

impl DiskTrend {
    /// Records the free space. Returns whether the disk will be full within a day at its present rate.
    pub fn record(&mut self, free: u64, now: BootTime) -> bool {
        if now >= self.next_at {
            self.next_at = now.plus(Duration::from_secs(60));
            self.free.push_front(free);
            self.free.truncate(KEPT_MINUTES);
            let (minutes, slack) = (&*self.free.make_contiguous(), if self.is_filling { 2 } else { 1 });
            self.is_filling = SCALES.into_iter().any(|(period, horizon)| {
                steady_loss(minutes, period).saturating_mul(horizon * slack) / period as u64 > free
            });
        }
        self.is_filling
    }
}

/// Returns the bytes that a disk has lost in a typical period, or 0 unless it has lost a similar amount in each.
fn steady_loss(minutes: &[u64], period: usize) -> u64 {
    let most_free: Vec<_> =
        minutes.chunks_exact(period).take(PERIODS + 1).filter_map(|it| it.iter().max()).collect();
    let mut losses: Vec<u64> = most_free.windows(2).map(|pair| pair[1].saturating_sub(*pair[0])).collect();
    losses.sort_unstable();
    if losses.len() < PERIODS { 0 } else { losses[PERIODS / 2].min(losses[0].saturating_mul(3)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the minutes of half a day in which a disk with 10,000 free units is reported.
    fn reported(used_at: impl Fn(u64) -> u64) -> Vec<u64> {
        let mut trend = DiskTrend::default();
        let free = |minute| 10_000_u64.saturating_sub(used_at(minute));
        (0..720).filter(|minute| trend.record(free(*minute), BootTime(minute * 60_000))).collect()
    }

    #[test]
    fn steady_growth_is_reported_before_the_disk_is_full() {
        assert_eq!(reported(|minute| minute * 8), Vec::from_iter(59..720));
        assert_eq!(reported(|minute| minute * 300).first(), Some(&5));
        assert_eq!(reported(|minute| minute / 60 * 600).first(), Some(&359));
        assert!(reported(|minute| minute.min(100) * 8).last().is_some_and(|last| *last < 130));
    }

    #[test]
    fn slow_growth_image_pulls_and_rotation_are_not_reported() {
        let pull = |minute: u64| minute + minute.saturating_sub(100).min(3) * 1500;
        let all = [reported(|minute| minute * 3), reported(pull), reported(|minute| minute % 30 * 40)];
        assert!(all.iter().all(Vec::is_empty), "{all:?}");
    }
}
