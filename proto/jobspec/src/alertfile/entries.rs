//! A mapping whose keys are known.

use std::collections::BTreeMap;

use crate::yaml::{Mark, Node, Reader, Value, did_you_mean, nearest, pairs, quote};

/// The entries of a mapping; those without a value are not among them.
pub(super) struct Entries<'n> {
    at: Mark,
    what: &'n str,
    by_key: BTreeMap<&'static str, (&'n Node, &'n Node)>,
}

impl<'n> Entries<'n> {
    /// Checks the keys of a mapping.
    pub(super) fn read(
        reader: &mut Reader<'_>,
        node: &'n Node,
        keys: &[&'static str],
        what: &'n str,
    ) -> Self {
        let mut by_key = BTreeMap::new();
        for (key, value) in pairs(reader, node, what, "") {
            let Value::Text { text, .. } = &key.value else { continue };
            match keys.iter().find(|known| *known == text) {
                Some(known) if !matches!(value.value, Value::Null) => {
                    by_key.insert(*known, (key, value));
                }
                Some(_) => {}
                None => {
                    let near = nearest(text, keys.iter().copied()).map(did_you_mean);
                    let hint =
                        near.unwrap_or_else(|| format!("keys that can stand here: {}", keys.join(", ")));
                    reader.fault(key.at, format!("unknown key {}", quote(text)), hint);
                }
            }
        }
        Self { at: node.at, what, by_key }
    }

    pub(super) fn get(&self, key: &str) -> Option<&'n Node> {
        self.by_key.get(key).map(|(_, value)| *value)
    }

    /// Returns where a key stands.
    pub(super) fn key_at(&self, key: &str) -> Mark {
        self.by_key.get(key).map_or(self.at, |(key, _)| key.at)
    }

    /// Returns the value of a key that must be there.
    pub(super) fn need(&self, reader: &mut Reader<'_>, key: &str, hint: &str) -> Option<&'n Node> {
        if self.get(key).is_none() {
            self.lacks(reader, key, hint);
        }
        self.get(key)
    }

    /// Says that a key is missing.
    pub(super) fn lacks(&self, reader: &mut Reader<'_>, key: &str, hint: &str) {
        reader.missing(self.at, format!("{} has no `{key}`", quote(self.what)), hint);
    }
}

/// Returns the entries of a list; a single one stands for itself.
pub(super) fn texts<'n>(reader: &mut Reader<'_>, node: &'n Node, key: &str) -> Vec<&'n Node> {
    match &node.value {
        Value::List(items) => items.iter().map(|item| &**item).collect(),
        Value::Text { .. } => vec![node],
        _ => reader.expected(node, key, "a list such as `[a, b]`", "").unwrap_or_default(),
    }
}
