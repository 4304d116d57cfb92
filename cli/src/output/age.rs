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

/// Makes the timestamps in a server message relative: `at 2026-11-21T09:30:00.000Z` becomes `in 5s`. A time
/// more than two seconds in the past becomes `(due 3m ago)`.
///
/// `now` is the reference time. For a past event, pass the event's timestamp.
#[must_use]
pub fn relative_times(text: &str, now: Timestamp) -> String {
    let mut parts = text.split(" at ");
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match split_timestamp(part) {
            Some((at, rest)) if now.since(at) > OVERDUE_GRACE => {
                result += &format!(" (due {}){rest}", ago(now, at))
            }
            Some((at, rest)) => result += &format!(" {}{rest}", until(now, at)),
            None => result += &format!(" at {part}"),
        }
    }
    result
}

/// How long after a deadline it is still shown as `now` instead of overdue.
const OVERDUE_GRACE: Duration = Duration::from_secs(2);

/// Parses a leading timestamp in the exact format that servers write. Returns it with the remaining text.
fn split_timestamp(text: &str) -> Option<(Timestamp, &str)> {
    let (time, rest) = text.split_at_checked("2026-11-21T09:30:00.000Z".len())?;
    let at: Timestamp = time.parse().ok()?;
    (at.to_string() == time).then_some((at, rest))
}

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
    fn timestamps_in_messages_become_relative() {
        let at = Timestamp(1_700_000_005_000);
        let render =
            |ms: u64| relative_times(&format!("exit code 7; attempt 2 of 4 at {at}; more"), Timestamp(ms));
        assert_eq!(render(1_700_000_000_000), "exit code 7; attempt 2 of 4 in 5s; more");
        assert_eq!(render(1_700_000_006_000), "exit code 7; attempt 2 of 4 now; more");
        assert_eq!(render(1_700_000_245_000), "exit code 7; attempt 2 of 4 (due 4m ago); more");
        let foreign = "listens at 10.0.0.1 at 2023-11-14T22:13:20Z at é";
        assert_eq!(relative_times(foreign, at), foreign, "other text is unchanged");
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
