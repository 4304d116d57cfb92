//! Human-readable byte sizes. JSON output has the exact values.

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_rounded_to_binary_units() {
        let shown = [0, 1023, 1024, 10_240, (1 << 20) - 1, 10_276_045, 129 << 20, 3 << 40].map(size);
        assert_eq!(shown, ["0B", "1023B", "1.0KiB", "10KiB", "1.0MiB", "9.8MiB", "129MiB", "3.0TiB"]);
        assert_eq!(size(u64::MAX), "16777216TiB");
    }
}
