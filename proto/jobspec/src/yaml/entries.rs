//! A mapping that is checked against a list of allowed keys.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Mark, Node, Reader, did_you_mean, list_items, pairs, quote};

/// Decodes the value of the named key. An invalid value is reported to the reader and yields `None`.
pub type Decode<T> = fn(&mut Reader<'_>, &Node, &str) -> Option<T>;

type Parse<T> = fn(&str) -> Result<T, String>;

/// The allowed entries of a mapping. A null value counts as missing.
pub struct Entries<'n> {
    pub at: Mark,
    label: &'n str,
    by_key: BTreeMap<&'n str, (&'n Node, &'n Node)>,
}

impl<'n> Entries<'n> {
    /// Decodes a mapping and reports unknown keys. `label` names the mapping in error messages.
    pub fn read(reader: &mut Reader<'_>, node: &'n Node, label: &'n str, keys: &[&str]) -> Self {
        let (entries, unknown) = Self::split(reader, node, label, keys, "");
        for (key, _) in unknown {
            let name = key.as_text().unwrap_or_default();
            let near = reader.nearest(name, keys.iter().copied());
            let hint = near.map_or_else(|| format!("valid keys: {}", keys.join(", ")), did_you_mean);
            reader.error(key.at, format!("unknown key {}", quote(name)), hint);
        }
        entries
    }

    /// Returns the unknown keys with their values instead of reporting them. `hint` follows the error if `node` is
    /// not a mapping.
    pub fn split(
        reader: &mut Reader<'_>,
        node: &'n Node,
        label: &'n str,
        keys: &[&str],
        hint: &str,
    ) -> (Self, Vec<(&'n Node, &'n Node)>) {
        let mut entries = Self { at: node.at, label, by_key: BTreeMap::new() };
        let mut unknown = Vec::new();
        for (key, value) in pairs(reader, node, label, hint) {
            let name = key.as_text().unwrap_or_default();
            if !keys.contains(&name) {
                unknown.push((key, value));
            } else if !value.is_null() {
                entries.by_key.insert(name, (key, value));
            }
        }
        (entries, unknown)
    }

    pub fn get(&self, key: &str) -> Option<&'n Node> {
        self.by_key.get(key).map(|(_, value)| *value)
    }

    /// Returns the position of a key, or of the mapping if the key is absent.
    pub fn key_at(&self, key: &str) -> Mark {
        self.by_key.get(key).map_or(self.at, |(key, _)| key.at)
    }

    /// Returns the position of a value, or of the mapping if the key is absent.
    pub fn value_at(&self, key: &str) -> Mark {
        self.get(key).map_or(self.at, |node| node.at)
    }

    /// Returns the value of a required key, and reports an error if it is missing.
    pub fn require(&self, reader: &mut Reader<'_>, key: &str, hint: &str) -> Option<&'n Node> {
        if self.get(key).is_none() {
            self.report_missing(reader, key, hint);
        }
        self.get(key)
    }

    pub fn report_missing(&self, reader: &mut Reader<'_>, key: &str, hint: &str) {
        reader.missing(self.at, format!("{} has no `{key}`", quote(self.label)), hint);
    }

    pub fn decode<T>(&self, reader: &mut Reader<'_>, key: &str, decode: Decode<T>) -> Option<T> {
        decode(reader, self.get(key)?, key)
    }

    /// Decodes a string. An empty string counts as missing.
    pub fn nonempty_text(&self, reader: &mut Reader<'_>, key: &str) -> Option<&'n str> {
        reader.text(self.get(key)?, key).filter(|text| !text.is_empty())
    }

    pub fn duration(&self, reader: &mut Reader<'_>, key: &str, min: Duration) -> Option<Duration> {
        reader.duration(self.get(key)?, key, min)
    }

    pub fn items(&self, reader: &mut Reader<'_>, key: &str) -> Vec<&'n Node> {
        self.get(key).and_then(|node| list_items(reader, node, key)).unwrap_or_default()
    }

    /// Decodes a scalar with a string parser.
    pub fn parse<T>(&self, reader: &mut Reader<'_>, key: &str, parse: Parse<T>) -> Option<T> {
        reader.parse(self.get(key)?, key, parse)
    }

    /// Decodes a list of scalars with a string parser.
    pub fn parse_list<T>(&self, reader: &mut Reader<'_>, key: &str, parse: Parse<T>) -> Option<Vec<T>> {
        let items = list_items(reader, self.get(key)?, key)?;
        items.into_iter().map(|item| reader.parse(item, key, parse)).collect()
    }
}
