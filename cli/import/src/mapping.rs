//! Looks up keys in YAML mappings.

use jobspec::yaml::{Node, Value};

/// Returns the key and the value of an entry of a mapping.
pub(super) fn entry<'n>(root: &'n Node, name: &str) -> Option<(&'n Node, &'n Node)> {
    let Value::Map(entries) = &root.value else { return None };
    let named = |key: &Node| matches!(&key.value, Value::Text { text, .. } if text == name);
    entries.iter().find(|(key, _)| named(key)).map(|(key, value)| (&**key, &**value))
}
