//! Parsing and formatting of durations, sizes and CPU amounts, such as `5s`, `256MiB` and `500m`. A duration
//! or size without a unit is rejected with a suggestion.

use std::time::Duration;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnitError {
    #[error("`{text}` has no unit: write for example `{suggestion}`")]
    MissingUnit {
        text: String,
        /// The same number with the most likely unit.
        suggestion: String,
    },
    /// The unit is recognized, but minijob spells it differently.
    #[error("`{text}` is not {noun}: did you mean `{suggestion}`? expected {expected}")]
    MisspelledUnit {
        text: String,
        /// The kind of quantity, with its article, such as "a size".
        noun: &'static str,
        /// The same amount with the correct spelling.
        suggestion: String,
        /// Examples of valid input.
        expected: &'static str,
    },
    /// The input is not a number with a known unit.
    #[error("`{text}` is not {noun}: expected {expected}")]
    Malformed { text: String, noun: &'static str, expected: &'static str },
    /// The amount is too large, or finer than the smallest unit.
    #[error("`{text}` is out of range for {noun}: expected {expected}")]
    OutOfRange { text: String, noun: &'static str, expected: &'static str },
}

struct Quantity {
    noun: &'static str,
    expected: &'static str,
    range: &'static str,
    /// Unit names and their sizes in base units.
    units: &'static [(&'static str, u64)],
    /// Common alternative spellings, in lower case, and the units they stand for.
    aliases: &'static [(&'static str, &'static str)],
    /// The unit to suggest for a bare number. Empty if a bare number is valid.
    suggested_unit: &'static str,
    /// The largest amount, in base units.
    max: u64,
}

const DURATION: Quantity = Quantity {
    noun: "a duration",
    expected: "a number and ms, s, m, h or d, such as `250ms`, `5s`, `10m`, `1h`, `7d`",
    range: "0ms to 3650d",
    units: &[("ms", 1), ("s", 1000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)],
    aliases: &[
        ("msec", "ms"),
        ("millis", "ms"),
        ("sec", "s"),
        ("secs", "s"),
        ("second", "s"),
        ("seconds", "s"),
        ("min", "m"),
        ("mins", "m"),
        ("minute", "m"),
        ("minutes", "m"),
        ("hr", "h"),
        ("hrs", "h"),
        ("hour", "h"),
        ("hours", "h"),
        ("day", "d"),
        ("days", "d"),
    ],
    suggested_unit: "s",
    max: 3650 * 86_400_000,
};

const SIZE: Quantity = Quantity {
    noun: "a size",
    expected: "a number and B, KiB, MiB, GiB, TiB (or kB, MB, GB, TB = powers of 1000), such as `64KiB`, `256MiB`, `1GiB`",
    range: "0B to 1024TiB",
    units: &[
        ("B", 1),
        ("KiB", 1 << 10),
        ("MiB", 1 << 20),
        ("GiB", 1 << 30),
        ("TiB", 1 << 40),
        ("kB", 1000),
        ("KB", 1000),
        ("MB", 1_000_000),
        ("GB", 1_000_000_000),
        ("TB", 1_000_000_000_000),
    ],
    // Other tools read `64M` as a power of 1024, so suggest the binary unit.
    aliases: &[
        ("byte", "B"),
        ("bytes", "B"),
        ("k", "KiB"),
        ("m", "MiB"),
        ("g", "GiB"),
        ("t", "TiB"),
        ("ki", "KiB"),
        ("mi", "MiB"),
        ("gi", "GiB"),
        ("ti", "TiB"),
    ],
    suggested_unit: "MiB",
    max: 1024 << 40,
};

const CPU: Quantity = Quantity {
    noun: "an amount of CPU",
    expected: "cores or millicores, such as `0.5`, `2` or `500m`",
    range: "1m to 4096 cores",
    units: &[("m", 1), ("", 1000)],
    aliases: &[("core", ""), ("cores", ""), ("cpu", ""), ("cpus", ""), ("millis", "m"), ("millicores", "m")],
    suggested_unit: "",
    max: 4096 * 1000,
};

/// Parses a duration with millisecond precision.
///
/// # Errors
/// [`UnitError`] for a bare number (`5`), an unknown unit, a fraction of a millisecond, or more than ten
/// years.
pub fn parse_duration(text: &str) -> Result<Duration, UnitError> {
    parse(&DURATION, text).map(Duration::from_millis)
}

/// Parses a size in bytes. `KiB MiB GiB TiB` are powers of 1024, and `kB MB GB TB` are powers of 1000.
///
/// # Errors
/// [`UnitError`] for a bare number, an unknown unit, a fraction of a byte, or more than 1024 TiB.
pub fn parse_size(text: &str) -> Result<u64, UnitError> {
    parse(&SIZE, text)
}

/// Parses an amount of CPU into millicores. Accepts millicores (`500m`) and cores (`0.5`, `2`).
///
/// # Errors
/// [`UnitError`] for an unknown unit, less than a millicore, or more than 4096 cores.
pub fn parse_cpu(text: &str) -> Result<u32, UnitError> {
    let millis = parse(&CPU, text)?;
    if millis == 0 {
        return Err(UnitError::OutOfRange { text: text.to_owned(), noun: CPU.noun, expected: CPU.range });
    }
    Ok(millis as u32)
}

/// Formats a duration in the largest unit that divides it evenly: `90s`, `5m`, `250ms`. The inverse of
/// [`parse_duration`].
#[must_use]
pub fn show_duration(duration: Duration) -> String {
    let millis = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    show(millis, &[("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)])
}

/// Formats a size in the largest binary unit that divides it evenly. The inverse of [`parse_size`].
#[must_use]
pub fn show_size(bytes: u64) -> String {
    show(bytes, &[("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)])
}

/// Formats millicores as `500m`, or as `2` for whole cores. The inverse of [`parse_cpu`].
#[must_use]
pub fn show_cpu(millis: u32) -> String {
    show(u64::from(millis), &[("", 1000), ("m", 1)])
}

fn show(amount: u64, units: &[(&str, u64)]) -> String {
    let fits = |(_, factor): &&(&str, u64)| amount != 0 && amount.is_multiple_of(*factor);
    let (unit, factor) = units.iter().find(fits).unwrap_or(&units[units.len() - 1]);
    format!("{}{unit}", amount / factor)
}

fn parse(quantity: &Quantity, text: &str) -> Result<u64, UnitError> {
    let trimmed = text.trim();
    let split = trimmed.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(trimmed.len());
    let (number, unit) = (&trimmed[..split], trimmed[split..].trim_start());
    let malformed =
        || UnitError::Malformed { text: text.to_owned(), noun: quantity.noun, expected: quantity.expected };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty() || fraction.contains('.') || number.ends_with('.') {
        return Err(malformed());
    }
    if unit.is_empty() && !quantity.suggested_unit.is_empty() {
        let suggestion = format!("{number}{}", quantity.suggested_unit);
        return Err(UnitError::MissingUnit { text: text.to_owned(), suggestion });
    }
    let Some((_, factor)) = quantity.units.iter().find(|(name, _)| *name == unit) else {
        return Err(match suggest_unit(quantity, unit) {
            Some(suggested) => UnitError::MisspelledUnit {
                text: text.to_owned(),
                noun: quantity.noun,
                suggestion: format!("{number}{suggested}"),
                expected: quantity.expected,
            },
            None => malformed(),
        });
    };
    let out_of_range =
        || UnitError::OutOfRange { text: text.to_owned(), noun: quantity.noun, expected: quantity.range };
    scale(whole, fraction, *factor).filter(|amount| *amount <= quantity.max).ok_or_else(out_of_range)
}

/// Returns the correct spelling of a misspelled unit such as `M`, `gb` or `min`.
fn suggest_unit(quantity: &Quantity, unit: &str) -> Option<&'static str> {
    let lower = unit.to_ascii_lowercase();
    let case_match =
        quantity.units.iter().map(|(name, _)| *name).find(|name| name.eq_ignore_ascii_case(unit));
    case_match.or_else(|| quantity.aliases.iter().find(|(other, _)| *other == lower).map(|(_, name)| *name))
}

/// Returns `whole.fraction * factor` if that is a whole number that fits.
fn scale(whole: &str, fraction: &str, factor: u64) -> Option<u64> {
    let fraction = fraction.trim_end_matches('0');
    let power = 10u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let scaled = digits.checked_mul(u128::from(factor))?;
    if !scaled.is_multiple_of(power) {
        return None;
    }
    u64::try_from(scaled / power).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn durations_need_a_unit() {
        assert_eq!(parse_duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(parse_duration("1.5s"), Ok(Duration::from_millis(1500)));
        assert_eq!(parse_duration("7d"), Ok(Duration::from_hours(7 * 24)));
        let bare = parse_duration("5").expect_err("no unit");
        assert_eq!(bare.to_string(), "`5` has no unit: write for example `5s`");
    }

    #[test]
    fn cpu_is_cores_or_millicores() {
        assert_eq!(parse_cpu("0.5"), Ok(500));
        assert_eq!(parse_cpu("500m"), Ok(500));
        assert_eq!(parse_cpu("2"), Ok(2000));
        assert!(parse_cpu("0").is_err(), "zero CPU is invalid");
        assert!(parse_cpu("0.0001").is_err(), "less than a millicore");
    }

    #[test]
    fn sizes_distinguish_mebibytes_from_megabytes() {
        assert_eq!(parse_size("256MiB"), Ok(256 << 20));
        assert_eq!(parse_size("256MB"), Ok(256_000_000));
        assert!(parse_size("256Mb").is_err());
        assert!(parse_size("99999999999TiB").is_err());
    }

    #[test]
    fn misspelled_unit_gets_suggestion() {
        let suggested = |error: UnitError| match error {
            UnitError::MisspelledUnit { suggestion, .. } => suggestion,
            other => other.to_string(),
        };
        let size = |text: &str| suggested(parse_size(text).expect_err("unknown unit"));
        assert_eq!(
            ["64M", "1gb", "256Mb", "2Gi", "1.5g", "8k"].map(size),
            ["64MiB", "1GB", "256MB", "2GiB", "1.5GiB", "8KiB"]
        );
        let duration = |text: &str| suggested(parse_duration(text).expect_err("unknown unit"));
        assert_eq!(["5min", "10 sec", "2Hours", "5S"].map(duration), ["5m", "10s", "2h", "5s"]);
        assert_eq!(suggested(parse_cpu("2 cores").expect_err("unknown unit")), "2");
        let message = parse_size("64M").expect_err("unknown unit").to_string();
        assert!(message.starts_with("`64M` is not a size: did you mean `64MiB`? expected"), "{message}");
    }

    #[test]
    fn malformed_input_is_rejected() {
        for text in [
            "",
            ".",
            "5.",
            ".5s",
            "-1s",
            "1e3s",
            "s",
            "5 5s",
            "５s",
            "99999999999999999999d",
            "0.00000000000000000000000000000000000000001s",
        ] {
            assert!(parse_duration(text).is_err(), "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn formatted_quantities_round_trip(amount in 0u64..(1 << 40)) {
            let duration = Duration::from_millis(amount % DURATION.max);
            prop_assert_eq!(parse_duration(&show_duration(duration)), Ok(duration));
            prop_assert_eq!(parse_size(&show_size(amount)), Ok(amount));
            let millis = (amount % CPU.max) as u32 + 1;
            prop_assert_eq!(parse_cpu(&show_cpu(millis)), Ok(millis));
        }

        #[test]
        fn parsing_never_panics(text in ".{0,40}") {
            let _ = (parse_duration(&text), parse_size(&text), parse_cpu(&text));
        }
    }
}
