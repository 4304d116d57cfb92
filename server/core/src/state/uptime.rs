//! The health history of a job. A crash loop is merged into one interval with a count.

use std::time::Duration;

use proto::model::{Health, HealthInterval};
use proto::time::{Timestamp, millis};

/// Retention time of a job's health history.
const HEALTH_KEPT: Duration = Duration::from_secs(90 * 24 * 3600);
/// Maximum number of intervals in a job's health history.
const HEALTH_INTERVALS: usize = 200;

/// Who fails again within this time had not recovered; and a rollout that is through by then was no interruption of its own.
const BREAK: Duration = Duration::from_secs(10 * 60);

/// Returns what is kept of a job's health when another state of it begins. The same as before changes nothing.
#[must_use]
pub fn with(kept: &[HealthInterval], next: HealthInterval) -> Vec<HealthInterval> {
    let mut kept = kept.to_vec();
    let Some(last) = kept.last() else { return vec![next] };
    if last.health == next.health {
        return kept;
    }
    let since = next.since.max(last.since);
    match resumed(&kept, next.health, since) {
        Some(at) => {
            let between = kept.split_off(at + 1);
            let ends = between.iter().skip(1).map(|later| later.since).chain([since]);
            let lengths = between.iter().zip(ends).map(|(one, end)| (one, millis(end.since(one.since))));
            let is_down = next.health.is_down();
            // What interrupts a failure is the time in which all was well, and what interrupts health the rest.
            let broken = |(one, whole)| if is_down { well(one, whole) } else { whole - well(one, whole) };
            let breaks_ms: u64 = lengths.map(broken).sum();
            if let Some(before) = kept.last_mut() {
                before.times = before.times.saturating_add(u32::from(is_down));
                before.breaks_ms = before.breaks_ms.saturating_add(breaks_ms);
                before.why = next.why;
            }
        }
        None => kept.push(HealthInterval { since, ..next }),
    }
    let too_many = kept.len().saturating_sub(HEALTH_INTERVALS);
    // One is over when the next one begins.
    let old = kept.iter().skip(1).take_while(|next| next.since.plus(HEALTH_KEPT) <= since).count();
    kept.drain(..too_many.max(old));
    kept
}

/// Returns the place of the interval that goes on when such a state begins: the last one like it, if it ended a short time ago. A failure is never folded
/// into health, and nothing over a stop by a person.
fn resumed(kept: &[HealthInterval], health: Health, since: Timestamp) -> Option<usize> {
    let at = kept.iter().rposition(|one| one.health == health)?;
    let between = &kept[at + 1..];
    let is_short = since.since(between.first()?.since) < BREAK;
    let may_fold =
        |one: &HealthInterval| one.health == Health::Pending || (health.is_down() && one.health.is_wanted());
    (is_short && between.iter().all(may_fold)).then_some(at)
}

/// Returns how much of an interval's time, in ms, all was well.
fn well(interval: &HealthInterval, whole: u64) -> u64 {
    let breaks = interval.breaks_ms.min(whole);
    match interval.health {
        Health::Healthy => whole - breaks,
        // A job that fails again and again was well in between.
        health if health.is_down() => breaks,
        _ => 0,
    }
}

/// Returns how many hundredths of a percent of the time between `from` and `now` a job was healthy, of that in which it was wanted; never rounded up.
/// None: it was not wanted then, or nothing is known of it.
#[must_use]
pub fn healthy_part(kept: &[HealthInterval], from: Timestamp, now: Timestamp) -> Option<u32> {
    let (mut healthy, mut wanted) = (0u128, 0u128);
    for (at, interval) in kept.iter().enumerate().filter(|(_, interval)| interval.health.is_wanted()) {
        let end = kept.get(at + 1).map_or(now, |next| next.since).min(now);
        let whole = millis(end.since(interval.since));
        let part = u128::from(millis(end.since(interval.since.max(from))));
        wanted += part;
        // Where in an interval its breaks were is not known: they are spread over it.
        healthy += u128::from(well(interval, whole)) * part / u128::from(whole.max(1));
    }
    (wanted > 0).then(|| u32::try_from(healthy * 10_000 / wanted).unwrap_or(10_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;

    fn at(minute: u64, health: Health) -> HealthInterval {
        let since = Timestamp(minute * MINUTE);
        HealthInterval { health, since, why: format!("at {minute}"), times: 1, breaks_ms: 0 }
    }

    fn history(all: &[(u64, Health)]) -> Vec<HealthInterval> {
        all.iter().fold(Vec::new(), |kept, (minute, health)| with(&kept, at(*minute, *health)))
    }

    #[test]
    fn a_crash_loop_of_a_week_is_one_interval_that_counts() {
        let mut all = vec![(0, Health::Healthy)];
        for round in 0..2000 {
            all.extend([(60 + round * 5, Health::Failing), (62 + round * 5, Health::Healthy)]);
        }
        all.push((60 + 2000 * 5, Health::Failing));
        let kept = history(&all);
        assert_eq!(kept.len(), 2, "{kept:?}");
        let loops = &kept[1];
        assert_eq!((loops.health, loops.times, loops.breaks_ms), (Health::Failing, 2001, 2000 * 3 * MINUTE));
        assert_eq!(loops.since, Timestamp(60 * MINUTE), "it is told since when");
        assert_eq!(loops.why, "at 10060", "with its newest cause");
        let now = Timestamp((60 + 2000 * 5) * MINUTE);
        assert_eq!(healthy_part(&kept, loops.since, now), Some(6000), "three of five minutes it was well");
    }

    #[test]
    fn what_is_replaced_and_fails_again_had_not_recovered_and_was_not_well_while_it_began() {
        let mut all = vec![(0, Health::Healthy)];
        for round in 0..100 {
            let at = 60 + round * 5;
            all.extend([(at, Health::Failing), (at + 1, Health::Pending), (at + 3, Health::Healthy)]);
        }
        all.push((560, Health::Failing));
        let kept = history(&all);
        assert_eq!((kept.len(), kept[1].times, kept[1].breaks_ms), (2, 101, 100 * 2 * MINUTE), "{kept:?}");
        let stopped = history(&[(0, Health::Failing), (1, Health::Stopped), (2, Health::Failing)]);
        assert_eq!(stopped.len(), 3, "a person was there");
    }

    #[test]
    fn a_failure_of_a_service_that_was_well_is_never_folded_away() {
        let kept = history(&[(0, Health::Healthy), (60, Health::Failing), (61, Health::Healthy)]);
        assert_eq!(kept.len(), 3);
        assert_eq!(healthy_part(&kept, Timestamp(0), Timestamp(100 * MINUTE)), Some(9900));
    }

    #[test]
    fn a_short_rollout_is_a_break_of_what_goes_on() {
        let kept = history(&[(0, Health::Healthy), (60, Health::Pending), (61, Health::Healthy)]);
        assert_eq!((kept.len(), kept[0].times, kept[0].breaks_ms), (1, 1, MINUTE));
        assert_eq!(healthy_part(&kept, Timestamp(0), Timestamp(100 * MINUTE)), Some(9900));
    }

    #[test]
    fn time_in_which_it_was_not_wanted_does_not_count() {
        let kept = history(&[(0, Health::Healthy), (10, Health::Stopped)]);
        assert_eq!(healthy_part(&kept, Timestamp(0), Timestamp(1000 * MINUTE)), Some(10_000));
        assert_eq!(healthy_part(&kept, Timestamp(500 * MINUTE), Timestamp(1000 * MINUTE)), None);
        assert_eq!(healthy_part(&[], Timestamp(0), Timestamp(MINUTE)), None);
    }

    #[test]
    fn what_is_old_or_too_much_is_forgotten() {
        let day = 24 * 60;
        let all = [(0, Health::Healthy), (day, Health::Failing), (2 * day, Health::Healthy)];
        let kept = with(&history(&all), at(92 * day, Health::Failing));
        assert_eq!(kept.len(), 2, "what ended 90 days ago is gone: {kept:?}");
        let state = |hour: u64| if hour.is_multiple_of(2) { Health::Healthy } else { Health::Failing };
        let many: Vec<_> = (0..1000).map(|hour| (hour * 60, state(hour))).collect();
        assert_eq!(history(&many).len(), HEALTH_INTERVALS);
    }
}
