//! Writes readable YAML: strings are quoted only where necessary, and multi-line strings become block
//! scalars.
//!
//! The same calls can also be recorded as [`Values`], to compare two jobs key by key.

use std::collections::BTreeMap;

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

#[derive(Default)]
pub(super) struct YamlWriter {
    text: String,
    /// Whether default values are omitted.
    brief: bool,
    /// The column of the next key or list item.
    indent: usize,
    /// Whether the next key is the first one of a mapping in a list, and therefore follows a dash.
    starts_item: bool,
    recorder: Option<Recorder>,
}

impl YamlWriter {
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

    /// Writes `key: text`, quoted or as a block scalar if necessary.
    pub fn text(&mut self, key: &str, text: &str) {
        self.yaml(key, &scalar_or_block(text, self.indent));
    }

    /// Writes `key: text # comment`. The text must be a single line.
    pub fn text_with_comment(&mut self, key: &str, text: &str, comment: &str) {
        self.yaml(key, &format!("{} # {comment}", scalar(text)));
    }

    /// Writes `key: text`, or a comment that explains why there is no text.
    pub fn text_or_comment(&mut self, key: &str, text: Option<&str>, comment: &str) {
        match text {
            Some(text) => self.text(key, text),
            None => self.comment(&format!("{key}: {comment}")),
        }
    }

    /// Writes `key: value`, where the value is already formatted as YAML.
    pub fn yaml(&mut self, key: &str, value: &str) {
        self.line(Some((key, value)), &format!("{}: {value}", scalar(key)));
    }

    pub fn item(&mut self, text: &str) {
        self.yaml_item(&scalar_or_block(text, self.indent));
    }

    /// Writes a list item that is already formatted as YAML.
    pub fn yaml_item(&mut self, yaml: &str) {
        self.line(None, &format!("- {yaml}"));
    }

    /// Writes `key:`, and indents the lines that `content` writes.
    pub fn nested(&mut self, key: &str, content: impl FnOnce(&mut Self)) {
        self.line(Some((key, "")), &format!("{}:", scalar(key)));
        self.indented(content);
    }

    /// Writes the keys that `content` writes as one list item.
    pub fn nested_item(&mut self, content: impl FnOnce(&mut Self)) {
        self.starts_item = true;
        self.indented(content);
    }

    fn indented(&mut self, content: impl FnOnce(&mut Self)) {
        self.indent += 2;
        content(self);
        self.indent -= 2;
    }

    pub fn list(&mut self, key: &str, items: &[String]) {
        self.list_of(key, items, |out, item| out.item(item));
    }

    pub fn list_of<T>(&mut self, key: &str, items: &[T], write: impl Fn(&mut Self, &T)) {
        if items.is_empty() {
            return self.yaml(key, "[]");
        }
        self.nested(key, |out| items.iter().for_each(|item| write(out, item)));
    }

    pub fn map(&mut self, key: &str, texts: &BTreeMap<String, String>) {
        self.map_of(key, texts, |out, name, text| out.text(name, text));
    }

    /// Writes a mapping. `write` writes one entry, including its name.
    pub fn map_of<T>(
        &mut self,
        key: &str,
        entries: &BTreeMap<String, T>,
        write: impl Fn(&mut Self, &str, &T),
    ) {
        if entries.is_empty() {
            return self.yaml(key, "{}");
        }
        self.nested(key, |out| entries.iter().for_each(|(name, value)| write(out, name, value)));
    }

    /// Writes a comment, in the full form only.
    pub fn comment(&mut self, text: &str) {
        if !self.brief {
            self.write(&format!("# {text}"));
        }
    }

    /// Writes and records a line whose key and value are `entry`.
    pub fn line(&mut self, entry: Option<(&str, &str)>, line: &str) {
        if std::mem::take(&mut self.starts_item) {
            self.indent -= 2;
            self.yaml_item(line);
            self.indent += 2;
            return;
        }
        if let Some(recorder) = &mut self.recorder {
            recorder.record(self.indent, entry, line);
        }
        self.write(line);
    }

    fn write(&mut self, line: &str) {
        self.text.extend(std::iter::repeat_n(' ', self.indent));
        self.text.push_str(line);
        self.text.push('\n');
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
    let is_special = matches!(c, '\u{feff}' | '\u{2028}' | '\u{2029}' | '\u{fffe}' | '\u{ffff}');
    !c.is_control() && !proto::text::is_unsafe(c) && !is_special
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
            '\0'..='\u{ff}' => quoted.push_str(&format!("\\x{:02x}", u32::from(c))),
            // All other unprintable characters are below U+10000.
            c => quoted.push_str(&format!("\\u{:04x}", u32::from(c))),
        }
    }
    quoted.push('"');
    quoted
}

/// Returns a user's text as a hint must write it between brackets or braces, where a comma would split it.
pub(super) fn in_flow(text: &str) -> String {
    const MAX_BYTES: usize = 200;
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./=".contains(&byte);
    match text {
        _ if text.len() > MAX_BYTES || text.contains(|letter: char| letter.is_control()) => "...".to_owned(),
        "" | "-" | "null" => format!("'{text}'"),
        _ if text.bytes().all(is_plain) => text.to_owned(),
        _ => format!("'{}'", text.replace('\'', "''")),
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
        out.indented(|out| out.item("while true\ndo\n  date\n\ndone"));
        assert_eq!(out.finish(), "  - |-\n    while true\n    do\n      date\n\n    done\n");
        assert!(
            !fits_block(" a\nb") && !fits_block("a\nb\n\n") && !fits_block("a\n") && !fits_block("a\tb\nc")
        );
    }
}
