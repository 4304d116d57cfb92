//! A YAML mapping whose keys have been checked against the key tables.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::keys::{self, Level};
use crate::yaml::{Mark, Node, Reader, Value, did_you_mean, nearest, pairs, quote};

/// The known entries of a mapping.
pub(super) struct Table<'n> {
    /// The position of the mapping.
    pub at: Mark,
    entries: BTreeMap<&'n str, (&'n Node, &'n Node)>,
    /// Keys that were suggested as corrections for unknown keys.
    suggested: Vec<&'static str>,
    is_map: bool,
}

impl<'n> Table<'n> {
    /// Decodes a mapping and reports unknown, misplaced and duplicate keys. Null counts as an
    /// empty mapping. Any other value is reported and also treated as empty. `label` names the mapping in
    /// error messages.
    pub fn read(reader: &mut Reader<'_>, node: &'n Node, levels: &[Level], label: &str) -> Self {
        let is_map = matches!(node.value, Value::Map(_) | Value::Null);
        let mut table = Self { at: node.at, entries: BTreeMap::new(), suggested: Vec::new(), is_map };
        for (key, value) in pairs(reader, node, label, "") {
            let name = key.as_text().unwrap_or_default();
            if keys::find(levels, name).is_some() {
                table.entries.insert(name, (key, value));
            } else {
                table.suggested.extend(report_unknown_key(reader, key, name, levels));
            }
        }
        table
    }

    pub fn get(&self, name: &str) -> Option<&'n Node> {
        self.entries.get(name).map(|(_, value)| *value)
    }

    pub fn get_non_null(&self, name: &str) -> Option<&'n Node> {
        self.get(name).filter(|node| !node.is_null())
    }

    /// Returns the value of a key, unless it is null or `none`.
    pub fn get_set(&self, name: &str) -> Option<&'n Node> {
        self.get(name).filter(|node| !is_unset(node))
    }

    pub fn text(&self, reader: &mut Reader<'_>, name: &str) -> Option<String> {
        reader.text(self.get(name)?, name).map(str::to_owned)
    }

    pub fn bool(&self, reader: &mut Reader<'_>, name: &str) -> Option<bool> {
        reader.bool(self.get(name)?, name)
    }

    /// Decodes a boolean that defaults to false.
    pub fn flag(&self, reader: &mut Reader<'_>, name: &str) -> bool {
        self.bool(reader, name).unwrap_or(false)
    }

    pub fn duration(&self, reader: &mut Reader<'_>, name: &str) -> Option<Duration> {
        reader.duration(self.get(name)?, name, Duration::ZERO)
    }

    pub fn keyword<T: Copy>(&self, reader: &mut Reader<'_>, name: &str, words: &[(&str, T)]) -> Option<T> {
        reader.keyword(self.get(name)?, name, words)
    }

    /// Returns the value of a key, and reports it if it is missing.
    pub fn require(&self, reader: &mut Reader<'_>, key: &str, message: &str, hint: &str) -> Option<&'n Node> {
        let node = self.get(key);
        if node.is_none() {
            self.report_missing(reader, key, message, hint);
        }
        node
    }

    /// Returns the position of a key, or of the mapping if the key is absent.
    pub fn key_at(&self, name: &str) -> Mark {
        self.entries.get(name).map_or(self.at, |(key, _)| key.at)
    }

    /// Reports a missing key, unless the value was not a mapping or the key was [already
    /// reported](Self::was_reported).
    pub fn report_missing(&self, reader: &mut Reader<'_>, key: &str, message: &str, hint: &str) {
        if self.is_map && !self.was_reported(key) {
            reader.missing(self.at, message, hint);
        }
    }

    /// Returns whether a key was already reported as misspelled, so that it should not also be
    /// reported as missing.
    pub fn was_reported(&self, name: &str) -> bool {
        self.suggested.contains(&name)
    }
}

/// Reports an unknown or misplaced key. Returns the suggested correction, if any.
fn report_unknown_key(
    reader: &mut Reader<'_>,
    key: &Node,
    name: &str,
    levels: &[Level],
) -> Option<&'static str> {
    if reader.is_full() {
        return None;
    }
    if let Some(level) = keys::find_other_level(levels, name) {
        let message = format!("`{name}` belongs to {}", level.owner());
        reader.error(key.at, message, misplaced_key_hint(name, level, levels));
        return None;
    }
    let suggestion = keys::suggest(levels, name);
    let hint = suggestion.map_or_else(|| fallback_hint(levels, name), did_you_mean);
    reader.error(key.at, format!("unknown key {}", quote(name)), hint);
    suggestion
}

/// Returns the hint for a key that resembles no key of its own level.
fn fallback_hint(levels: &[Level], name: &str) -> String {
    let others = Level::SEARCH_ORDER.iter().flat_map(|level| level.keys());
    let near = nearest(name, others.map(|key| key.name));
    if let Some((word, level)) = near.and_then(|word| Some((word, keys::find_other_level(levels, word)?))) {
        return format!("did you mean `{word}`, which belongs to {}?", level.owner());
    }
    let mut seen = BTreeSet::new();
    let keys = levels.iter().flat_map(|level| level.keys());
    let names: Vec<&str> = keys.map(|key| key.name).filter(|name| seen.insert(*name)).collect();
    format!("valid keys: {}", names.join(", "))
}

/// Returns a hint that shows where to move a key of another level.
fn misplaced_key_hint(name: &str, level: Level, here: &[Level]) -> String {
    match level {
        Level::Task if here.contains(&Level::Job) && here.contains(&Level::Group) => {
            format!("this file has `tasks`, so move it into a task: `tasks: {{NAME: {{{name}: ...}}}}`")
        }
        Level::Task if here.contains(&Level::Job) => format!(
            "this file has `groups`, so move it into a task: `groups: {{NAME: {{tasks: {{NAME: {{{name}: ...}}}}}}}}`"
        ),
        Level::Task if here.contains(&Level::Group) => {
            format!("move it into one of the group's tasks: `tasks: {{NAME: {{{name}: ...}}}}`")
        }
        Level::Group if here.contains(&Level::Job) => {
            format!("this file has `groups`, so move it into a group: `groups: {{NAME: {{{name}: ...}}}}`")
        }
        Level::Group if here.contains(&Level::Task) => "move it up one level, next to `tasks`".to_owned(),
        Level::Job if name == "name" => {
            "groups and tasks are named by their keys: `tasks: {NAME: {...}}`".to_owned()
        }
        Level::Job => "move it to the top level of the job, next to `name`".to_owned(),
        Level::Restart => format!("write `restart: {{{name}: ...}}`"),
        Level::Reschedule => format!("write `reschedule: {{{name}: ...}}`"),
        Level::Resources => format!("write `resources: {{{name}: ...}}`"),
        Level::Schedule => format!("write `schedule: {{{name}: ...}}`"),
        Level::Logs => format!("write `logs: {{{name}: ...}}`"),
        Level::Port => format!("write `ports: {{NAME: {{{name}: ...}}}}`"),
        Level::Service => format!("write `services: [{{{name}: ...}}]`"),
        Level::Docker => format!("write `docker: {{{name}: ...}}` in a container task"),
        _ => String::new(),
    }
}

pub(super) fn is_unset(node: &Node) -> bool {
    node.is_null() || node.as_text() == Some("none")
}

/// Returns whether a value is a mapping or null, and reports it with `hint` otherwise.
pub(super) fn expect_mapping(reader: &mut Reader<'_>, node: &Node, key: &str, hint: &str) -> bool {
    let is_mapping = matches!(node.value, Value::Map(_) | Value::Null);
    if !is_mapping {
        reader.expected::<()>(node, key, "a mapping", hint);
    }
    is_mapping
}

/// Decodes a mapping whose keys are chosen by the user. `noun` names such a key in errors.
pub(super) fn by_name<T>(
    reader: &mut Reader<'_>,
    entries: Vec<(&Node, &Node)>,
    noun: &str,
    mut decode: impl FnMut(&mut Reader<'_>, &Node, &str) -> Option<T>,
) -> BTreeMap<String, T> {
    let decode_entry = |(key, value)| {
        let name = reader.text(key, noun)?;
        Some((name.to_owned(), decode(reader, value, name)?))
    };
    entries.into_iter().filter_map(decode_entry).collect()
}

/// Decodes a list. `decode` returns `None` for an item that has no counterpart in the result.
pub(super) fn list<T>(
    reader: &mut Reader<'_>,
    node: &Node,
    key: &str,
    hint: &str,
    decode: impl FnMut(&mut Reader<'_>, &Node) -> Option<T>,
) -> Vec<T> {
    match &node.value {
        Value::List(_) | Value::Null => one_or_many(reader, node, decode),
        _ => reader.expected(node, key, "a list", hint).unwrap_or_default(),
    }
}

/// Decodes a list, or a single item that is written without one.
pub(super) fn one_or_many<T>(
    reader: &mut Reader<'_>,
    node: &Node,
    mut decode: impl FnMut(&mut Reader<'_>, &Node) -> Option<T>,
) -> Vec<T> {
    let decode_item = |item: &Node| {
        let decoded = decode(reader, item);
        if decoded.is_none() {
            reader.skipped.insert(item.at.byte);
        }
        decoded
    };
    match &node.value {
        Value::List(items) => items.iter().map(|item| &**item).filter_map(decode_item).collect(),
        Value::Null => Vec::new(),
        _ => std::iter::once(node).filter_map(decode_item).collect(),
    }
}

pub(super) fn strings(reader: &mut Reader<'_>, node: &Node, key: &str, hint: &str) -> Vec<String> {
    list(reader, node, key, hint, |reader, item| reader.text(item, key).map(str::to_owned))
}

/// Rejects a list with more than `max` items before it is decoded. Only for lists that are costly to decode;
/// validation limits the others.
pub(super) fn check_len(reader: &mut Reader<'_>, node: &Node, key: &str, max: usize, hint: &str) -> bool {
    let Value::List(items) = &node.value else { return true };
    reader.check_count(node.at, &format!("entries in `{key}`"), items.len(), max, hint)
}
