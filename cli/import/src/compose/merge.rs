//! How one compose file lies over another, and a service over the one that it extends.

use super::value::{Key, Lies, Node, Value};

/// Lists that are one thing: the later one takes the place of the earlier.
const WHOLE: [&str; 3] = ["command", "entrypoint", "test"];

/// Lists of `KEY=VALUE` that may be mappings.
const TEXTS: [&str; 6] = ["environment", "labels", "annotations", "sysctls", "args", "driver_opts"];

/// Lists of names that may be mappings with more about each.
const NAMES: [&str; 2] = ["depends_on", "networks"];

/// Lists that may be one text.
const LISTS: [&str; 6] = ["env_file", "dns", "dns_search", "dns_opt", "tmpfs", "label_file"];

/// Brings the short forms of a service into the long ones, so that both can be merged.
pub(super) fn lengthen(service: &mut Node) {
    let Value::Map(entries) = &mut service.value else { return };
    for (key, node) in entries {
        let name = key.text.as_str();
        if name == "deploy" || name == "build" {
            lengthen(node);
            continue;
        }
        node.value = match std::mem::replace(&mut node.value, Value::Null) {
            Value::List(items) if TEXTS.contains(&name) => texts(items),
            Value::List(items) if NAMES.contains(&name) => named(items),
            Value::Text(text) if LISTS.contains(&name) => {
                Value::List(vec![Node::new(node.at, Value::Text(text))])
            }
            Value::Map(pairs) if name == "extra_hosts" => hosts(pairs),
            other => other,
        };
    }
}

/// `[A=b, C]` as `{A: b, C: }`. What is no text stays a list, for whoever reads it to refuse.
fn texts(items: Vec<Node>) -> Value {
    if items.iter().any(|item| item.text().is_none()) {
        return Value::List(items);
    }
    let mut entries: Vec<(Key, Node)> = Vec::with_capacity(items.len());
    for item in &items {
        let text = item.text().unwrap_or_default();
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Value::Text(value.to_owned())),
            None => (text, Value::Null),
        };
        // The last one wins, as in a shell.
        entries.retain(|(key, _)| key.text != name);
        entries.push((Key { text: name.to_owned(), at: item.at }, Node::new(item.at, value)));
    }
    Value::Map(entries)
}

fn named(items: Vec<Node>) -> Value {
    match texts(items) {
        // A name holds no `=`; who writes one is told by its name that there is no such thing.
        Value::Map(entries) => Value::Map(
            entries.into_iter().map(|(key, node)| (key, Node::new(node.at, Value::Null))).collect(),
        ),
        other => other,
    }
}

/// `{name: address}` as `[name:address]`: one name may have several.
fn hosts(pairs: Vec<(Key, Node)>) -> Value {
    let mut items = Vec::new();
    for (key, node) in pairs {
        let of = |address: &str| Value::Text(format!("{}:{address}", key.text));
        match &node.value {
            Value::Text(address) => items.push(Node::new(node.at, of(address))),
            Value::List(addresses) => {
                items.extend(addresses.iter().filter_map(|node| Some(Node::new(node.at, of(node.text()?)))));
            }
            _ => items.push(node),
        }
    }
    Value::List(items)
}

/// Lays a value over another one; nothing is left where it is `!reset`. `key` is the name under which both stand.
pub(super) fn merge(below: Node, above: Node, key: &str) -> Option<Node> {
    match above.lies {
        Lies::Gone => return None,
        Lies::Instead => return settled(above),
        Lies::Merged => {}
    }
    let driver = |node: &Node| node.get("driver").and_then(Node::text).map(str::to_owned);
    // What one logging driver is told means nothing to another.
    let is_other = key == "logging" && driver(&above).is_some() && driver(&below) != driver(&above);
    let value = match (below.value, above.value) {
        (value @ (Value::Map(_) | Value::List(_)), Value::Null) => return Some(Node { value, ..below }),
        (Value::Map(lower), Value::Map(upper)) if !is_other => Value::Map(entries(lower, upper)),
        (Value::List(lower), Value::List(upper)) if !WHOLE.contains(&key) => Value::List(items(lower, upper)),
        (_, value) => value,
    };
    settled(Node::new(above.at, value))
}

fn entries(mut lower: Vec<(Key, Node)>, upper: Vec<(Key, Node)>) -> Vec<(Key, Node)> {
    for (key, above) in upper {
        let Some(at) = lower.iter().position(|(old, _)| old.text == key.text) else {
            lower.push((key, above));
            continue;
        };
        let (_, below) = lower.remove(at);
        if let Some(merged) = merge(below, above, &key.text) {
            lower.insert(at, (key, merged));
        }
    }
    lower
}

/// A text that both have is there once.
fn items(mut lower: Vec<Node>, upper: Vec<Node>) -> Vec<Node> {
    let is_known = |lower: &[Node], item: &Node| {
        item.text().is_some_and(|text| lower.iter().any(|old| old.text() == Some(text)))
    };
    for item in upper {
        if !is_known(&lower, &item) {
            lower.push(item);
        }
    }
    lower
}

/// Takes out what is `!reset` where there was nothing below it.
pub(super) fn settled(mut node: Node) -> Option<Node> {
    if node.lies == Lies::Gone {
        return None;
    }
    node.lies = Lies::Merged;
    node.value = match node.value {
        Value::Map(entries) => {
            Value::Map(entries.into_iter().filter_map(|(key, node)| Some((key, settled(node)?))).collect())
        }
        Value::List(items) => Value::List(items.into_iter().filter_map(settled).collect()),
        other => other,
    };
    Some(node)
}

#[cfg(test)]
mod tests {
    use jobspec::yaml;

    use super::super::value::{TAGS, owned};
    use super::*;

    fn read(text: &str) -> Node {
        let read = yaml::read_tagged("x.yml", text, &TAGS, |_, root| {
            owned(root.expect("not empty"), 0, &mut |_, message, _| panic!("{message}"))
        });
        let mut node = read.expect("YAML");
        lengthen(&mut node);
        node
    }

    /// Shows a value in one line.
    fn shown(node: &Node) -> String {
        match &node.value {
            Value::Null => "~".into(),
            Value::Text(text) => text.clone(),
            Value::List(items) => format!("[{}]", items.iter().map(shown).collect::<Vec<_>>().join(" ")),
            Value::Map(entries) => {
                let entries = entries.iter().map(|(key, node)| format!("{}:{}", key.text, shown(node)));
                format!("{{{}}}", entries.collect::<Vec<_>>().join(" "))
            }
        }
    }

    fn merged(below: &str, above: &str) -> String {
        merge(read(below), read(above), "web").map_or_else(|| "gone".to_owned(), |node| shown(&node))
    }

    #[test]
    fn services_are_merged_by_the_rules_of_compose() {
        for (below, above, expected) in [
            ("{command: [a, b], image: x}", "{command: [c]}", "{command:[c] image:x}"),
            ("{environment: [A=1, B=2]}", "{environment: {B: 3, C: }}", "{environment:{A:1 B:3 C:~}}"),
            ("{ports: ['80:80']}", "{ports: ['80:80', '81:81']}", "{ports:[80:80 81:81]}"),
            (
                "{depends_on: [db]}",
                "{depends_on: {db: {condition: service_healthy}}}",
                "{depends_on:{db:{condition:service_healthy}}}",
            ),
            ("{dns: 1.1.1.1}", "{dns: [8.8.8.8]}", "{dns:[1.1.1.1 8.8.8.8]}"),
            (
                "{extra_hosts: {a: 1.2.3.4}}",
                "{extra_hosts: ['b:host-gateway']}",
                "{extra_hosts:[a:1.2.3.4 b:host-gateway]}",
            ),
            (
                "{logging: {driver: syslog, options: {a: b}}}",
                "{logging: {driver: gelf}}",
                "{logging:{driver:gelf}}",
            ),
            (
                "{logging: {driver: x, options: {a: b}}}",
                "{logging: {options: {c: d}}}",
                "{logging:{driver:x options:{a:b c:d}}}",
            ),
            (
                "{healthcheck: {test: [CMD, a], interval: 5s}}",
                "{healthcheck: {test: b}}",
                "{healthcheck:{test:b interval:5s}}",
            ),
            ("{ports: [1], restart: always}", "{ports: !reset [], restart: }", "{restart:~}"),
            ("{ports: [1]}", "{ports: !override [2]}", "{ports:[2]}"),
            ("{volumes: [a]}", "{volumes: }", "{volumes:[a]}"),
        ] {
            assert_eq!(merged(below, above), expected, "{below} < {above}");
        }
        assert_eq!(merged("{a: 1}", "!reset {}"), "gone");
        let alone = settled(read("{ports: !reset [], x: [a, !reset b]}")).map(|node| shown(&node));
        assert_eq!(alone.as_deref(), Some("{x:[a]}"));
    }
}
