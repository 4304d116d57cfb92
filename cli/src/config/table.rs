//! Reads a mapping of a configuration file and reports unknown or unsupported keys.

use std::collections::BTreeMap;

use jobspec::yaml::{Node, Reader, Value, did_you_mean, nearest, pairs, quote};

use super::origin::{Origin, Setting};

/// A key that may appear in a mapping.
pub(super) struct Key {
    pub name: &'static str,
    /// If the key is not supported yet, the hint to show when it is set.
    pub unsupported_hint: Option<&'static str>,
    /// The only value that is accepted for an unsupported key. Empty if there is none.
    pub default: &'static str,
}

/// Declares a supported key.
pub(super) const fn supported(name: &'static str) -> Key {
    Key { name, unsupported_hint: None, default: "" }
}

/// Declares a key that is reserved for a later version.
pub(super) const fn unsupported(name: &'static str, hint: &'static str) -> Key {
    Key { name, unsupported_hint: Some(hint), default: "" }
}

/// Declares a key that is reserved for a later version and currently accepts only `default`.
pub(super) const fn fixed_value(name: &'static str, default: &'static str, hint: &'static str) -> Key {
    Key { name, unsupported_hint: Some(hint), default }
}

/// The supported entries of a mapping.
pub(super) struct Table<'n> {
    path: &'n str,
    entries: BTreeMap<&'static str, (&'n Node, &'n Node)>,
}

impl<'n> Table<'n> {
    /// Validates the keys of a mapping. `path` is the file name to record as the origin of each value.
    pub fn read(
        reader: &mut Reader<'_>,
        path: &'n str,
        node: Option<&'n Node>,
        keys: &'static [Key],
        section: &str,
    ) -> Self {
        let mut table = Self { path, entries: BTreeMap::new() };
        let Some(node) = node else { return table };
        for (key, value) in pairs(reader, node, section, "") {
            let name = match &key.value {
                Value::Text { text, .. } => text.as_str(),
                _ => "",
            };
            match keys.iter().find(|known| known.name == name) {
                Some(Key { unsupported_hint: Some(hint), default, .. }) => {
                    if !is_empty_or_default(value, default) {
                        reader.error(key.at, format!("`{name}` is not supported yet"), *hint);
                    }
                }
                Some(known) => {
                    table.entries.insert(known.name, (key, value));
                }
                None => report_unknown_key(reader, key, name, keys),
            }
        }
        table
    }

    /// Returns the value of a key. A null value counts as missing.
    pub fn node(&self, name: &str) -> Option<&'n Node> {
        self.entries.get(name).map(|(_, value)| *value).filter(|node| !matches!(node.value, Value::Null))
    }

    /// Decodes the value of a key, if present. An invalid value is reported to `reader` and yields `None`.
    pub fn get<T>(
        &self,
        reader: &mut Reader<'_>,
        name: &str,
        read: impl FnOnce(&mut Reader<'_>, &'n Node) -> Option<T>,
    ) -> Option<Setting<T>> {
        let (key, _) = self.entries.get(name)?;
        let value = read(reader, self.node(name)?)?;
        Some(Setting { value, origin: Origin::File { path: self.path.to_owned(), line: key.at.line } })
    }
}

fn is_empty_or_default(value: &Node, default: &str) -> bool {
    match &value.value {
        Value::Null => true,
        Value::Text { text, .. } => !default.is_empty() && text == default,
        Value::List(items) => items.is_empty(),
        Value::Map(pairs) => pairs.is_empty(),
    }
}

fn report_unknown_key(reader: &mut Reader<'_>, key: &Node, name: &str, keys: &[Key]) {
    let hint = match nearest(name, keys.iter().map(|key| key.name)) {
        Some(word) => did_you_mean(word),
        None => {
            let names: Vec<&str> =
                keys.iter().filter(|key| key.unsupported_hint.is_none()).map(|key| key.name).collect();
            format!("valid keys: {}", names.join(", "))
        }
    };
    reader.error(key.at, format!("unknown key {}", quote(name)), hint);
}
