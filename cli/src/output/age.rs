//! Human-readable times and durations. JSON output has the exact values.

use std::time::Duration;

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

/// Formats a duration, rounded to its one or two largest units: `25ms`, `0.3s`, `1.8s`, `42s`, `3m`, `1h20m`,
/// `2d3h`.
///
/// Uses tenths of a second below ten seconds, whole seconds below two minutes, and whole minutes below an
/// hour.
#[must_use]
pub fn format_duration(duration: Duration) -> String {
    let millis = duration.as_millis();
    let in_units = |of: u128| (millis + of / 2) / of;
    let (tenths, seconds, minutes, hours) =
        (in_units(100), in_units(1000), in_units(60_000), in_units(3_600_000));
    let pair = |whole: u128, unit: char, rest: u128, small: char| match rest {
        0 => format!("{whole}{unit}"),
        _ => format!("{whole}{unit}{rest}{small}"),
    };
    match seconds {
        _ if millis < 100 => format!("{millis}ms"),
        _ if tenths < 100 && tenths % 10 > 0 => format!("{}.{}s", tenths / 10, tenths % 10),
        0..120 => format!("{seconds}s"),
        _ if minutes < 60 => format!("{minutes}m"),
        _ if minutes < 24 * 60 => pair(minutes / 60, 'h', minutes % 60, 'm'),
        _ => pair(hours / 24, 'd', hours % 24, 'h'),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_rounded_to_readable_units() {
        let shown = |ms: u64| format_duration(Duration::from_millis(ms));
        assert_eq!(shown(25), "25ms");
        assert_eq!(shown(250), "0.3s");
        assert_eq!(shown(945), "0.9s");
        assert_eq!(shown(1_840), "1.8s");
        assert_eq!(shown(1_999), "2s");
        assert_eq!(shown(9_960), "10s");
        assert_eq!(shown(41_600), "42s");
        assert_eq!(shown(119_000), "119s");
        assert_eq!(shown(149_000), "2m");
        assert_eq!(shown(170_000), "3m");
        assert_eq!(shown(3_590_000), "1h");
        assert_eq!(shown(3_600_000), "1h");
        assert_eq!(shown(4_800_000), "1h20m");
        assert_eq!(shown(2 * 86_400_000 + 3 * 3_600_000 + 59_000), "2d3h");
    }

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
