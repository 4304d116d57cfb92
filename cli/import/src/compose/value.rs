//! Values of compose files: owned, because files are laid over each other, and each with its place.

use jobspec::yaml::{self, Mark, quote};

/// A place in one of the files of a project.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Span {
    /// Which file, by the order in which they were read.
    pub file: usize,
    /// Where in it.
    pub mark: Mark,
}

/// A value with its place.
#[derive(Clone, Debug)]
pub(super) struct Node {
    pub at: Span,
    /// What becomes of the value below it.
    pub lies: Lies,
    pub value: Value,
}

/// How a value lies over the one of an earlier file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lies {
    /// Both are merged.
    Merged,
    /// `!override`: nothing is left of the other.
    Instead,
    /// `!reset`: nothing is left at all.
    Gone,
}

/// What a node is. A text is as written, whatever YAML would take it for.
#[derive(Clone, Debug)]
pub(super) enum Value {
    Null,
    Text(String),
    List(Vec<Node>),
    Map(Vec<(Key, Node)>),
}

/// A key with its place.
#[derive(Clone, Debug)]
pub(super) struct Key {
    pub text: String,
    pub at: Span,
}

/// The tags of compose files, see [`Lies`].
pub(super) const TAGS: [&str; 2] = ["!reset", "!override"];

impl Node {
    pub const fn new(at: Span, value: Value) -> Self {
        Self { at, lies: Lies::Merged, value }
    }

    /// Returns the value of an entry, where this is a mapping that has it and something is written there.
    pub fn get(&self, name: &str) -> Option<&Self> {
        self.entry(name).map(|(_, value)| value)
    }

    /// The same with its key.
    pub fn entry(&self, name: &str) -> Option<(&Key, &Self)> {
        let found = self.entries().iter().find(|(key, _)| key.text == name);
        found.map(|(key, value)| (key, value)).filter(|(_, value)| !matches!(value.value, Value::Null))
    }

    /// Returns the entries of a mapping; what is none has none.
    pub fn entries(&self) -> &[(Key, Self)] {
        match &self.value {
            Value::Map(entries) => entries,
            _ => &[],
        }
    }

    /// Returns a text.
    pub fn text(&self) -> Option<&str> {
        match &self.value {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Returns what it is, for a message.
    pub fn shown(&self) -> String {
        match &self.value {
            Value::Null => "empty".into(),
            Value::Text(text) if text.is_empty() => "an empty text".into(),
            Value::Text(text) => quote(text),
            Value::List(_) => "a list".into(),
            Value::Map(_) => "a mapping".into(),
        }
    }
}

/// Takes a tree over, with what `<<` merges into its mappings. What is wrong with it is given to `fault`: its place, the message and a hint.
pub(super) fn owned(node: &yaml::Node, file: usize, fault: &mut impl FnMut(Mark, String, &str)) -> Node {
    let value = match &node.value {
        yaml::Value::Null => Value::Null,
        yaml::Value::Text { text, .. } => Value::Text(text.clone()),
        yaml::Value::List(items) => Value::List(items.iter().map(|item| owned(item, file, fault)).collect()),
        yaml::Value::Map(pairs) => Value::Map(map(pairs, file, fault)),
    };
    let lies = match node.tag {
        Some("!reset") => Lies::Gone,
        Some(_) => Lies::Instead,
        None => Lies::Merged,
    };
    Node { at: Span { file, mark: node.at }, lies, value }
}

type Pairs = [(std::rc::Rc<yaml::Node>, std::rc::Rc<yaml::Node>)];

fn map(pairs: &Pairs, file: usize, fault: &mut impl FnMut(Mark, String, &str)) -> Vec<(Key, Node)> {
    let mut entries: Vec<(Key, Node)> = Vec::with_capacity(pairs.len());
    let mut merged: Vec<(Key, Node)> = Vec::new();
    for (key, value) in pairs {
        let yaml::Value::Text { text, .. } = &key.value else {
            fault(key.at, "a key must be a text".into(), "quote a text that begins with `{`, `[` or `?`");
            continue;
        };
        let value = owned(value, file, fault);
        if text == "<<" {
            let parts = match value.value {
                Value::List(parts) => parts,
                _ => vec![value],
            };
            for part in parts {
                match part.value {
                    Value::Map(entries) => merged.extend(entries),
                    _ => fault(key.at, "`<<` merges mappings, and this is none".into(), "write `<<: *name`"),
                }
            }
            continue;
        }
        if let Some((first, _)) = entries.iter().find(|(other, _)| other.text == *text) {
            let message = format!("{} is written twice, first on line {}", quote(text), first.at.mark.line);
            fault(key.at, message, "");
            continue;
        }
        entries.push((Key { text: text.clone(), at: Span { file, mark: key.at } }, value));
    }
    // What is written wins over what is merged, and what is merged first over what follows.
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
        let mut faults = Vec::new();
        let node = yaml::read_tagged("x.yml", text, &TAGS, |_, root| {
            owned(root.expect("not empty"), 0, &mut |at, message, _| {
                faults.push(format!("{}: {message}", at.line))
            })
        });
        (node.expect("YAML"), faults)
    }

    #[test]
    fn what_is_merged_gives_way_to_what_is_written() {
        let (node, faults) = read(
            "x-a: &a {image: a, restart: always}\nx-b: &b {image: b, user: root}\nweb: {<<: [*a, *b], image: c}\nz: {<<: *a}\n",
        );
        let web = node.get("web").expect("is there");
        let texts: Vec<_> =
            web.entries().iter().map(|(key, value)| (key.text.as_str(), value.text())).collect();
        assert_eq!(texts, [("image", Some("c")), ("restart", Some("always")), ("user", Some("root"))]);
        assert_eq!(web.get("restart").map(|node| node.at.mark.line), Some(1), "where it is written");
        assert!(faults.is_empty() && node.get("z").and_then(|z| z.get("image")).is_some());
    }

    #[test]
    fn tags_say_how_a_value_lies_over_another_and_faults_have_their_line() {
        let (node, faults) = read("a: !reset []\nb: !override [1]\na: 1\n<<: 5\n");
        assert_eq!(node.entry("a").map(|(_, a)| a.lies), Some(Lies::Gone));
        assert_eq!(node.get("b").map(|b| b.lies), Some(Lies::Instead));
        assert_eq!(
            faults,
            ["3: `a` is written twice, first on line 1", "4: `<<` merges mappings, and this is none"]
        );
    }
}
