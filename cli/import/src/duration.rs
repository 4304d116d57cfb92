//! Parses durations in Go's syntax: `5s`, `1m0s`, `1.5h`.

use std::time::Duration;

const UNITS: [(&str, f64); 10] = [
    ("ns", 1e-9),
    ("us", 1e-6),
    ("µs", 1e-6),
    ("μs", 1e-6),
    ("ms", 1e-3),
    ("s", 1.0),
    ("m", 60.0),
    ("h", 3600.0),
    // Only Compose accepts days and weeks.
    ("d", 86_400.0),
    ("w", 604_800.0),
];

/// Parses a duration as monexec does, where a bare number means nanoseconds. Returns `None` if the value is
/// invalid, negative or too large.
pub(super) fn parse_monexec(text: &str) -> Option<Duration> {
    if let Ok(nanos) = text.parse::<u64>() {
        return Some(Duration::from_nanos(nanos));
    }
    if text.contains(['d', 'w']) { None } else { parse(text) }
}

/// Parses a duration as Compose does, which also accepts days and weeks.
pub(super) fn parse_compose(text: &str) -> Option<Duration> {
    if text == "0" { Some(Duration::ZERO) } else { parse(text.trim()) }
}

fn parse(text: &str) -> Option<Duration> {
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    let mut seconds = 0.0;
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.').filter(|digits| *digits > 0)?;
        let number: f64 = rest[..digits].parse().ok()?;
        rest = &rest[digits..];
        let end = rest.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(rest.len());
        let (_, unit) = UNITS.iter().find(|(unit, _)| *unit == &rest[..end])?;
        seconds += number * unit;
        rest = &rest[end..];
    }
    if text.is_empty() {
        return None;
    }
    Duration::try_from_secs_f64(seconds).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn go_durations_are_parsed() {
        let millis = |text: &str| parse_monexec(text).map(|duration| duration.as_millis());
        assert_eq!(millis("5s"), Some(5000));
        assert_eq!(millis("1m0s"), Some(60_000));
        assert_eq!(millis("1.5h"), Some(5_400_000));
        assert_eq!(millis("300ms"), Some(300));
        assert_eq!(millis("2000000"), Some(2));
        for invalid in ["", "-1s", "s", "5 s", "1x", "1s2", "5.s.", "1e9h", "1d"] {
            assert_eq!(parse_monexec(invalid), None, "{invalid}");
        }
        assert_eq!(parse_compose("1d12h"), Some(Duration::from_hours(36)));
        assert_eq!(
            (parse_compose("0"), parse_compose("5"), parse_compose("")),
            (Some(Duration::ZERO), None, None)
        );
    }
}
