//! The health history of a job. A crash loop is merged into one interval with a count.

use std::time::Duration;

use proto::model::{Health, HealthInterval};
use proto::time::{Timestamp, millis};

/// Retention time of a job's health history.
const HEALTH_RETENTION: Duration = Duration::from_hours(90 * 24);
/// Maximum number of intervals in a job's health history.
const HEALTH_INTERVALS: usize = 200;

/// An interruption shorter than this is merged into the surrounding interval. Examples are a brief recovery
/// in a crash loop and a quick deployment.
const MERGE_WINDOW: Duration = Duration::from_mins(10);

/// Returns the history with `next` appended, merging short interruptions and dropping expired intervals. The
/// history is unchanged if the health is the same as before.
#[must_use]
pub fn append(history: &[HealthInterval], next: HealthInterval) -> Vec<HealthInterval> {
    let mut history = history.to_vec();
    let Some(last) = history.last() else { return vec![next] };
    if last.health == next.health {
        return history;
    }
    let since = next.since.max(last.since);
    match resumed_interval(&history, next.health, since) {
        Some(at) => {
            let between = history.split_off(at + 1);
            let ends = between.iter().skip(1).map(|later| later.since).chain([since]);
            let lengths =
                between.iter().zip(ends).map(|(interval, end)| (interval, millis(end.since(interval.since))));
            let is_down = next.health.is_down();
            // In a failure interval, the healthy time counts as a break. In any other interval, the unhealthy
            // time does.
            let break_ms = |(interval, duration_ms)| {
                let healthy = healthy_ms(interval, duration_ms);
                if is_down { healthy } else { duration_ms - healthy }
            };
            let breaks_ms: u64 = lengths.map(break_ms).sum();
            if let Some(before) = history.last_mut() {
                before.times = before.times.saturating_add(u32::from(is_down));
                before.breaks_ms = before.breaks_ms.saturating_add(breaks_ms);
                before.message = next.message;
            }
        }
        None => history.push(HealthInterval { since, ..next }),
    }
    let too_many = history.len().saturating_sub(HEALTH_INTERVALS);
    // An interval ends when the next one begins.
    let old = history.iter().skip(1).take_while(|next| next.since.plus(HEALTH_RETENTION) <= since).count();
    history.drain(..too_many.max(old));
    history
}

/// Returns the index of the interval that `health` continues: the last interval with the same health, if it
/// ended recently. Failures are never merged into a healthy interval, and no merge spans a stop by a user.
fn resumed_interval(intervals: &[HealthInterval], health: Health, since: Timestamp) -> Option<usize> {
    let at = intervals.iter().rposition(|interval| interval.health == health)?;
    let between = &intervals[at + 1..];
    let is_short = since.since(between.first()?.since) < MERGE_WINDOW;
    let can_merge = |interval: &HealthInterval| {
        interval.health == Health::Pending || (health.is_down() && interval.health.should_run())
    };
    (is_short && between.iter().all(can_merge)).then_some(at)
}

/// Returns how many milliseconds of the interval were healthy.
fn healthy_ms(interval: &HealthInterval, duration_ms: u64) -> u64 {
    let breaks = interval.breaks_ms.min(duration_ms);
    match interval.health {
        Health::Healthy => duration_ms - breaks,
        // The breaks in a crash loop are the healthy periods between failures.
        health if health.is_down() => breaks,
        _ => 0,
    }
}

/// Returns whether the interval at index `at` is the start of a new or stopped job, which interrupts no service.
fn is_startup(intervals: &[HealthInterval], at: usize) -> bool {
    intervals[at].health == Health::Pending && intervals[..at].last().is_none_or(|it| !it.health.should_run())
}

/// Returns the job's uptime between `from` and `now` in hundredths of a percent, rounded down. Only time in
/// which the job should have been running counts, and a startup counts only if it takes ten minutes or
/// longer. Returns `None` if there is no such time.
#[must_use]
pub fn healthy_basis_points(intervals: &[HealthInterval], from: Timestamp, now: Timestamp) -> Option<u32> {
    healthy_basis_points_until(intervals, from, now, now)
}

/// Like [`healthy_basis_points`], for a period that ends at `to`. The last interval lasts until `now`.
#[must_use]
pub fn healthy_basis_points_until(
    intervals: &[HealthInterval],
    from: Timestamp,
    to: Timestamp,
    now: Timestamp,
) -> Option<u32> {
    let (mut healthy, mut desired) = (0u128, 0u128);
    for (at, interval) in intervals.iter().enumerate().filter(|(_, interval)| interval.health.should_run()) {
        let end = intervals.get(at + 1).map_or(now, |next| next.since).min(now);
        let duration_ms = millis(end.since(interval.since));
        let part = u128::from(millis(end.min(to).since(interval.since.max(from))));
        if part == 0 || (is_startup(intervals, at) && duration_ms < millis(MERGE_WINDOW)) {
            continue;
        }
        desired += part;
        // The times of the breaks are not stored, so assume that they are spread evenly over the interval.
        healthy += u128::from(healthy_ms(interval, duration_ms)) * part / u128::from(duration_ms.max(1));
    }
    (desired > 0).then(|| u32::try_from(healthy * 10_000 / desired).unwrap_or(10_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;

    fn at(minute: u64, health: Health) -> HealthInterval {
        let since = Timestamp(minute * MINUTE);
        HealthInterval { health, since, message: format!("at {minute}"), times: 1, breaks_ms: 0 }
    }

    fn history(all: &[(u64, Health)]) -> Vec<HealthInterval> {
        all.iter().fold(Vec::new(), |intervals, (minute, health)| append(&intervals, at(*minute, *health)))
    }

    #[test]
    fn long_crash_loop_is_one_interval_with_a_count() {
        let mut all = vec![(0, Health::Healthy)];
        for round in 0..2000 {
            all.extend([(60 + round * 5, Health::Failing), (62 + round * 5, Health::Healthy)]);
        }
        all.push((60 + 2000 * 5, Health::Failing));
        let intervals = history(&all);
        assert_eq!(intervals.len(), 2, "{intervals:?}");
        let loops = &intervals[1];
        assert_eq!((loops.health, loops.times, loops.breaks_ms), (Health::Failing, 2001, 2000 * 3 * MINUTE));
        assert_eq!(loops.since, Timestamp(60 * MINUTE), "the interval starts at the first failure");
        assert_eq!(loops.message, "at 10060", "the interval has the latest cause");
        let now = Timestamp((60 + 2000 * 5) * MINUTE);
        assert_eq!(
            healthy_basis_points(&intervals, loops.since, now),
            Some(6000),
            "healthy for three of every five minutes"
        );
    }

    #[test]
    fn pending_time_in_a_crash_loop_is_not_healthy() {
        let mut all = vec![(0, Health::Healthy)];
        for round in 0..100 {
            let at = 60 + round * 5;
            all.extend([(at, Health::Failing), (at + 1, Health::Pending), (at + 3, Health::Healthy)]);
        }
        all.push((560, Health::Failing));
        let intervals = history(&all);
        assert_eq!(
            (intervals.len(), intervals[1].times, intervals[1].breaks_ms),
            (2, 101, 100 * 2 * MINUTE),
            "{intervals:?}"
        );
        let stopped = history(&[(0, Health::Failing), (1, Health::Stopped), (2, Health::Failing)]);
        assert_eq!(stopped.len(), 3, "intervals are not merged across a stop");
    }

    #[test]
    fn failure_is_never_merged_into_a_healthy_interval() {
        let intervals = history(&[(0, Health::Healthy), (60, Health::Failing), (61, Health::Healthy)]);
        assert_eq!(intervals.len(), 3);
        assert_eq!(healthy_basis_points(&intervals, Timestamp(0), Timestamp(100 * MINUTE)), Some(9900));
    }

    #[test]
    fn short_deployment_is_a_break_in_the_healthy_interval() {
        let intervals = history(&[(0, Health::Healthy), (60, Health::Pending), (61, Health::Healthy)]);
        assert_eq!((intervals.len(), intervals[0].times, intervals[0].breaks_ms), (1, 1, MINUTE));
        assert_eq!(healthy_basis_points(&intervals, Timestamp(0), Timestamp(100 * MINUTE)), Some(9900));
    }

    #[test]
    fn stopped_time_does_not_count() {
        let intervals = history(&[(0, Health::Healthy), (10, Health::Stopped)]);
        assert_eq!(healthy_basis_points(&intervals, Timestamp(0), Timestamp(1000 * MINUTE)), Some(10_000));
        assert_eq!(healthy_basis_points(&intervals, Timestamp(500 * MINUTE), Timestamp(1000 * MINUTE)), None);
        assert_eq!(healthy_basis_points(&[], Timestamp(0), Timestamp(MINUTE)), None);
    }

    #[test]
    fn only_a_slow_startup_is_downtime() {
        let uptime = |all: &[_]| healthy_basis_points(&history(all), Timestamp(0), Timestamp(100 * MINUTE));
        assert_eq!(uptime(&[(0, Health::Pending), (1, Health::Healthy)]), Some(10_000));
        assert_eq!(
            uptime(&[(0, Health::Stopped), (50, Health::Pending), (51, Health::Healthy)]),
            Some(10_000)
        );
        assert_eq!(uptime(&[(99, Health::Pending)]), None);
        assert_eq!(uptime(&[(0, Health::Pending), (20, Health::Healthy)]), Some(8000));
        assert_eq!(uptime(&[(0, Health::Failing), (1, Health::Pending), (2, Health::Healthy)]), Some(9800));
    }

    #[test]
    fn old_and_excess_intervals_are_dropped() {
        let day = 24 * 60;
        let all = [(0, Health::Healthy), (day, Health::Failing), (2 * day, Health::Healthy)];
        let intervals = append(&history(&all), at(92 * day, Health::Failing));
        assert_eq!(intervals.len(), 2, "intervals that ended 90 days ago are dropped: {intervals:?}");
        let state = |hour: u64| if hour.is_multiple_of(2) { Health::Healthy } else { Health::Failing };
        let count: Vec<_> = (0..1000).map(|hour| (hour * 60, state(hour))).collect();
        assert_eq!(history(&count).len(), HEALTH_INTERVALS);
    }
}
