//! Maps byte offsets to lines and columns.

use super::diagnostic::{Diagnostic, excerpt};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark {
    /// Line number, starting at 1.
    pub line: u32,
    /// Column in characters, starting at 1.
    pub column: u32,
    /// Offset in bytes.
    pub byte: usize,
}

impl Mark {
    pub const START: Self = Self { line: 1, column: 1, byte: 0 };
}

/// A file's text with an index of its line starts.
pub struct Source<'t> {
    file: &'t str,
    pub text: &'t str,
    line_starts: Vec<usize>,
}

impl<'t> Source<'t> {
    /// Indexes the lines of `text`. As in YAML, a line ends with `\n`, `\r\n` or a lone `\r`.
    pub fn new(file: &'t str, text: &'t str) -> Self {
        let bytes = text.as_bytes();
        let ends_line =
            |at: &usize| bytes[*at] == b'\n' || (bytes[*at] == b'\r' && bytes.get(at + 1) != Some(&b'\n'));
        let starts = (0..bytes.len()).filter(ends_line).map(|end| end + 1);
        Self { file, text, line_starts: std::iter::once(0).chain(starts).collect() }
    }

    pub fn mark(&self, byte: usize) -> Mark {
        let byte = byte.min(self.text.len());
        let line = self.line_starts.partition_point(|start| *start <= byte).max(1);
        let start = self.line_starts[line - 1];
        let end = self.text.ceil_char_boundary(byte);
        let before = self.text[start..end].chars().count();
        Mark { line: line as u32, column: before as u32 + 1, byte }
    }

    /// Builds a diagnostic with an excerpt of the source line at `at`.
    pub fn diagnostic(&self, at: Mark, message: String, hint: String) -> Diagnostic {
        let source_line = excerpt(self.line(at.line), at.column as usize);
        let Mark { line, column, .. } = at;
        let (message, hint) = (sanitize(&message), sanitize(&hint));
        Diagnostic { file: self.file.to_owned(), line, column, source_line, message, hint }
    }

    fn line(&self, number: u32) -> &'t str {
        let index = number as usize - 1;
        let Some(start) = self.line_starts.get(index) else { return "" };
        let end = self.line_starts.get(index + 1).copied().unwrap_or(self.text.len());
        self.text.get(*start..end).unwrap_or("").trim_end_matches(['\n', '\r']).trim_start_matches('\u{feff}')
    }
}

/// Truncates a message and replaces its control characters, because it may contain untrusted text from the
/// file.
pub(super) fn sanitize(sentence: &str) -> String {
    const MAX_CHARS: usize = 600;
    printable(sentence, MAX_CHARS)
}

pub(crate) fn printable(text: &str, max_chars: usize) -> String {
    text.chars().take(max_chars).map(|c| if c.is_control() { '\u{fffd}' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_count_characters_and_all_line_endings() {
        let source = Source::new("x", "ab\r\ncdé\rfg\n\nh");
        let place = |needle: &str| {
            let mark = source.mark(source.text.find(needle).expect("is in the text"));
            (mark.line, mark.column)
        };
        assert_eq!(place("b"), (1, 2));
        assert_eq!(place("é"), (2, 3));
        assert_eq!(place("g"), (3, 2));
        assert_eq!(place("h"), (5, 1));
        assert_eq!(source.line(2), "cdé");
        assert_eq!(source.line(4), "");
        assert_eq!(source.line(6), "");
    }
}
