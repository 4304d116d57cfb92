//! The uptime document of a job.

use std::collections::BTreeMap;

use proto::time::Timestamp;
use proto::view::UptimeView;
use server_core::health::health_interval;
use server_core::state::uptime::{healthy_part, with};
use server_core::state::{JobRecord, State};

/// The times that are looked back on.
const SPANS: [(&str, u64); 4] = [("1h", 1), ("1d", 24), ("7d", 7 * 24), ("90d", 90 * 24)];

/// Shows for how long a job was healthy. What has changed since it was last noted is in it.
#[must_use]
pub fn uptime(state: &State, record: &JobRecord, now: Timestamp) -> UptimeView {
    let present = health_interval(state, record, now);
    let (health, why) = (present.health, present.why.clone());
    let mut intervals = with(&record.health, present);
    if let Some(last) = intervals.last_mut() {
        // What fails since yesterday may fail for another cause by now.
        last.why = why;
    }
    let before = |hours: u64| Timestamp(now.0.saturating_sub(hours * 3_600_000));
    // A longer time says something only where more is known than of the shorter one.
    let known = intervals.first().map_or(now, |first| first.since);
    let mut shorter = now;
    let mut healthy_percent = BTreeMap::new();
    for (span, hours) in SPANS {
        let from = before(hours);
        if let Some(hundredths) = healthy_part(&intervals, from, now).filter(|_| known < shorter) {
            healthy_percent.insert(span.to_owned(), f64::from(hundredths) / 100.0);
        }
        shorter = from;
    }
    intervals.reverse();
    UptimeView {
        namespace: record.key.namespace.clone(),
        name: record.key.name.clone(),
        health,
        since: intervals.first().map_or(now, |present| present.since),
        healthy_percent,
        intervals,
    }
}
