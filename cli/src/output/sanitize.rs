//! Strips terminal escape sequences from task output so that it cannot corrupt the CLI's own output.

/// Removes escape sequences and control characters, except tabs, from a line.
///
/// Used for the log excerpts in errors and status output. `minijob logs` prints output unmodified.
#[must_use]
pub fn sanitize(line: &str) -> String {
    let mut shown = String::with_capacity(line.len());
    let mut rest = line.chars().peekable();
    while let Some(char) = rest.next() {
        if char == '\u{1b}' {
            // A CSI sequence ends with a byte from `@` to `~`. Other escapes are one character long.
            if rest.next() == Some('[') {
                rest.by_ref().find(|char| ('@'..='~').contains(char));
            }
        } else if char == '\t' || !char.is_control() {
            shown.push(char);
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strips_escape_sequences_and_control_characters() {
        assert_eq!(sanitize("\u{1b}[1;31mno\u{1b}[0m database\u{7}\r"), "no database");
        assert_eq!(sanitize("a\tb\u{1b}[2J\u{1b}]c ü"), "a\tbc ü");
        assert_eq!(sanitize("\u{1b}[12"), "", "truncated escape sequence");
    }
}
