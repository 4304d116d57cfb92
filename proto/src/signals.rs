//! Linux signal names and numbers.

/// Signal names without the `SIG` prefix, in order, starting with signal 1.
pub const NAMES: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2", "PIPE",
    "ALRM", "TERM", "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG", "XCPU", "XFSZ",
    "VTALRM", "PROF", "WINCH", "IO", "PWR", "SYS",
];

/// Parses a signal name or a number from 1 to 64. Names are case-insensitive, and the `SIG` prefix is
/// optional.
#[must_use]
pub fn number(text: &str) -> Option<i32> {
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        return text.parse().ok().filter(|number| (1..=64).contains(number));
    }
    let upper = text.to_ascii_uppercase();
    let bare = upper.strip_prefix("SIG").unwrap_or(&upper);
    NAMES.iter().position(|name| *name == bare).map(|index| index as i32 + 1)
}

/// Formats a signal as its name, or as its number if it has no name.
#[must_use]
pub fn show(number: i32) -> String {
    let name = usize::try_from(number - 1).ok().and_then(|index| NAMES.get(index));
    name.map_or_else(|| number.to_string(), |name| format!("SIG{name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_signal_names_and_numbers() {
        for text in ["SIGHUP", "HUP", "hup", "sighup", "1"] {
            assert_eq!(number(text), Some(1), "{text}");
        }
        assert_eq!(
            (number("64"), number("0"), number("65"), number("SIGNOPE"), number("")),
            (Some(64), None, None, None, None)
        );
        assert_eq!((show(15), show(34), show(0)), ("SIGTERM".into(), "34".into(), "0".into()));
    }
}
