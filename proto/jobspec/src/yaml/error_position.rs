//! Finds the cause of a syntax error. The parser reports where it stopped, which can be many lines later.

use serde_saphyr::granit_parser::ErrorKind;

/// Returns the byte offset of an error's cause. `stopped` is where the parser gave up, and `parsed_until` is
/// the end of the last scalar that it read.
pub(crate) fn locate(kind: &ErrorKind, text: &str, parsed_until: usize, stopped: usize) -> usize {
    match kind {
        ErrorKind::TabNotAllowed
        | ErrorKind::TabInBlockIndentation
        | ErrorKind::TabInIndentation
        | ErrorKind::TabAtBlockScalarStart
        | ErrorKind::TabInPlainScalar => indenting_tab(text, stopped).unwrap_or(stopped),
        ErrorKind::InvalidQuotedScalarIndent | ErrorKind::UnclosedQuotedScalar => {
            open_quote(text, parsed_until, stopped).unwrap_or(stopped)
        }
        _ => stopped,
    }
}

/// Finds the first tab used as indentation, starting at the line that contains `from`.
fn indenting_tab(text: &str, from: usize) -> Option<usize> {
    let mut line = text.get(..from)?.rfind(['\n', '\r']).map_or(0, |end| end + 1);
    loop {
        let blank = text[line..].find(|c: char| c != ' ')?;
        match text.as_bytes()[line + blank] {
            b'\t' => return Some(line + blank),
            _ => line += text[line..].find(['\n', '\r'])? + 1,
        }
    }
}

/// Finds the opening quote of a string that is still unclosed at `until`. Skips closed strings, comments and
/// quotes inside words.
fn open_quote(text: &str, from: usize, until: usize) -> Option<usize> {
    let bytes = text.as_bytes().get(..until)?;
    let mut at = from;
    while at < bytes.len() {
        let before = at.checked_sub(1).map_or(b'\n', |index| bytes[index]);
        let begins = before.is_ascii_whitespace() || b"[{,:".contains(&before);
        match bytes[at] {
            b'#' if begins => at += bytes[at..].iter().position(|byte| *byte == b'\n')?,
            quote @ (b'"' | b'\'') if begins => match closing_quote(bytes, at, quote) {
                Some(end) => at = end + 1,
                None => return Some(at),
            },
            _ => at += 1,
        }
    }
    None
}

/// Finds the quote that closes the one at `open`. In a single-quoted string, `''` is an escaped quote.
fn closing_quote(bytes: &[u8], open: usize, quote: u8) -> Option<usize> {
    let mut at = open + 1;
    while at < bytes.len() {
        match bytes[at] {
            b'\\' if quote == b'"' => at += 1,
            byte if byte == quote && quote == b'\'' && bytes.get(at + 1) == Some(&quote) => at += 1,
            byte if byte == quote => return Some(at),
            _ => {}
        }
        at += 1;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_quote_finds_the_unclosed_quote() {
        let place = |text: &str| open_quote(text, 0, text.len());
        assert_eq!(place("a: \"b\n"), Some(3));
        assert_eq!(place("a: \"b\"\nc: 'it''s\n"), Some(10));
        assert_eq!(place("a: it's # 'tis \"\nb: [x,\"y]\n"), Some(23));
        assert_eq!(place("a: \"b\\\"\n"), Some(3));
        assert_eq!(place("a: b\n"), None);
        assert_eq!(place("# \"never closed"), None);
    }

    #[test]
    fn indenting_tab_ignores_tabs_inside_lines() {
        assert_eq!(indenting_tab("a: 1\n\tb: 2\n", 3), Some(5));
        assert_eq!(indenting_tab("a:\r\n  \tb: 2\n", 7), Some(6));
        assert_eq!(indenting_tab("a:\tb\n", 4), None);
    }
}
