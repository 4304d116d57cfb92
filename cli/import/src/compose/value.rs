//! An owned YAML tree with source positions, so that several Compose files can be merged.

use jobspec::yaml::{self, Mark, quote};

/// A position in one of the project's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Span {
    /// The index of the file, in load order.
    pub file: usize,
    pub mark: Mark,
}

#[derive(Clone, Debug)]
pub(super) struct Node {
    pub at: Span,
    pub merge_mode: MergeMode,
    pub value: Value,
}

/// How a value is combined with the same value from an earlier file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MergeMode {
    /// The default: the values are merged.
    Merge,
    /// `!override`: the value replaces the earlier one.
    Override,
    /// `!reset`: the value is removed.
    Reset,
}

/// The contents of a node. Scalars keep their source text, except in [`TYPED_MAPS`].
#[derive(Clone, Debug)]
pub(super) enum Value {
    Null,
    Text(String),
    List(Vec<Node>),
    Map(Vec<(Key, Node)>),
}

#[derive(Clone, Debug)]
pub(super) struct Key {
    pub text: String,
    pub at: Span,
}

/// The YAML tags that Compose defines; see [`MergeMode`].
pub(super) const TAGS: [&str; 2] = ["!reset", "!override"];

impl Node {
    pub const fn new(at: Span, value: Value) -> Self {
        Self { at, merge_mode: MergeMode::Merge, value }
    }

    /// Returns the value at a key, or `None` if it is missing or null, or if this is not a mapping.
    pub fn get(&self, name: &str) -> Option<&Self> {
        self.entry(name).map(|(_, value)| value)
    }

    /// Like `get`, but also returns the key.
    pub fn entry(&self, name: &str) -> Option<(&Key, &Self)> {
        let found = self.entries().iter().find(|(key, _)| key.text == name);
        found.map(|(key, value)| (key, value)).filter(|(_, value)| !matches!(value.value, Value::Null))
    }

    /// Returns the entries of a mapping, or an empty slice for other values.
    pub fn entries(&self) -> &[(Key, Self)] {
        match &self.value {
            Value::Map(entries) => entries,
            _ => &[],
        }
    }

    /// Returns the entries of the mapping at a key, or an empty slice if there is no such mapping.
    pub fn section(&self, name: &str) -> &[(Key, Self)] {
        self.get(name).map(Self::entries).unwrap_or_default()
    }

    /// Returns the items of a list, or else this value as the only item.
    pub fn one_or_many(&self) -> &[Self] {
        match &self.value {
            Value::List(items) => items,
            _ => std::slice::from_ref(self),
        }
    }

    pub fn text(&self) -> Option<&str> {
        match &self.value {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the first value in the tree whose text or key matches.
    pub fn find_text(&self, matches: &impl Fn(&str) -> bool) -> Option<&Self> {
        match &self.value {
            Value::Null => None,
            Value::Text(text) => matches(text).then_some(self),
            Value::List(items) => items.iter().find_map(|item| item.find_text(matches)),
            Value::Map(entries) => entries.iter().find_map(|(key, node)| {
                matches(&key.text).then_some(node).or_else(|| node.find_text(matches))
            }),
        }
    }

    /// Estimates the memory that the tree uses.
    pub fn bytes(&self) -> usize {
        size_of::<Self>()
            + match &self.value {
                Value::Null => 0,
                Value::Text(text) => text.len(),
                Value::List(items) => items.iter().map(Self::bytes).sum(),
                Value::Map(entries) => entries.iter().map(|(key, node)| key.text.len() + node.bytes()).sum(),
            }
    }

    /// Describes the value for an error message.
    pub fn describe(&self) -> String {
        match &self.value {
            Value::Null => "empty".into(),
            Value::Text(text) if text.is_empty() => "an empty string".into(),
            Value::Text(text) => quote(text),
            Value::List(_) => "a list".into(),
            Value::Map(_) => "a mapping".into(),
        }
    }
}

/// Mappings whose unquoted values Compose reads as YAML numbers, booleans or dates and then prints again.
const TYPED_MAPS: [&str; 4] = ["environment", "labels", "sysctls", "args"];

/// Receives the position, the message and the hint of an error.
type OnError<'f> = dyn FnMut(Mark, String, &str) + 'f;

/// Converts a parsed YAML tree and expands `<<` merge keys.
pub(super) fn from_yaml(node: &yaml::Node, file: usize, on_error: &mut OnError<'_>) -> Node {
    convert(node, file, false, on_error)
}

fn convert(node: &yaml::Node, file: usize, is_typed: bool, on_error: &mut OnError<'_>) -> Node {
    let value = match &node.value {
        yaml::Value::Null => Value::Null,
        yaml::Value::Text { text, quoted: false } if is_typed => {
            Value::Text(super::unquoted::reformat(text).unwrap_or_else(|| text.clone()))
        }
        yaml::Value::Text { text, .. } => Value::Text(text.clone()),
        yaml::Value::List(items) => {
            Value::List(items.iter().map(|item| convert(item, file, is_typed, on_error)).collect())
        }
        yaml::Value::Map(pairs) => Value::Map(convert_map(pairs, file, is_typed, on_error)),
    };
    let merge_mode = match node.tag {
        Some("!reset") => MergeMode::Reset,
        Some(_) => MergeMode::Override,
        None => MergeMode::Merge,
    };
    Node { at: Span { file, mark: node.at }, merge_mode, value }
}

type Pairs = [(std::rc::Rc<yaml::Node>, std::rc::Rc<yaml::Node>)];

fn convert_map(pairs: &Pairs, file: usize, is_typed: bool, on_error: &mut OnError<'_>) -> Vec<(Key, Node)> {
    let mut entries: Vec<(Key, Node)> = Vec::with_capacity(pairs.len());
    let mut merged: Vec<(Key, Node)> = Vec::new();
    for (key, value) in pairs {
        let yaml::Value::Text { text, .. } = &key.value else {
            let hint = "quote a string that begins with `{`, `[` or `?`";
            on_error(key.at, "a key must be a string".into(), hint);
            continue;
        };
        let is_scalar = matches!(value.value, yaml::Value::Text { .. });
        let is_typed = if is_scalar || text == "<<" { is_typed } else { TYPED_MAPS.contains(&text.as_str()) };
        let value = convert(value, file, is_typed, on_error);
        if text == "<<" {
            let parts = match value.value {
                Value::List(parts) => parts,
                _ => vec![value],
            };
            for part in parts {
                match part.value {
                    Value::Map(entries) => merged.extend(entries),
                    _ => on_error(key.at, "the value of `<<` must be a mapping".into(), "write `<<: *name`"),
                }
            }
            continue;
        }
        if let Some((first, _)) = entries.iter().find(|(other, _)| other.text == *text) {
            let message =
                format!("duplicate key {}, first defined on line {}", quote(text), first.at.mark.line);
            on_error(key.at, message, "");
            continue;
        }
        entries.push((Key { text: text.clone(), at: Span { file, mark: key.at } }, value));
    }
    // Explicit keys take precedence over merged ones, and earlier merges over later ones.
    for (key, value) in merged {
        if entries.iter().all(|(other, _)| other.text != key.text) {
            entries.push((key, value));
        }
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> (Node, Vec<String>) {
        let mut errors = Vec::new();
        let node = yaml::read_with("x.yml", text, &Default::default(), &TAGS, |_, root| {
            from_yaml(root.expect("not empty"), 0, &mut |at, message, _| {
                errors.push(format!("{}: {message}", at.line))
            })
        });
        (node.expect("YAML"), errors)
    }

    #[test]
    fn explicit_keys_override_merged_keys() {
        let (node, errors) = read(
            "x-a: &a {image: a, restart: always}\nx-b: &b {image: b, user: root}\nweb: {<<: [*a, *b], image: c}\nz: {<<: *a}\n",
        );
        let web = node.get("web").expect("is there");
        let texts: Vec<_> =
            web.entries().iter().map(|(key, value)| (key.text.as_str(), value.text())).collect();
        assert_eq!(texts, [("image", Some("c")), ("restart", Some("always")), ("user", Some("root"))]);
        assert_eq!(web.get("restart").map(|node| node.at.mark.line), Some(1), "the position of the anchor");
        assert!(errors.is_empty() && node.get("z").and_then(|z| z.get("image")).is_some());
    }

    #[test]
    fn tags_set_merge_mode_and_errors_have_lines() {
        let (node, errors) = read("a: !reset []\nb: !override [1]\na: 1\n<<: 5\n");
        assert_eq!(node.entry("a").map(|(_, a)| a.merge_mode), Some(MergeMode::Reset));
        assert_eq!(node.get("b").map(|b| b.merge_mode), Some(MergeMode::Override));
        assert_eq!(
            errors,
            ["3: duplicate key `a`, first defined on line 1", "4: the value of `<<` must be a mapping"]
        );
    }
}
