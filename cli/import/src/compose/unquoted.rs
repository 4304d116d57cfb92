//! Reproduces how Compose turns unquoted YAML scalars into strings.

/// Returns the text that Compose passes on for an unquoted YAML boolean, number or date: `1.10` becomes `1.1`,
/// `010` becomes `8`, and `True` becomes `true`. Returns `None` for other values, which stay as written.
pub(super) fn reformat(text: &str) -> Option<String> {
    if matches!(text, "True" | "TRUE" | "False" | "FALSE") {
        return Some(text.to_lowercase());
    }
    let shape: String = text.chars().map(|c| if c.is_ascii_digit() { '0' } else { c }).collect();
    if matches!(shape.as_str(), "0000-00-00" | "0000-00-00T00:00:00Z" | "0000-00-00 00:00:00") {
        let is_date = ("01"..="12").contains(&&text[5..7]) && ("01"..="31").contains(&&text[8..10]);
        return is_date
            .then(|| format!("{} {} +0000 UTC", &text[..10], text.get(11..19).unwrap_or("00:00:00")));
    }
    let plain = text.replace('_', "").to_lowercase();
    let digits = plain.strip_prefix(['+', '-']).unwrap_or(&plain);
    // A number that starts with a dot may have underscores only between digits.
    let is_between_digits = |at: usize| shape[..at].ends_with('0') && shape[at + 1..].starts_with('0');
    let has_stray_underscore =
        text.starts_with(['_', '.']) && !shape.match_indices('_').all(|(at, _)| is_between_digits(at));
    if has_stray_underscore || !digits.starts_with(|c: char| c.is_ascii_digit() || c == '.') {
        return None;
    }
    if digits == "0" {
        // Compose reads exactly `-0` as a float, which keeps its sign. `-0_` is an integer.
        return Some(if text == "-0" { "-0" } else { "0" }.to_owned());
    }
    let bases = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8), ("", 10)];
    let (rest, base) = bases.iter().find_map(|(prefix, base)| Some((digits.strip_prefix(prefix)?, *base)))?;
    if let Some(number) = u64::from_str_radix(rest, base).ok().filter(|_| !rest.starts_with('+')) {
        return Some(format!("{}{number}", if plain.starts_with('-') && number > 0 { "-" } else { "" }));
    }
    let number = plain.parse::<f64>().ok().filter(|number| number.is_finite())?;
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e')?;
    Some(match exponent.parse::<i32>().ok()? {
        -4..6 => number.to_string(),
        exponent => format!("{mantissa}e{exponent:+03}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unquoted_numbers_are_printed_like_compose_does() {
        for (text, expected) in [
            ("-0", "-0"),
            ("-0.0", "-0"),
            ("-0_", "0"),
            ("-_0", "0"),
            ("-00", "0"),
            ("+0", "0"),
            ("010", "8"),
            ("08", "8"),
            ("1.10", "1.1"),
            ("_1", "_1"),
            (".1_8", "0.18"),
            ("._1", "._1"),
            (".1_", ".1_"),
            (".1__8", ".1__8"),
        ] {
            assert_eq!(reformat(text).as_deref().unwrap_or(text), expected, "{text:?}");
        }
    }
}
