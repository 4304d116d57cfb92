//! Human-readable times and durations. JSON output has the exact values.

use std::time::Duration;

use proto::text::format_duration;
use proto::time::Timestamp;

/// Formats a past time as `3m ago`. Returns `just now` if the time is less than a second ago, or in the
/// future because of clock skew.
#[must_use]
pub fn ago(now: Timestamp, then: Timestamp) -> String {
    let duration = now.since(then);
    if duration < Duration::from_secs(1) {
        "just now".to_owned()
    } else {
        format!("{} ago", format_duration(duration))
    }
}

/// Formats a time in the local time zone, with the directives of `strftime`.
#[must_use]
pub fn local_time(at: Timestamp, format: &str) -> String {
    let zoned = i64::try_from(at.0).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    let zoned = zoned.map(|at| at.to_zoned_datetime(jiff::tz::TimeZone::system()));
    zoned.map_or_else(|| at.to_string(), |zoned| zoned.strftime(format).to_string())
}

/// Formats a future time as `in 5s`. Returns `now` if the time has been reached.
#[must_use]
pub fn until(now: Timestamp, at: Timestamp) -> String {
    let duration = at.since(now);
    if duration.is_zero() { "now".to_owned() } else { format!("in {}", format_duration(duration)) }
}

/// Appends the time at which a step is due: `rescheduling in 5s`, or `rescheduling (due 3m ago)` if it is
/// overdue.
#[must_use]
pub fn with_due_time(step: &str, at: Option<Timestamp>, now: Timestamp) -> String {
    match at {
        None => step.to_owned(),
        Some(at) if now.since(at) > OVERDUE_AFTER => format!("{step} (due {})", ago(now, at)),
        Some(at) => format!("{step} {}", until(now, at)),
    }
}

/// A step that was due more recently than this is probably being carried out.
const OVERDUE_AFTER: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn due_time_is_relative_to_now() {
        let at = Some(Timestamp(5_000));
        assert_eq!(with_due_time("attempt 2", at, Timestamp(0)), "attempt 2 in 5s");
        assert_eq!(with_due_time("attempt 2", at, Timestamp(6_000)), "attempt 2 now");
        assert_eq!(with_due_time("attempt 2", at, Timestamp(245_000)), "attempt 2 (due 4m ago)");
        assert_eq!(with_due_time("attempt 2", None, Timestamp(0)), "attempt 2");
    }

    #[test]
    fn clock_skew_never_gives_negative_durations() {
        assert_eq!(ago(Timestamp(1_000), Timestamp(9_000)), "just now");
        assert_eq!(ago(Timestamp(9_999), Timestamp(9_000)), "just now", "less than a second ago");
        assert_eq!(ago(Timestamp(190_000), Timestamp(0)), "3m ago");
        assert_eq!(until(Timestamp(9_000), Timestamp(1_000)), "now");
        assert_eq!(until(Timestamp(1_000), Timestamp(6_000)), "in 5s");
    }
}
