//! Writes readable YAML: strings are quoted only where necessary, and multi-line strings become block
//! scalars.
//!
//! The same calls can also be recorded as [`Values`], to compare two jobs key by key.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use proto::units::show_duration;

/// Maps the path of each key to its value as YAML, or to `None` if the key holds a mapping. A list is one value.
pub type Values = BTreeMap<Vec<String>, Option<String>>;

#[derive(Default)]
struct Recorder {
    values: Values,
    /// The path of the latest key, with the indentation of each part.
    path: Vec<(usize, String)>,
    /// Whether the latest key holds a list.
    in_list: bool,
}

impl Recorder {
    /// Records a line: a key with its value, or without a key the start of a list item.
    fn record(&mut self, indent: usize, entry: Option<(&str, &str)>, line: &str) {
        self.in_list =
            (self.in_list || entry.is_none()) && self.path.last().is_some_and(|(above, _)| *above < indent);
        if let Some((key, _)) = entry.filter(|_| !self.in_list) {
            self.path.retain(|(above, _)| *above < indent);
            self.path.push((indent, key.to_owned()));
        }
        let value = self.values.entry(self.path.iter().map(|(_, key)| key.clone()).collect()).or_default();
        match (entry.filter(|_| !self.in_list), value) {
            (Some((_, "" | "{}")), _) => {}
            (Some((_, text)), value) => *value = Some(text.to_owned()),
            (None, Some(list)) => list.extend(["\n", line]),
            (None, value) => *value = Some(line.to_owned()),
        }
    }
}

/// A line-based YAML writer.
#[derive(Default)]
pub(super) struct YamlWriter {
    text: String,
    /// Whether default values are omitted.
    brief: bool,
    /// Number of columns subtracted from every indentation.
    outdent: usize,
    recorder: Option<Recorder>,
}

impl YamlWriter {
    /// Creates a writer that omits default values.
    pub fn brief() -> Self {
        Self { brief: true, ..Self::default() }
    }

    /// Returns the values that `render` writes.
    pub fn record(render: impl FnOnce(&mut Self)) -> Values {
        let mut out = Self { recorder: Some(Recorder::default()), ..Self::default() };
        render(&mut out);
        out.recorder.unwrap_or_default().values
    }

    /// Returns whether to write a value. The brief form only contains non-default values.
    pub const fn should_write(&self, is_non_default: bool) -> bool {
        !self.brief || is_non_default
    }

    /// Shifts the following lines left by `columns`, for forms that omit the enclosing levels.
    pub const fn outdent(&mut self, columns: usize) {
        self.outdent = columns;
    }

    /// Writes `key: text`, quoted or as a block scalar if necessary.
    pub fn text(&mut self, indent: usize, key: &str, text: &str) {
        self.yaml(indent, key, &scalar_or_block(text, self.column(indent)));
    }

    /// Writes `key: text # comment`. The text must be a single line.
    pub fn text_with_comment(&mut self, indent: usize, key: &str, text: &str, comment: &str) {
        self.yaml(indent, key, &format!("{} # {comment}", scalar(text)));
    }

    /// Writes `- key: text`, the first line of a mapping in a list. Indent the mapping's other keys by two
    /// more columns.
    pub fn item_entry(&mut self, indent: usize, key: &str, text: &str) {
        let (key, value) = (scalar(key), scalar_or_block(text, self.column(indent) + 2));
        self.yaml_item(indent, &format!("{key}: {value}"));
    }

    /// Writes `key: true` or `key: false`.
    pub fn bool(&mut self, indent: usize, key: &str, value: bool) {
        self.yaml(indent, key, if value { "true" } else { "false" });
    }

    /// Writes a string as a list item.
    pub fn item(&mut self, indent: usize, text: &str) {
        self.yaml_item(indent, &scalar_or_block(text, self.column(indent)));
    }

    /// Writes a list item that is already formatted as YAML.
    pub fn yaml_item(&mut self, indent: usize, yaml: &str) {
        self.line(indent, None, &format!("- {yaml}"));
    }

    /// Writes `key:` to start a nested block.
    pub fn open(&mut self, indent: usize, key: &str) {
        self.line(indent, Some((key, "")), &format!("{}:", scalar(key)));
    }

    /// Writes `key: value`, where the value is already formatted as YAML.
    pub fn yaml(&mut self, indent: usize, key: &str, value: &str) {
        self.line(indent, Some((key, value)), &format!("{}: {value}", scalar(key)));
    }

    /// Writes a boolean that defaults to false.
    pub fn flag(&mut self, indent: usize, key: &str, value: bool) {
        self.number(indent, key, value, false);
    }

    pub fn number<T: Display + PartialEq>(&mut self, indent: usize, key: &str, value: T, default: T) {
        if self.should_write(value != default) {
            self.yaml(indent, key, &value.to_string());
        }
    }

    pub fn duration(&mut self, indent: usize, key: &str, value: Duration, default: Duration) {
        self.number(indent, key, show_duration(value), show_duration(default));
    }

    /// Writes a list of strings, even an empty one.
    pub fn list(&mut self, indent: usize, key: &str, items: &[String]) {
        if items.is_empty() {
            return self.yaml(indent, key, "[]");
        }
        self.open(indent, key);
        items.iter().for_each(|item| self.item(indent + 2, item));
    }

    /// Writes a mapping of strings.
    pub fn map(&mut self, indent: usize, key: &str, texts: &BTreeMap<String, String>) {
        self.open_map(indent, key, texts.is_empty());
        texts.iter().for_each(|(name, text)| self.text(indent + 2, name, text));
    }

    /// Starts a list that defaults to empty.
    pub fn open_list(&mut self, indent: usize, key: &str, is_empty: bool) {
        self.open_or(indent, key, is_empty.then_some("[]"));
    }

    /// Starts a mapping that defaults to empty.
    pub fn open_map(&mut self, indent: usize, key: &str, is_empty: bool) {
        self.open_or(indent, key, is_empty.then_some("{}"));
    }

    fn open_or(&mut self, indent: usize, key: &str, empty: Option<&str>) {
        match empty {
            None => self.open(indent, key),
            Some(empty) if !self.brief => self.yaml(indent, key, empty),
            Some(_) => {}
        }
    }

    /// Writes a comment, in the full form only.
    pub fn comment(&mut self, indent: usize, text: &str) {
        if !self.brief {
            self.write(indent, &format!("# {text}"));
        }
    }

    /// Writes and records a line whose key and value are `entry`.
    pub fn line(&mut self, indent: usize, entry: Option<(&str, &str)>, line: &str) {
        if let Some(recorder) = &mut self.recorder {
            recorder.record(indent, entry, line);
        }
        self.write(indent, line);
    }

    fn write(&mut self, indent: usize, line: &str) {
        self.text.extend(std::iter::repeat_n(' ', self.column(indent)));
        self.text.push_str(line);
        self.text.push('\n');
    }

    const fn column(&self, indent: usize) -> usize {
        indent.saturating_sub(self.outdent)
    }

    pub fn finish(self) -> String {
        self.text
    }
}

/// Returns the keyword for `value` in a decoder's keyword table.
pub(super) fn keyword_for<T: PartialEq>(words: &[(&'static str, T)], value: &T) -> &'static str {
    words.iter().find(|(_, meaning)| meaning == value).map_or("", |(word, _)| word)
}

/// Formats a multi-line string as a block scalar if that preserves it exactly, and any other string on one
/// line.
fn scalar_or_block(text: &str, indent: usize) -> String {
    if !fits_block(text) {
        return scalar(text);
    }
    let mut block = String::from(if text.ends_with('\n') { "|" } else { "|-" });
    for line in text.lines() {
        block.push('\n');
        if !line.is_empty() {
            block.extend(std::iter::repeat_n(' ', indent + 2));
            block.push_str(line);
        }
    }
    block
}

fn fits_block(text: &str) -> bool {
    // The first line sets the block's indentation, so it cannot be empty or indented. A block keeps at most
    // one trailing newline.
    text.trim_end_matches('\n').contains('\n')
        && !text.ends_with("\n\n")
        && !text.starts_with([' ', '\n'])
        && text.chars().all(|c| c == '\n' || is_printable(c))
        && text.lines().all(|line| !line.ends_with(' '))
}

/// Formats a string on one line, quoted if necessary.
fn scalar(text: &str) -> String {
    if is_plain(text) { text.to_owned() } else { quoted(text) }
}

/// Returns whether every YAML parser reads the unquoted text as exactly this string.
fn is_plain(text: &str) -> bool {
    const WORDS: [&str; 9] = ["null", "true", "false", "yes", "no", "on", "off", "y", "n"];
    let inner = |c: char| c.is_ascii_alphanumeric() || "/_.-+@%=;~^ :()".contains(c);
    let first = |c: char| c.is_ascii_alphabetic() || matches!(c, '/' | '_');
    (text.starts_with(first) || text.starts_with("./"))
        && text.chars().all(inner)
        && !text.ends_with([' ', ':'])
        && !text.contains(": ")
        && !text.contains("  ")
        && !WORDS.contains(&text.to_ascii_lowercase().as_str())
}

fn is_printable(c: char) -> bool {
    // YAML parsers treat the byte order mark and Unicode line separators specially, although they are not
    // control characters.
    let is_bidi =
        matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    !c.is_control()
        && !is_bidi
        && !matches!(c, '\u{feff}' | '\u{2028}' | '\u{2029}' | '\u{fffe}' | '\u{ffff}')
}

fn quoted(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for c in text.chars() {
        match c {
            '"' => quoted.push_str("\\\""),
            '\\' => quoted.push_str("\\\\"),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            c if is_printable(c) => quoted.push(c),
            c => quoted.push_str(&escaped(u32::from(c))),
        }
    }
    quoted.push('"');
    quoted
}

fn escaped(code: u32) -> String {
    match code {
        0..=0xff => format!("\\x{code:02x}"),
        0x100..=0xffff => format!("\\u{code:04x}"),
        _ => format!("\\U{code:08x}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_quoted_only_when_necessary() {
        for plain in ["web", "/usr/bin/env", "./run.sh", "a b", "-c".trim_start_matches('-'), "a=b:c"] {
            assert_eq!(scalar(plain), plain);
        }
        let hostile = [
            "", " a", "a ", "1", "1e3", "0x1", "~", "null", "Yes", "a: b", "a #b", "-c", "*a", "é", "a\tb",
            "- a",
        ];
        for text in hostile {
            assert!(scalar(text).starts_with('"'), "{text:?} is written {}", scalar(text));
        }
        assert_eq!(quoted("a\u{1b}\"\\\u{85}\u{feff}"), r#""a\x1b\"\\\x85\ufeff""#);
    }

    #[test]
    fn multi_line_string_becomes_block_scalar() {
        let mut out = YamlWriter::default();
        out.item(2, "while true\ndo\n  date\n\ndone");
        assert_eq!(out.finish(), "  - |-\n    while true\n    do\n      date\n\n    done\n");
        assert!(
            !fits_block(" a\nb") && !fits_block("a\nb\n\n") && !fits_block("a\n") && !fits_block("a\tb\nc")
        );
    }
}
