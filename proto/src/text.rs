//! Text for people, shared by the CLI and the web UI. JSON output has the exact values.

use std::time::Duration;

/// Formats a count with its pluralized noun: `1 job`, `2 jobs`.
#[must_use]
pub fn count(number: usize, noun: &str) -> String {
    if number == 1 { format!("1 {noun}") } else { format!("{number} {noun}s") }
}

const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];

/// Formats a size in binary units, with one to four digits before the decimal point: `512B`, `9.8MiB`,
/// `123MiB`.
#[must_use]
pub fn size(bytes: u64) -> String {
    let mut unit = 0;
    let mut rest = bytes as f64;
    // A value that would round to 1024 uses the next unit.
    while rest.round() >= 1024.0 && unit + 1 < UNITS.len() {
        rest /= 1024.0;
        unit += 1;
    }
    let is_short = unit > 0 && rest < 9.95;
    if is_short { format!("{rest:.1}{}", UNITS[unit]) } else { format!("{rest:.0}{}", UNITS[unit]) }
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

/// Returns whether a character can control a terminal or reorder the text around it.
#[must_use]
pub fn is_unsafe(char: char) -> bool {
    let is_bidi = matches!(char, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    is_bidi || (char.is_control() && !matches!(char, '\t' | '\n'))
}

/// Removes escape sequences and unsafe characters. The payload of a sequence such as OSC stays as plain text.
#[must_use]
pub fn sanitize(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    let mut rest = text.chars().peekable();
    while let Some(char) = rest.next() {
        if char == '\u{1b}' {
            // A CSI sequence has parameters before its final character.
            if rest.next_if_eq(&'[').is_some() {
                while rest.next_if(|char| (' '..='?').contains(char)).is_some() {}
            }
            rest.next_if(char::is_ascii_graphic);
        } else if !is_unsafe(char) {
            shown.push(char);
        }
    }
    shown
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
    fn sizes_are_rounded_to_binary_units() {
        let shown = [0, 1023, 1024, 10_240, (1 << 20) - 1, 10_276_045, 129 << 20, 3 << 40].map(size);
        assert_eq!(shown, ["0B", "1023B", "1.0KiB", "10KiB", "1.0MiB", "9.8MiB", "129MiB", "3.0TiB"]);
        assert_eq!(size(u64::MAX), "16777216TiB");
    }
}
