//! The uptime document of a job.

use std::collections::BTreeMap;

use proto::time::Timestamp;
use proto::view::UptimeView;
use server_core::health::health_interval;
use server_core::state::uptime::{append, healthy_basis_points};
use server_core::state::{JobRecord, State};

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
