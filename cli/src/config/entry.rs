//! A flat list of settings with their origins, used for `--print-config` and to detect changes on reload.

use std::fmt::Write as _;
use std::path::{Component, Path};

use proto::error::Error;
use serde_json::json;

use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Out;

use super::origin::{Origin, Overridden, Setting};

/// The effective value of one configuration key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key. A nested key is written as `mapping.key`.
    pub key: &'static str,
    /// The value as single-line YAML, or `None` if the key is unset and has no default.
    pub value: Option<String>,
    pub origin: Origin,
    /// Whether SIGHUP applies a change of this key without a restart.
    pub reloadable: bool,
    /// Whether the key is set to a secret, which is never printed.
    pub secret: bool,
}

impl Entry {
    /// Creates an entry for a setting that requires a restart to change. `to_yaml` formats its value.
    pub(super) fn new<T>(
        key: &'static str,
        setting: &Setting<T>,
        to_yaml: impl FnOnce(&T) -> Option<String>,
    ) -> Self {
        let value = to_yaml(&setting.value);
        Self { key, value, origin: setting.origin.clone(), reloadable: false, secret: false }
    }

    /// Creates an entry that records the presence of a secret but not its value.
    pub(super) fn secret(key: &'static str, origin: &Origin) -> Self {
        Self { key, value: None, origin: origin.clone(), reloadable: false, secret: true }
    }

    pub(super) fn reloadable(self) -> Self {
        Self { reloadable: true, ..self }
    }
}

/// A key whose value changed on reload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub key: &'static str,
    /// The previous value, or `None` if the key was unset.
    pub before: Option<String>,
    pub after: Option<String>,
    /// Whether the change takes effect without a restart.
    pub reloadable: bool,
}

#[must_use]
pub fn changes(before: &[Entry], after: &[Entry]) -> Vec<Change> {
    let pairs = after.iter().filter_map(|new| Some((before.iter().find(|old| old.key == new.key)?, new)));
    let changed = pairs.filter(|(old, new)| old.value != new.value);
    let change = |(old, new): (&Entry, &Entry)| Change {
        key: new.key,
        before: old.value.clone(),
        after: new.value.clone(),
        reloadable: new.reloadable,
    };
    changed.map(change).collect()
}

/// Logs the changes from a reload, with a warning for each one that requires a restart.
pub fn log_changes(changes: &[Change]) {
    let shown = |value: &Option<String>| value.clone().unwrap_or_else(|| "not set".to_owned());
    if changes.is_empty() {
        tracing::info!("configuration reloaded: nothing changed");
    }
    for Change { key, before, after, reloadable } in changes {
        let (before, after) = (shown(before), shown(after));
        if *reloadable {
            tracing::info!("configuration: {key} is now {after}, was {before}");
        } else {
            tracing::warn!("configuration: changing {key} from {before} to {after} requires a restart");
        }
    }
}

/// Warns about the keys in the file that a reload cannot apply.
pub fn log_overridden(keys: &[Overridden]) {
    for Overridden { key, in_file, by } in keys {
        tracing::warn!(
            "configuration: {key} in {in_file} has no effect, because {by} overrides it; restart without {by} to use the file"
        );
    }
}

pub fn log_reload_error(error: &Error) {
    let details = error.details.join("\n");
    tracing::error!(
        "cannot reload the configuration, keeping the previous one: {}{}{details}",
        error.message,
        if details.is_empty() { "" } else { "\n" }
    );
}

/// Prints the entries to standard output as YAML or, with `--json`, as a JSON document.
///
/// # Errors
/// [`Failure::Output`] if writing fails.
pub fn print_entries(entries: &[Entry], global: &Global) -> Result<Exit, Failure> {
    let item = |it: &Entry| json!({"key": it.key, "value": it.value, "origin": it.origin.to_string()});
    let items: Vec<_> = entries.iter().map(item).collect();
    Out::new(global).print(&json!({"items": items}), |out| out.document(&render(entries)))
}

/// Formats the entries as a valid configuration file, with the origin of each value in a trailing comment.
/// Unset keys are commented out.
#[must_use]
pub fn render(entries: &[Entry]) -> String {
    let mut lines: Vec<(String, Option<&Origin>)> = Vec::new();
    let mut section = "";
    for entry in entries {
        let (outer, key) = entry.key.split_once('.').unwrap_or(("", entry.key));
        if outer != section && !outer.is_empty() {
            lines.push((format!("{outer}:"), None));
        }
        section = outer;
        let indent = if outer.is_empty() { "" } else { "  " };
        let text = match &entry.value {
            Some(value) => format!("{indent}{key}: {value}"),
            None if entry.secret => format!("{indent}# {key}: (not shown)"),
            None => format!("{indent}# {key}: not set"),
        };
        lines.push((text, Some(&entry.origin)));
    }
    // Align the comments of short lines only, so that one long line does not push all comments to the right.
    const MAX_ALIGNED_WIDTH: usize = 48;
    let widths = lines.iter().map(|(text, _)| text.chars().count());
    let column = widths.filter(|width| *width <= MAX_ALIGNED_WIDTH).max().unwrap_or(0);
    let mut out = String::new();
    for (text, origin) in lines {
        let _ = match origin {
            Some(origin) => writeln!(out, "{text:column$}  # {origin}"),
            None => writeln!(out, "{text}"),
        };
    }
    out
}

/// Formats a string as a YAML scalar that is also valid inside `[ ]` and `{ }`, quoting it if necessary.
pub fn scalar(text: &str) -> String {
    let is_safe = |c: char| c.is_ascii_alphanumeric() || "/._-+@".contains(c);
    let inner = |c: char| is_safe(c) || c == ':';
    let plain = text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '/')
        && text.ends_with(is_safe)
        && text.chars().all(inner)
        && !matches!(text, "null" | "Null" | "NULL");
    // Every JSON string is valid YAML, and serializing a string cannot fail.
    if plain { text.to_owned() } else { serde_json::to_string(text).unwrap_or_default() }
}

/// Formats a value that is always set as a YAML scalar.
pub(super) fn shown(value: &impl ToString) -> Option<String> {
    Some(scalar(&value.to_string()))
}

/// Formats a path as an absolute path, because flags accept relative paths but configuration files do not.
pub(super) fn path(path: &Path) -> String {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let has_parent_dir = absolute.components().any(|part| part == Component::ParentDir);
    // `..` after a symbolic link cannot be resolved lexically, so ask the file system.
    let plain = if has_parent_dir { absolute.canonicalize().unwrap_or(absolute) } else { absolute };
    scalar(&plain.display().to_string())
}

/// Formats strings as a single-line YAML list.
pub fn list(texts: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let texts: Vec<String> = texts.into_iter().map(|text| scalar(text.as_ref())).collect();
    format!("[{}]", texts.join(", "))
}

/// Formats pairs as a single-line YAML mapping.
pub(super) fn mapping<'t>(pairs: impl IntoIterator<Item = (&'t str, String)>) -> String {
    let pairs: Vec<String> =
        pairs.into_iter().map(|(key, value)| format!("{}: {value}", scalar(key))).collect();
    format!("{{{}}}", pairs.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(key: &'static str, value: &str, reloadable: bool) -> Entry {
        let value = Some(value.to_owned()).filter(|value| !value.is_empty());
        Entry { key, value, origin: Origin::Default, reloadable, secret: false }
    }

    #[test]
    fn changes_lists_only_modified_keys() {
        let before = [entry("name", "a", false), entry("meta", "{}", true), entry("http", "", false)];
        let after = [entry("name", "b", false), entry("meta", "{}", true), entry("http", "x", false)];
        let changes = changes(&before, &after);
        let keys: Vec<_> = changes.iter().map(|change| (change.key, change.reloadable)).collect();
        assert_eq!(keys, [("name", false), ("http", false)]);
        assert_eq!(changes[1].before, None);
    }

    #[test]
    fn ambiguous_strings_are_quoted() {
        for plain in ["a", "/srv/pg", "10.0.0.1:4650", "500m", "1s..2s", "a@b"] {
            assert_eq!(scalar(plain), plain);
        }
        for quoted in ["", "a: b", "a:", "null", "~", "#a", "a b", "[a", "- a", "*a", "a,b", "ä", "\n"] {
            assert!(scalar(quoted).starts_with('"'), "{quoted}");
        }
    }

    #[test]
    fn nested_keys_are_indented() {
        let entries =
            [entry("name", "a", false), entry("raft.heartbeat", "1s", false), entry("http", "", false)];
        let lines = [
            "name: a          # default",
            "raft:",
            "  heartbeat: 1s  # default",
            "# http: not set  # default",
        ];
        assert_eq!(render(&entries).lines().collect::<Vec<_>>(), lines);
    }
}
