//! Decodes scalars and collects diagnostics.
//!
//! A failed read records a diagnostic and returns `None`. The caller continues with a default, so one pass finds all errors.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::rc::Rc;
use std::time::Duration;

use proto::names::MAX_NAME_LEN;
pub use proto::names::{did_you_mean, nearest};
use proto::units::UnitError;
use proto::{names, units};

use super::diagnostic::{Diagnostic, Diagnostics};
use super::inputs::Inputs;
use super::source::{Mark, Source, printable, sanitize};
use super::tree::{self, Node, Value};
use crate::yaml::ERRORS_PER_FILE;

/// Maximum number of diagnostics collected. More are collected than shown, because they are sorted by
/// position first.
const MAX_COLLECTED: usize = 10 * ERRORS_PER_FILE;

/// The decoder state and the collected errors of one file.
pub struct Reader<'r> {
    source: &'r Source<'r>,
    pub inputs: &'r Inputs<'r>,
    /// The variables that the file's jobs declare.
    pub declared: BTreeSet<String>,
    /// Valid values that are probably unintended, as line number and message.
    pub warnings: BTreeSet<(u32, String)>,
    /// Total size of the strings produced by variable substitution, in bytes.
    pub substituted_bytes: usize,
    /// Total size of the files read for the current job, in bytes.
    pub file_bytes: usize,
    /// Whether the file was validated before, so that its templates need no check.
    pub(crate) is_stored: bool,
    /// Returns the value for `env "NAME"` in a notification template, where that is allowed.
    pub(crate) env: Option<fn(&str) -> String>,
    /// Byte offsets of the list items that have no counterpart in the decoded list.
    pub(crate) skipped: BTreeSet<usize>,
    /// Byte ranges in which follow-up errors are suppressed.
    muted: Vec<Range<usize>>,
    /// The line from which the tree is unreliable because of a syntax error.
    broken_from: Option<u32>,
    /// Number of errors that were suppressed or were duplicates.
    dropped: usize,
    seen: BTreeSet<(Mark, String)>,
    errors: Vec<(Mark, String, String)>,
}

impl<'r> Reader<'r> {
    pub fn new(source: &'r Source<'r>, inputs: &'r Inputs<'r>) -> Self {
        Self {
            source,
            inputs,
            declared: BTreeSet::new(),
            warnings: BTreeSet::new(),
            substituted_bytes: 0,
            file_bytes: 0,
            is_stored: false,
            env: None,
            skipped: BTreeSet::new(),
            muted: Vec::new(),
            broken_from: None,
            dropped: 0,
            seen: BTreeSet::new(),
            errors: Vec::new(),
        }
    }

    /// Records an error. Duplicates with the same position and message, as caused by aliases, are dropped.
    pub fn error(&mut self, at: Mark, message: impl Into<String>, hint: impl Into<String>) {
        let message = message.into();
        let is_suppressed =
            self.is_full() || self.is_muted(at) || self.broken_from.is_some_and(|line| at.line >= line);
        if !is_suppressed && self.seen.insert((at, message.clone())) {
            self.errors.push((at, message, sanitize(&hint.into())));
        } else {
            self.dropped += 1;
        }
    }

    /// Like [`nearest`], but skips the costly search once no further error is recorded.
    pub fn nearest<'w>(&self, text: &str, words: impl Iterator<Item = &'w str>) -> Option<&'w str> {
        if self.is_full() { None } else { nearest(text, words) }
    }

    /// Builds a diagnostic without recording it.
    pub fn diagnostic(&self, at: Mark, message: String, hint: String) -> Diagnostic {
        self.source.diagnostic(at, message, hint)
    }

    /// Records an error about something missing. Does nothing after a syntax error, because the item may be
    /// in the unparsed part.
    pub fn missing(&mut self, at: Mark, message: impl Into<String>, hint: impl Into<String>) {
        if self.broken_from.is_none() {
            self.error(at, message, hint);
        }
    }

    /// Records an error at the first occurrence of `part` within a node, or at the node if its start has none.
    pub fn error_within(
        &mut self,
        node: &Node,
        part: &str,
        message: impl Into<String>,
        hint: impl Into<String>,
    ) {
        if self.is_full() {
            return;
        }
        // One large value can have hundreds of errors.
        const SEARCHED_BYTES: usize = 16 << 10;
        let end = self.source.text.floor_char_boundary(node.end.min(node.at.byte + SEARCHED_BYTES));
        let text = self.source.text.get(node.at.byte..end).unwrap_or("");
        let at = text.find(part).map_or(node.at, |offset| self.source.mark(node.at.byte + offset));
        self.error(at, message, hint);
    }

    /// Returns whether `count` is at most `max`, and records an error if it is not.
    pub(crate) fn check_count(&mut self, at: Mark, noun: &str, count: usize, max: usize, hint: &str) -> bool {
        if count > max {
            self.error(at, format!("too many {noun}: {count} (limit {max})"), hint);
        }
        count <= max
    }

    /// Suppresses further errors within a node, because an error that was already recorded explains them.
    pub fn mute(&mut self, node: &Node) {
        // Bound the list, so that a hostile file cannot make lookups slow.
        if self.muted.len() < MAX_COLLECTED {
            self.muted.push(node.at.byte..node.end.max(node.at.byte + 1));
        }
    }

    pub(crate) fn is_muted(&self, at: Mark) -> bool {
        self.muted.iter().any(|place| place.contains(&at.byte))
    }

    /// Returns the roots of all documents, and records their syntax errors. `tags` are the accepted custom tags.
    pub(crate) fn parse_documents(&mut self, tags: &'static [&'static str]) -> Vec<Rc<Node>> {
        let documents = tree::read(self.source, tags);
        let broken_from = documents.fatal_error.is_some().then_some(documents.unreliable_from);
        for error in documents.errors.into_iter().chain(documents.fatal_error) {
            self.error(error.at, error.message, error.hint);
        }
        self.broken_from = broken_from;
        documents.roots
    }

    /// Returns whether a diagnostic points into the node.
    pub(crate) fn has_error_in(&self, node: &Node) -> bool {
        let span = node.at.byte..node.end.max(node.at.byte + 1);
        self.errors.iter().any(|(at, ..)| span.contains(&at.byte))
    }

    /// Returns whether the error limit is reached, so that further errors are dropped and need no hint. Dropped
    /// errors count too, because their hints and positions are as costly to find.
    pub fn is_full(&self) -> bool {
        !self.errors.is_empty() && self.errors.len() + self.dropped >= MAX_COLLECTED
    }

    pub fn error_count(&self) -> usize {
        self.errors.len()
    }

    /// Returns the errors sorted by position, or `None` if there are none.
    pub fn finish(mut self) -> Option<Diagnostics> {
        self.errors.sort_by_key(|(at, ..)| *at);
        self.errors.truncate(ERRORS_PER_FILE);
        let errors =
            self.errors.into_iter().map(|(at, message, hint)| self.source.diagnostic(at, message, hint));
        Some(Diagnostics(errors.collect())).filter(|errors| !errors.0.is_empty())
    }

    /// Decodes any scalar as a string, keeping its spelling.
    pub fn text<'n>(&mut self, node: &'n Node, key: &str) -> Option<&'n str> {
        match &node.value {
            Value::Text { text, .. } if text.contains('\0') => {
                self.error(node.at, format!("{} must not contain a NUL character", quote(key)), "");
                None
            }
            Value::Text { text, .. } => Some(text),
            Value::Null => {
                let hint = "write `\"\"` for an empty string";
                self.error(node.at, format!("{} has no value", quote(key)), hint);
                None
            }
            _ => self.expected(node, key, "a string", ""),
        }
    }

    /// Decodes a scalar with a string parser, such as that of the corresponding flag.
    pub fn parse<T>(&mut self, node: &Node, key: &str, parse: fn(&str) -> Result<T, String>) -> Option<T> {
        let text = self.text(node, key)?;
        parse(text).map_err(|reason| self.error(node.at, format!("`{key}`: {reason}"), "")).ok()
    }

    /// Decodes an unquoted integer within `range`.
    pub fn integer(&mut self, node: &Node, key: &str, range: RangeInclusive<i64>) -> Option<i64> {
        let expected = format!("a whole number from {} to {}", range.start(), range.end());
        let Value::Text { text, quoted } = &node.value else {
            return self.expected(node, key, &expected, "");
        };
        match text.parse::<i64>() {
            Ok(number) if *quoted => {
                let message = format!("{} is a quoted string, expected {expected}", quote(key));
                self.error(node.at, message, format!("remove the quotes: `{number}`"));
                None
            }
            Ok(number) if range.contains(&number) && !text.starts_with('+') => Some(number),
            _ => self.expected(node, key, &expected, ""),
        }
    }

    pub fn bool(&mut self, node: &Node, key: &str) -> Option<bool> {
        const WORDS: [(&str, bool); 2] = [("true", true), ("false", false)];
        if let Value::Text { text, .. } = &node.value {
            let hint = match text.to_ascii_lowercase().as_str() {
                "yes" | "on" | "y" | "1" => "write `true`",
                "no" | "off" | "n" | "0" => "write `false`",
                _ => "",
            };
            if !hint.is_empty() {
                return self.expected(node, key, "`true` or `false`", hint);
            }
        }
        self.keyword(node, key, &WORDS)
    }

    /// Decodes a duration of at least `min`.
    pub fn duration(&mut self, node: &Node, key: &str, min: Duration) -> Option<Duration> {
        let duration = self.quantity(node, key, "a duration such as `5s`", units::parse_duration)?;
        if duration < min {
            return self.expected(node, key, &format!("at least `{}`", units::show_duration(min)), "");
        }
        Some(duration)
    }

    /// Decodes a size of at least `min` bytes.
    pub fn size(&mut self, node: &Node, key: &str, min: u64) -> Option<u64> {
        let bytes = self.quantity(node, key, "a size such as `256MiB`", units::parse_size)?;
        if bytes < min {
            return self.expected(node, key, &format!("at least `{}`", units::show_size(min)), "");
        }
        Some(bytes)
    }

    /// Decodes an amount of CPU in millicores. Warns about a large number of cores, because Nomad's `cpu` is
    /// in MHz and `cpu: 100` is common there.
    pub fn cpu(&mut self, node: &Node, key: &str) -> Option<u32> {
        const SUSPICIOUS_CORES: u32 = 32;
        let millis =
            self.quantity(node, key, "an amount of CPU such as `500m` or `0.5`", units::parse_cpu)?;
        let cores = millis / 1000;
        let is_bare = matches!(&node.value, Value::Text { text, .. } if *text == cores.to_string());
        if is_bare && cores > SUSPICIOUS_CORES {
            let warning = format!("`{key}: {cores}` means {cores} cores; for millicores, write `{cores}m`");
            self.warnings.insert((node.at.line, warning));
        }
        Some(millis)
    }

    fn quantity<T>(
        &mut self,
        node: &Node,
        key: &str,
        description: &str,
        parse: fn(&str) -> Result<T, UnitError>,
    ) -> Option<T> {
        let Value::Text { text, .. } = &node.value else { return self.expected(node, key, description, "") };
        if text.len() > MAX_NAME_LEN {
            return self.expected(node, key, description, "");
        }
        let (problem, hint) = match parse(text) {
            Ok(amount) => return Some(amount),
            Err(UnitError::MissingUnit { suggestion, .. }) => {
                (" without a unit".to_owned(), did_you_mean(&suggestion))
            }
            Err(UnitError::MisspelledUnit { noun, suggestion, .. }) => {
                (format!(", which is not {noun}"), did_you_mean(&suggestion))
            }
            Err(UnitError::Malformed { noun, expected, .. }) => {
                (format!(", which is not {noun}"), format!("expected {expected}"))
            }
            Err(UnitError::OutOfRange { noun, expected, .. }) => {
                (format!(", out of range for {noun}"), format!("expected {expected}"))
            }
        };
        self.error(node.at, format!("{} is {}{problem}", quote(key), quote(text)), hint);
        None
    }

    /// Decodes one of the keywords in `words` and returns its value.
    pub fn keyword<T: Copy>(&mut self, node: &Node, key: &str, words: &[(&str, T)]) -> Option<T> {
        let all = || one_of(words.iter().map(|(word, _)| *word));
        let Value::Text { text, .. } = &node.value else { return self.expected(node, key, &all(), "") };
        if let Some((_, value)) = words.iter().find(|(word, _)| word == text) {
            return Some(*value);
        }
        let hint =
            self.nearest(text, words.iter().map(|(word, _)| *word)).map(did_you_mean).unwrap_or_default();
        self.expected(node, key, &all(), &hint)
    }

    /// Decodes a name: `[a-z0-9]([a-z0-9-]*[a-z0-9])?`, at most 63 characters. `noun` is the kind of object,
    /// for the message.
    pub fn name(&mut self, node: &Node, noun: &str) -> Option<String> {
        let text = self.text(node, noun)?;
        if names::is_name(text) {
            return Some(text.to_owned());
        }
        let message = format!("{} is not a valid {noun} name", quote(text));
        self.error(node.at, message, names::rule_hint(names::RULE, text));
        None
    }

    /// Decodes a percentage such as `10%`.
    pub fn percent(&mut self, node: &Node, key: &str) -> Option<u8> {
        const EXPECTED: &str = "a percentage from 0% to 100%";
        let Value::Text { text, .. } = &node.value else { return self.expected(node, key, EXPECTED, "") };
        let digits = |text: &str| text.bytes().all(|b| b.is_ascii_digit());
        let number =
            text.strip_suffix('%').filter(|number| digits(number)).and_then(|number| number.parse().ok());
        match number.filter(|percent| *percent <= 100) {
            Some(percent) => Some(percent),
            None if !text.is_empty() && text.len() <= 3 && digits(text) => {
                self.expected(node, key, EXPECTED, &did_you_mean(&format!("{text}%")))
            }
            None => self.expected(node, key, EXPECTED, ""),
        }
    }

    /// Records an error that the value of `key` does not match `description`. Always returns `None`.
    pub fn expected<T>(&mut self, node: &Node, key: &str, description: &str, hint: &str) -> Option<T> {
        let hint = if hint.is_empty() { template_hint(node) } else { hint };
        let message = format!("{} is {}, expected {description}", quote(key), describe_node(node));
        self.error(node.at, message, hint);
        None
    }
}

/// Returns a hint for an unquoted `{{ name }}`, which YAML parses as a mapping whose key is a mapping.
fn template_hint(node: &Node) -> &'static str {
    match &node.value {
        Value::Map(pairs) if pairs.iter().any(|(key, _)| key.is_map()) => {
            "job files are not templates: render `{{ }}` beforehand, or quote the string that contains it"
        }
        _ => "",
    }
}

/// Describes a node for an error message: the quoted scalar, or the node's type.
pub fn describe_node(node: &Node) -> String {
    match &node.value {
        Value::Null => "empty".into(),
        Value::Text { text, .. } if text.is_empty() => "an empty string".into(),
        Value::Text { text, .. } => quote(text),
        Value::List(_) => "a list".into(),
        Value::Map(_) => "a mapping".into(),
    }
}

/// Wraps untrusted text in backticks, truncating it and replacing control characters.
pub fn quote(text: &str) -> String {
    const MAX_CHARS: usize = 60;
    let ellipsis = if text.chars().nth(MAX_CHARS).is_some() { "…" } else { "" };
    format!("`{}{ellipsis}`", printable(text, MAX_CHARS))
}

/// Formats a list of alternatives: `` `a`, `b` or `c` ``.
pub(crate) fn one_of<'w>(words: impl Iterator<Item = &'w str>) -> String {
    let quoted: Vec<String> = words.map(|word| format!("`{word}`")).collect();
    match quoted.as_slice() {
        [before @ .., last] if !before.is_empty() => format!("{} or {last}", before.join(", ")),
        all => all.concat(),
    }
}

/// Returns the entries of a mapping. Duplicate keys, non-string keys and merge keys are reported and skipped.
/// Null counts as an empty mapping.
pub fn pairs<'n>(
    reader: &mut Reader<'_>,
    node: &'n Node,
    label: &str,
    hint: &str,
) -> Vec<(&'n Node, &'n Node)> {
    let pairs = match &node.value {
        Value::Map(pairs) => pairs,
        Value::Null => return Vec::new(),
        _ => return reader.expected(node, label, "a mapping (`key: value`)", hint).unwrap_or_default(),
    };
    let mut first: BTreeMap<&str, Mark> = BTreeMap::new();
    let mut kept = Vec::with_capacity(pairs.len());
    for (key, value) in pairs {
        let Value::Text { text, .. } = &key.value else {
            let hint = "quote strings that start with `{`, `[` or `?`";
            reader.error(key.at, "a key must be a string", hint);
            continue;
        };
        if text == "<<" {
            let hint = "use an alias for a whole value, such as `env: *name`";
            reader.error(key.at, "merging with `<<` is not supported", hint);
            continue;
        }
        if let Some(before) = first.get(text.as_str()) {
            let message = format!("duplicate key {}, first defined on line {}", quote(text), before.line);
            reader.error(key.at, message, "");
            continue;
        }
        first.insert(text, key.at);
        kept.push((&**key, &**value));
    }
    kept
}

/// Returns the items of a list. A scalar counts as a list of one item.
pub fn list_items<'n>(reader: &mut Reader<'_>, node: &'n Node, key: &str) -> Option<Vec<&'n Node>> {
    match &node.value {
        Value::List(items) => Some(items.iter().map(|item| &**item).collect()),
        Value::Text { .. } => Some(vec![node]),
        _ => reader.expected(node, key, "a list such as `[a, b]`", ""),
    }
}
