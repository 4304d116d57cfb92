//! The uptime document of a job.

use std::collections::BTreeMap;

use proto::model::HealthInterval;
use proto::time::Timestamp;
use proto::view::{UptimeDay, UptimeView};
use server_core::health::health_interval;
use server_core::state::uptime::{append, healthy_basis_points, healthy_basis_points_until};
use server_core::state::{JobRecord, State};

const DAY_MS: u64 = 24 * 3_600_000;
/// The reporting periods, as a label and a number of hours.
const SPANS: [(&str, u64); 4] = [("1h", 1), ("1d", 24), ("7d", 7 * 24), ("90d", 90 * 24)];

/// Builds the uptime of a job, including a health change that has not been recorded yet.
#[must_use]
pub fn uptime(state: &State, record: &JobRecord, now: Timestamp) -> UptimeView {
    let current = health_interval(state, record, now);
    let (health, message) = (current.health, current.message.clone());
    let mut intervals = append(&record.health, current);
    if let Some(last) = intervals.last_mut() {
        // The cause of an ongoing failure may have changed since it was recorded.
        last.message = message;
    }
    let before = |hours: u64| Timestamp(now.0.saturating_sub(hours * 3_600_000));
    // Report a period only if it covers more history than the next shorter one.
    let history_start = intervals.first().map_or(now, |first| first.since);
    let mut shorter = now;
    let mut healthy_percent = BTreeMap::new();
    for (span, hours) in SPANS {
        let from = before(hours);
        if let Some(hundredths) =
            healthy_basis_points(&intervals, from, now).filter(|_| history_start < shorter)
        {
            healthy_percent.insert(span.to_owned(), f64::from(hundredths) / 100.0);
        }
        shorter = from;
    }
    let days = days(&intervals, now);
    intervals.reverse();
    UptimeView {
        namespace: record.key.namespace.clone(),
        name: record.key.name.clone(),
        health,
        since: intervals.first().map_or(now, |present| present.since),
        healthy_percent,
        intervals,
        days,
    }
}

fn days(intervals: &[HealthInterval], now: Timestamp) -> Vec<UptimeDay> {
    let day = |days_ago: u32| {
        let start = Timestamp((now.0 / DAY_MS).checked_sub(days_ago.into())? * DAY_MS);
        let hundredths = healthy_basis_points_until(intervals, start, Timestamp(start.0 + DAY_MS), now)?;
        Some(UptimeDay { start, days_ago, healthy_percent: f64::from(hundredths) / 100.0 })
    };
    (0..90).rev().filter_map(day).collect()
}

#[cfg(test)]
mod tests {
    use proto::model::Health::{Failing, Healthy, Stopped};

    use super::*;

    #[test]
    fn days_share_the_breaks_of_their_interval_and_omit_stopped_time() {
        let at = |hour: u64| Timestamp(hour * DAY_MS / 24);
        let history = [(Healthy, 0, DAY_MS / 50), (Stopped, 48, 0), (Failing, 72, 0), (Healthy, 75, 0)];
        let history = history.map(|(health, hour, breaks_ms)| HealthInterval {
            health,
            since: at(hour),
            message: String::new(),
            times: 1,
            breaks_ms,
        });
        let days: Vec<_> =
            days(&history, at(84)).iter().map(|it| (it.days_ago, it.healthy_percent)).collect();
        assert_eq!(days, [(3, 99.0), (2, 99.0), (0, 75.0)]);
    }
}
