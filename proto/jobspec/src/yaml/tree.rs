//! Parses YAML into trees whose nodes carry their source positions.

use std::collections::BTreeMap;
use std::rc::Rc;

use serde_saphyr::granit_parser::{Event, Marker, Parser, ScalarStyle, ScanError, Span, Tag, options};

use super::source::{Mark, Source};
use super::{error_position, syntax};
use crate::yaml::syntax::YAML_DEPTH;
use crate::yaml::{ERRORS_PER_FILE, YAML_TEXT_BYTES};

/// Maximum number of nodes after alias expansion. Without it, 1 KiB of aliases can exhaust memory.
const YAML_NODES: usize = 100_000;

/// A YAML value with its source position.
#[derive(Debug)]
pub struct Node {
    pub at: Mark,
    /// The byte offset of the end, exclusive.
    pub end: usize,
    pub value: Value,
    /// The node's tag, if it is one of the custom tags that the caller accepts.
    pub tag: Option<&'static str>,
    /// Number of nodes in this subtree, with aliases expanded.
    nodes: usize,
    /// Total size of the scalars in this subtree, with aliases expanded.
    bytes: usize,
    /// Nesting depth of this subtree.
    depth: usize,
    /// Whether any scalar in this subtree contains `${var.`.
    pub has_variables: bool,
}

pub(crate) const VAR_PREFIX: &str = "${var.";

/// The content of a node. Scalars keep their spelling: `1.10` stays `1.10`.
#[derive(Debug)]
pub enum Value {
    /// An empty value, `~` or `null`.
    Null,
    Text {
        /// The content, unquoted and unescaped.
        text: String,
        /// Whether the scalar was quoted or tagged as a string, so that it must not be read as a number.
        quoted: bool,
    },
    List(Vec<Rc<Node>>),
    /// A mapping, in file order.
    Map(Vec<(Rc<Node>, Rc<Node>)>),
}

impl Node {
    pub const fn is_null(&self) -> bool {
        matches!(self.value, Value::Null)
    }

    pub const fn is_map(&self) -> bool {
        matches!(self.value, Value::Map(_))
    }

    /// Returns the content of a scalar.
    pub fn as_text(&self) -> Option<&str> {
        if let Value::Text { text, .. } = &self.value { Some(text) } else { None }
    }

    /// Returns the key and the value of an entry, if this node is a mapping that has it.
    pub fn entry(&self, name: &str) -> Option<(&Self, &Self)> {
        let Value::Map(entries) = &self.value else { return None };
        entries.iter().find(|(key, _)| key.as_text() == Some(name)).map(|(key, value)| (&**key, &**value))
    }

    /// Creates a node and computes its totals from its children.
    fn new(at: Mark, end: usize, value: Value) -> Self {
        let (mut nodes, mut bytes, mut depth, mut has_variables) = (1usize, 0usize, 0, false);
        let mut add = |part: &Self| {
            nodes = nodes.saturating_add(part.nodes);
            bytes = bytes.saturating_add(part.bytes);
            depth = depth.max(part.depth + 1);
            has_variables |= part.has_variables;
        };
        match &value {
            Value::Null => {}
            Value::Text { text, .. } => {
                bytes = text.len();
                has_variables = text.contains(VAR_PREFIX);
            }
            Value::List(items) => items.iter().for_each(|item| add(item)),
            Value::Map(pairs) => pairs.iter().for_each(|(key, item)| {
                add(key);
                add(item);
            }),
        }
        Self { at, end, value, tag: None, nodes, bytes, depth, has_variables }
    }

    /// Returns a node with the same position and tag but another value.
    pub fn with_value(&self, value: Value) -> Self {
        Self { tag: self.tag, ..Self::new(self.at, self.end, value) }
    }
}

pub(crate) struct SyntaxError {
    pub at: Mark,
    pub message: String,
    pub hint: String,
}

pub(crate) struct Documents {
    pub roots: Vec<Rc<Node>>,
    /// Errors that leave the tree usable.
    pub errors: Vec<SyntaxError>,
    /// The error that stopped parsing. If set, the last root is incomplete.
    pub fatal_error: Option<SyntaxError>,
    /// The first line that is unreliable after a fatal error. A scalar that reaches the error may have
    /// swallowed a key.
    pub unreliable_from: u32,
}

/// Parses all documents without recursion, so that deep nesting cannot overflow the stack. Tags other than
/// YAML's core tags and `tags` are errors.
pub(crate) fn read(source: &Source<'_>, tags: &'static [&'static str]) -> Documents {
    let parser_options = options! {
        emit_comments: false,
        flow_nesting_limit: YAML_DEPTH,
        block_nesting_limit: YAML_DEPTH,
    };
    let mut builder = Builder { tags, ..Builder::default() };
    for item in Parser::new_from_str_with_options(source.text, parser_options) {
        let step = item.map_err(|error| convert_error(source, builder.parsed_until, &error));
        if let Err(error) = step.and_then(|(event, span)| builder.handle_event(&event, &span)) {
            return builder.finish(Some(error));
        }
    }
    builder.finish(None)
}

/// Converts a parser error. `parsed_until` is the end of the last scalar that was read.
fn convert_error(source: &Source<'_>, parsed_until: usize, error: &ScanError) -> SyntaxError {
    let marker = error.marker();
    let place = |byte| source.mark(error_position::locate(error.kind(), source.text, parsed_until, byte));
    let at = marker.byte_offset().map_or_else(|| mark(marker), place);
    let (message, hint) = syntax::describe(error.kind(), source.text, at.byte);
    SyntaxError { at, message, hint }
}

fn mark(marker: &Marker) -> Mark {
    let number = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    Mark {
        line: number(marker.line().max(1)),
        column: number(marker.col() + 1),
        byte: marker.byte_offset().unwrap_or(0),
    }
}

/// A list or mapping that is still being parsed.
struct OpenCollection {
    at: Mark,
    tag: Option<&'static str>,
    anchor: usize,
    is_list: bool,
    /// The items of a list, or the alternating keys and values of a mapping.
    items: Vec<Rc<Node>>,
}

#[derive(Default)]
struct Builder {
    /// The custom tags that the caller accepts.
    tags: &'static [&'static str],
    open: Vec<OpenCollection>,
    anchors: BTreeMap<usize, Rc<Node>>,
    roots: Vec<Rc<Node>>,
    errors: Vec<SyntaxError>,
    nodes: usize,
    bytes: usize,
    /// The byte offset of the end of the last scalar.
    parsed_until: usize,
    /// The first and last line of the last scalar.
    last_text: (u32, u32),
}

impl Builder {
    fn handle_event(&mut self, event: &Event<'_>, span: &Span) -> Result<(), SyntaxError> {
        let at = mark(&span.start);
        let tag_at = span.tag_start.as_ref().map_or(at, mark);
        match event {
            Event::Scalar { value: text, style, anchor_id, tag, .. } => {
                let (is_text, tag) = self.check_tag(tag.as_deref(), tag_at);
                let quoted = is_text || !matches!(style, ScalarStyle::Plain { .. });
                let null = !quoted && matches!(&**text, "" | "~" | "null" | "Null" | "NULL");
                self.last_text = (at.line, mark(&span.end).line);
                let value = if null { Value::Null } else { Value::Text { text: text.to_string(), quoted } };
                self.count(at, 1, text.len())?;
                let end = span.end.byte_offset().unwrap_or(at.byte).max(at.byte);
                self.parsed_until = end;
                self.attach(Rc::new(Node { tag, ..Node::new(at, end, value) }), *anchor_id);
            }
            Event::SequenceStart { anchor_id, tag, .. } | Event::MappingStart { anchor_id, tag, .. } => {
                let (_, tag) = self.check_tag(tag.as_deref(), tag_at);
                self.count(at, 1, 0)?;
                let is_list = matches!(event, Event::SequenceStart { .. });
                self.open.push(OpenCollection { at, tag, anchor: *anchor_id, is_list, items: Vec::new() });
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => self.close(mark(&span.end).byte),
            Event::Alias { anchor_id, .. } => self.alias(*anchor_id, at)?,
            Event::DocumentEnd { .. } => self.anchors.clear(),
            _ => {}
        }
        Ok(())
    }

    /// Resolves an alias. Its full expansion counts toward the limits, because a 1 KiB file could otherwise
    /// exhaust memory.
    fn alias(&mut self, anchor: usize, at: Mark) -> Result<(), SyntaxError> {
        let Some(node) = self.anchors.get(&anchor).cloned() else {
            let message = "recursive alias: it is inside the value that it refers to".to_owned();
            return Err(SyntaxError { at, message, hint: String::new() });
        };
        self.count(at, node.nodes, node.bytes)?;
        // Nested aliases bypass the parser's depth limit and could overflow the stack of code that walks the
        // tree.
        if self.open.len() + node.depth > YAML_DEPTH {
            let message = format!("with this alias the file is nested more than {} levels deep", YAML_DEPTH);
            return Err(SyntaxError { at, message, hint: String::new() });
        }
        self.attach(node, 0);
        Ok(())
    }

    fn count(&mut self, at: Mark, nodes: usize, bytes: usize) -> Result<(), SyntaxError> {
        self.nodes = self.nodes.saturating_add(nodes);
        self.bytes = self.bytes.saturating_add(bytes);
        let hint = "split the file, or use fewer aliases (`*name`)".to_owned();
        if self.nodes > YAML_NODES {
            let message = format!("the file contains more than {} values", YAML_NODES);
            return Err(SyntaxError { at, message, hint });
        }
        if self.bytes > YAML_TEXT_BYTES {
            let message = format!("the file contains more than {} bytes of text", YAML_TEXT_BYTES);
            return Err(SyntaxError { at, message, hint });
        }
        Ok(())
    }

    /// Returns whether the tag forces a string, and the tag itself if it is an accepted custom tag. Reports
    /// unknown tags.
    fn check_tag(&mut self, tag: Option<&Tag>, at: Mark) -> (bool, Option<&'static str>) {
        let Some(tag) = tag else { return (false, None) };
        if let Some(known) = self.tags.iter().copied().find(|known| *known == tag.original()) {
            return (false, Some(known));
        }
        match tag.core_suffix() {
            Some("str") => return (true, None),
            Some(_) => {}
            None if tag.original() == "!" => return (true, None),
            None if self.errors.len() < ERRORS_PER_FILE => self.errors.push(SyntaxError {
                at,
                message: format!("the YAML tag {} is not supported", super::reader::quote(&tag.original())),
                hint: "quote strings that start with `!`".into(),
            }),
            None => {}
        }
        (false, None)
    }

    fn attach(&mut self, node: Rc<Node>, anchor: usize) {
        if anchor != 0 {
            self.anchors.insert(anchor, Rc::clone(&node));
        }
        match self.open.last_mut() {
            Some(open) => open.items.push(node),
            None => self.roots.push(node),
        }
    }

    fn close(&mut self, end: usize) {
        let Some(OpenCollection { at, tag, anchor, is_list, items }) = self.open.pop() else { return };
        // After a syntax error, the last key may have no value. That key is dropped.
        let pairs = || items.as_chunks().0.iter().map(|[key, value]| (Rc::clone(key), Rc::clone(value)));
        let value = if is_list { Value::List(items) } else { Value::Map(pairs().collect()) };
        self.attach(Rc::new(Node { tag, ..Node::new(at, end.max(at.byte), value) }), anchor);
    }

    fn finish(mut self, fatal_error: Option<SyntaxError>) -> Documents {
        let end = fatal_error.as_ref().map_or(0, |error| error.at.byte);
        while !self.open.is_empty() {
            self.close(end);
        }
        let break_line = fatal_error.as_ref().map_or(u32::MAX, |error| error.at.line);
        let (begins, ends) = self.last_text;
        let unreliable_from = if ends >= break_line { begins.min(break_line) } else { break_line };
        Documents { roots: self.roots, errors: self.errors, fatal_error, unreliable_from }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_text(text: &str) -> Documents {
        read(&Source::new("x", text), &[])
    }

    #[test]
    fn scalars_keep_spelling_and_position() {
        let documents = read_text("a: 1.10\nb:\n  - 'yes'\n  - ~\n");
        let Value::Map(pairs) = &documents.roots[0].value else { panic!("no mapping") };
        let (key, value) = &pairs[0];
        assert_eq!((key.at.line, key.at.column, value.at.column), (1, 1, 4));
        assert!(matches!(&value.value, Value::Text { text, quoted: false } if text == "1.10"));
        let Value::List(items) = &pairs[1].1.value else { panic!("no list") };
        assert!(matches!(&items[0].value, Value::Text { text, quoted: true } if text == "yes"));
        assert!(matches!(&items[1].value, Value::Null));
        assert_eq!(items[1].at.line, 4);
    }

    #[test]
    fn alias_expansion_is_limited() {
        let mut text = String::from("a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n");
        for level in 1..30 {
            let items = vec![format!("*a{}", level - 1); 10].join(", ");
            text.push_str(&format!("a{level}: &a{level} [{items}]\n"));
        }
        let broken = read_text(&text).fatal_error.expect("is refused");
        assert!(broken.message.contains("more than"), "{}", broken.message);
        let myself = read_text("a: &a [*a]\n").fatal_error.expect("is refused");
        assert!(myself.message.contains("inside"), "{}", myself.message);
    }

    #[test]
    fn nested_aliases_do_not_overflow_the_stack() {
        let levels = YAML_DEPTH - 2;
        let (open, close) = ("[".repeat(levels), "]".repeat(levels));
        let mut text = format!("a0: &a0 {open}{close}\n");
        for level in 1..100 {
            text.push_str(&format!("a{level}: &a{level} {open}*a{}{close}\n", level - 1));
        }
        let broken = read_text(&text).fatal_error.expect("is refused");
        assert!(broken.message.contains("more than"), "{}", broken.message);
    }

    #[test]
    fn accepted_tags_are_kept_and_others_are_errors() {
        let documents = read(&Source::new("x", "a: !reset [1]\nb: !reset\nc: !other x\n"), &["!reset"]);
        let Value::Map(pairs) = &documents.roots[0].value else { panic!("no mapping") };
        let tags: Vec<_> = pairs.iter().map(|(_, value)| value.tag).collect();
        assert_eq!(tags, [Some("!reset"), Some("!reset"), None]);
        assert!(matches!(pairs[1].1.value, Value::Null));
        assert_eq!(documents.errors.len(), 1);
    }

    #[test]
    fn content_before_a_syntax_error_is_parsed() {
        let documents = read_text("name: a\ncuont: 3\nargs: [a, b\n");
        assert!(documents.fatal_error.is_some());
        let Value::Map(pairs) = &documents.roots[0].value else { panic!("no mapping") };
        assert_eq!(pairs.len(), 3);
    }
}
