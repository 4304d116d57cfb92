//! A mapping whose keys have been checked against the levels it may hold.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::keys::{self, Key, Level, Shape};
use crate::yaml::{Mark, Node, Reader, Value, did_you_mean, nearest, pairs, quote};

/// The entries of a mapping that are acted on.
pub(super) struct Table<'n> {
    /// Where the mapping begins.
    pub at: Mark,
    entries: BTreeMap<&'n str, (&'n Node, &'n Node)>,
    /// Known keys that were refused.
    refused: Vec<&'static str>,
    /// Known keys that unknown ones resemble.
    meant: Vec<&'static str>,
    is_map: bool,
}

impl<'n> Table<'n> {
    /// Checks a mapping's keys: unknown ones, those of other levels, those not acted on yet and those written twice are
    /// faults. An empty value is an empty mapping; anything else is a fault and one, too.
    pub fn read(reader: &mut Reader<'_>, node: &'n Node, levels: &[Level], what: &str) -> Self {
        let is_map = matches!(node.value, Value::Map(_) | Value::Null);
        let mut table =
            Self { at: node.at, entries: BTreeMap::new(), refused: Vec::new(), meant: Vec::new(), is_map };
        for (key, value) in pairs(reader, node, what, "") {
            let name = match &key.value {
                Value::Text { text, .. } => text.as_str(),
                _ => "",
            };
            match keys::find(levels, name) {
                Some(Key { later: Some(_), shape: Shape::Section(level), .. })
                    if matches!(value.value, Value::Map(_)) =>
                {
                    Self::read(reader, value, &[*level], name);
                }
                Some(known @ Key { later: Some(why), .. }) => {
                    if !says_nothing(value, known.default) {
                        table.refused.push(known.name);
                        reader.fault(key.at, format!("`{name}` is not supported yet"), *why);
                    }
                }
                Some(_) => {
                    table.entries.insert(name, (key, value));
                }
                None => table.meant.extend(unknown(reader, key, name, levels)),
            }
        }
        table
    }

    /// Returns the value of a key.
    pub fn get(&self, name: &str) -> Option<&'n Node> {
        self.entries.get(name).map(|(_, value)| *value)
    }

    /// Returns the value of a key, unless it is empty or `none`.
    pub fn written(&self, name: &str) -> Option<&'n Node> {
        self.get(name).filter(|node| match &node.value {
            Value::Null => false,
            Value::Text { text, .. } => text != "none",
            _ => true,
        })
    }

    pub fn text(&self, reader: &mut Reader<'_>, name: &str) -> Option<String> {
        reader.text(self.get(name)?, name).map(str::to_owned)
    }

    /// Decodes a boolean that defaults to false.
    pub fn flag(&self, reader: &mut Reader<'_>, name: &str) -> bool {
        self.get(name).and_then(|node| reader.bool(node, name)).unwrap_or(false)
    }

    pub fn duration(&self, reader: &mut Reader<'_>, name: &str) -> Option<Duration> {
        reader.duration(self.get(name)?, name, Duration::ZERO)
    }

    pub fn whole<T: TryFrom<i64>>(
        &self,
        reader: &mut Reader<'_>,
        name: &str,
        range: RangeInclusive<i64>,
    ) -> Option<T> {
        reader.whole(self.get(name)?, name, range)?.try_into().ok()
    }

    pub fn word<T: Copy>(&self, reader: &mut Reader<'_>, name: &str, words: &[(&str, T)]) -> Option<T> {
        reader.word(self.get(name)?, name, words)
    }

    /// Decodes a mapping of texts.
    pub fn text_map(&self, reader: &mut Reader<'_>, key: &str, hint: &str) -> BTreeMap<String, String> {
        let entries =
            self.get(key).map(|node| pairs(reader, node, key, hint)).unwrap_or_default().into_iter();
        let decoded = entries.filter_map(|(name, value)| reader.text(name, key).zip(reader.text(value, key)));
        decoded.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// Returns the value of a key, and reports it if it is missing.
    pub fn require(&self, reader: &mut Reader<'_>, key: &str, message: &str, hint: &str) -> Option<&'n Node> {
        let node = self.get(key);
        if node.is_none() {
            self.lacks(reader, key, message, hint);
        }
        node
    }

    /// Returns where a key stands.
    pub fn key_at(&self, name: &str) -> Mark {
        self.entries.get(name).map_or(self.at, |(key, _)| key.at)
    }

    /// Notes that a key is not there, unless what stands there is no mapping at all, or the key is [refused](Self::refused).
    pub fn lacks(&self, reader: &mut Reader<'_>, key: &str, message: &str, hint: &str) {
        if self.is_map && !self.refused(key) {
            reader.missing(self.at, message, hint);
        }
    }

    /// Returns whether a key was written that is known and was refused, or that was said to be this one mistyped, so that
    /// what it would have said is not missing.
    pub fn refused(&self, name: &str) -> bool {
        self.refused.contains(&name) || self.meant.contains(&name)
    }
}

/// Returns whether a value says the same as leaving its key out.
fn says_nothing(value: &Node, default: &str) -> bool {
    match &value.value {
        Value::Null => true,
        Value::Text { text, .. } => !default.is_empty() && text == default,
        Value::List(items) => items.is_empty(),
        Value::Map(pairs) => pairs.is_empty(),
    }
}

/// Notes what is wrong with a key, and returns the one of these levels that was probably meant.
fn unknown(reader: &mut Reader<'_>, key: &Node, name: &str, levels: &[Level]) -> Option<&'static str> {
    if reader.full() {
        return None;
    }
    if let Some(level) = keys::elsewhere(levels, name) {
        let message = format!("`{name}` belongs to {}", level.owner());
        reader.fault(key.at, message, home(name, level, levels));
        return None;
    }
    let meant = keys::similar(levels, name);
    let hint = meant.map_or_else(|| elsewhere_or_all(levels, name), did_you_mean);
    reader.fault(key.at, format!("unknown key {}", quote(name)), hint);
    meant
}

/// Returns the hint for a key that resembles none of its level.
fn elsewhere_or_all(levels: &[Level], name: &str) -> String {
    let others = Level::MISSED.iter().flat_map(|level| level.keys()).filter(|key| key.later.is_none());
    let near = nearest(name, others.map(|key| key.name));
    if let Some((word, level)) = near.and_then(|word| Some((word, keys::elsewhere(levels, word)?))) {
        return format!("did you mean `{word}`, which belongs to {}?", level.owner());
    }
    let acted = levels.iter().flat_map(|level| level.keys()).filter(|key| key.later.is_none());
    let names: Vec<&str> = acted.map(|key| key.name).collect();
    format!("keys that can stand here: {}", names.join(", "))
}

/// Says where a key of another level goes.
fn home(name: &str, level: Level, here: &[Level]) -> String {
    match level {
        Level::Task if here.contains(&Level::Job) && here.contains(&Level::Group) => {
            format!("this file has `tasks`, so it goes into one of them: `tasks: {{NAME: {{{name}: ...}}}}`")
        }
        Level::Task if here.contains(&Level::Job) => format!(
            "this file has `groups`, so it goes into a task: `groups: {{NAME: {{tasks: {{NAME: {{{name}: ...}}}}}}}}`"
        ),
        Level::Task if here.contains(&Level::Group) => {
            format!("it goes into one of its tasks: `tasks: {{NAME: {{{name}: ...}}}}`")
        }
        Level::Group if here.contains(&Level::Job) => {
            format!(
                "this file has `groups`, so it goes into one of them: `groups: {{NAME: {{{name}: ...}}}}`"
            )
        }
        Level::Group if here.contains(&Level::Task) => "it goes beside `tasks`, one level up".to_owned(),
        Level::Job if name == "name" => {
            "groups and tasks are named by their keys: `tasks: {NAME: {...}}`".to_owned()
        }
        Level::Job => "it goes to the top of the file, beside `name`".to_owned(),
        Level::Restart => format!("write `restart: {{{name}: ...}}`"),
        Level::Reschedule => format!("write `reschedule: {{{name}: ...}}`"),
        Level::Resources => format!("write `resources: {{{name}: ...}}`"),
        Level::Logs => format!("write `logs: {{{name}: ...}}`"),
        Level::Port => format!("write `ports: {{NAME: {{{name}: ...}}}}`"),
        Level::Service => format!("write `services: [{{{name}: ...}}]`"),
        Level::Docker => format!("write `docker: {{{name}: ...}}`, for a container"),
        _ => String::new(),
    }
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

/// Decodes a list of texts.
pub(super) fn texts(reader: &mut Reader<'_>, node: &Node, key: &str, hint: &str) -> Vec<String> {
    list(reader, node, key, hint, |reader, item| reader.text(item, key).map(str::to_owned))
}

/// Refuses a long list before it is decoded. Only for lists whose decoding is costly; validation limits the others.
pub(super) fn is_within(reader: &mut Reader<'_>, node: &Node, key: &str, max: usize, hint: &str) -> bool {
    let Value::List(items) = &node.value else { return true };
    if items.len() > max {
        reader.fault(node.at, format!("{} entries of `{key}`, at most {max}", items.len()), hint);
    }
    items.len() <= max
}

/// Decodes a list of mappings of one level.
pub(super) fn tables<T>(
    reader: &mut Reader<'_>,
    node: &Node,
    key: &str,
    level: Level,
    hint: &str,
    mut decode: impl FnMut(&mut Reader<'_>, &Table<'_>) -> Option<T>,
) -> Vec<T> {
    list(reader, node, key, hint, |reader, item| {
        if !matches!(item.value, Value::Map(_)) {
            return reader.expected(item, key, "a mapping", hint);
        }
        let table = Table::read(reader, item, &[level], key);
        decode(reader, &table)
    })
}
