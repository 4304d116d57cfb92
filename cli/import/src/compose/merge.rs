//! Compose's merge rules for override files and `extends`.

use super::value::{Key, MergeMode, Node, Value};

/// Lists that an override replaces instead of extending.
const REPLACED_LISTS: [&str; 3] = ["command", "entrypoint", "test"];

/// Keys that accept a mapping or a list of `KEY=VALUE`.
const KEY_VALUE_LISTS: [&str; 6] = ["environment", "labels", "annotations", "sysctls", "args", "driver_opts"];

/// Keys that accept a mapping or a list of names.
const NAME_LISTS: [&str; 2] = ["depends_on", "networks"];

/// Keys that accept a list or a single string.
const STRING_OR_LIST: [&str; 6] = ["env_file", "dns", "dns_search", "dns_opt", "tmpfs", "label_file"];

/// Converts the short syntax of a service to the long syntax, so that the two can be merged.
pub(super) fn normalize(service: &mut Node) {
    let Value::Map(entries) = &mut service.value else { return };
    for (key, node) in entries {
        let name = key.text.as_str();
        if name == "deploy" || name == "build" {
            if name == "build" && node.text().is_some() {
                let context = Key { text: "context".into(), at: node.at };
                node.value = Value::Map(vec![(context, Node::new(node.at, node.value.clone()))]);
            }
            normalize(node);
            continue;
        }
        node.value = match std::mem::replace(&mut node.value, Value::Null) {
            Value::List(items) if KEY_VALUE_LISTS.contains(&name) => key_values_to_map(items),
            Value::List(items) if NAME_LISTS.contains(&name) => names_to_map(items),
            Value::Text(text) if STRING_OR_LIST.contains(&name) => {
                Value::List(vec![Node::new(node.at, Value::Text(text))])
            }
            Value::Map(pairs) if name == "extra_hosts" => hosts_to_list(pairs),
            other => other,
        };
    }
}

/// Converts `[A=b, C]` to `{A: b, C: }`. A list with non-string items is left unchanged and rejected later.
fn key_values_to_map(items: Vec<Node>) -> Value {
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

fn names_to_map(items: Vec<Node>) -> Value {
    match key_values_to_map(items) {
        // Names cannot contain `=`, so any value after one is dropped.
        Value::Map(entries) => Value::Map(
            entries.into_iter().map(|(key, node)| (key, Node::new(node.at, Value::Null))).collect(),
        ),
        other => other,
    }
}

/// Converts `{name: address}` to `[name:address]`. A name may have several addresses.
fn hosts_to_list(pairs: Vec<(Key, Node)>) -> Value {
    let mut items = Vec::new();
    for (key, node) in pairs {
        let entry = |address: &str| Value::Text(format!("{}:{address}", key.text));
        match &node.value {
            Value::Text(address) => items.push(Node::new(node.at, entry(address))),
            Value::List(addresses) => {
                items.extend(addresses.iter().filter_map(|it| Some(Node::new(it.at, entry(it.text()?)))));
            }
            _ => items.push(node),
        }
    }
    Value::List(items)
}

/// Merges `overlay` over `base`. Returns `None` if the overlay is tagged `!reset`. `key` is the key of both
/// values.
pub(super) fn merge(base: Node, overlay: Node, key: &str) -> Option<Node> {
    match overlay.merge_mode {
        MergeMode::Reset => return None,
        MergeMode::Override => return apply_resets(overlay),
        MergeMode::Merge => {}
    }
    let driver = |node: &Node| node.get("driver").and_then(Node::text).map(str::to_owned);
    // The options of one logging driver do not apply to another.
    let changes_driver = key == "logging" && driver(&base).zip(driver(&overlay)).is_some_and(|(a, b)| a != b);
    let value = match (base.value, overlay.value) {
        (value, Value::Null) if !REPLACED_LISTS.contains(&key) => return Some(Node { value, ..base }),
        (Value::Map(mut lower), Value::Map(upper)) if !changes_driver => {
            if KEY_VALUE_LISTS.contains(&key) {
                // In these mappings, a name without a value also replaces the earlier value.
                lower.retain(|(old, _)| upper.iter().all(|(new, _)| new.text != old.text));
            }
            Value::Map(merge_entries(lower, upper))
        }
        (Value::List(lower), Value::List(upper)) if !REPLACED_LISTS.contains(&key) => {
            Value::List(merge_items(lower, upper))
        }
        (_, value) => value,
    };
    apply_resets(Node::new(overlay.at, value))
}

fn merge_entries(mut lower: Vec<(Key, Node)>, upper: Vec<(Key, Node)>) -> Vec<(Key, Node)> {
    for (key, overlay) in upper {
        let Some(at) = lower.iter().position(|(old, _)| old.text == key.text) else {
            lower.push((key, overlay));
            continue;
        };
        let (_, base) = lower.remove(at);
        if let Some(merged) = merge(base, overlay, &key.text) {
            lower.insert(at, (key, merged));
        }
    }
    lower
}

/// Concatenates two lists, skipping duplicate strings.
fn merge_items(mut lower: Vec<Node>, upper: Vec<Node>) -> Vec<Node> {
    for item in upper {
        if item.text().is_none_or(|text| lower.iter().all(|old| old.text() != Some(text))) {
            lower.push(item);
        }
    }
    lower
}

/// Removes the remaining `!reset` nodes and clears all merge tags.
pub(super) fn apply_resets(mut node: Node) -> Option<Node> {
    if node.merge_mode == MergeMode::Reset {
        return None;
    }
    node.merge_mode = MergeMode::Merge;
    node.value = match node.value {
        Value::Map(entries) => Value::Map(
            entries.into_iter().filter_map(|(key, node)| Some((key, apply_resets(node)?))).collect(),
        ),
        Value::List(items) => Value::List(items.into_iter().filter_map(apply_resets).collect()),
        other => other,
    };
    Some(node)
}

#[cfg(test)]
mod tests {
    use jobspec::yaml;

    use super::super::value::{TAGS, from_yaml};
    use super::*;

    fn read(text: &str) -> Node {
        let read = yaml::read_with("x.yml", text, &Default::default(), &TAGS, |_, root| {
            from_yaml(root.expect("not empty"), 0, &mut |_, message, _| panic!("{message}"))
        });
        let mut node = read.expect("YAML");
        normalize(&mut node);
        node
    }

    /// Formats a value on one line.
    fn render(node: &Node) -> String {
        match &node.value {
            Value::Null => "~".into(),
            Value::Text(text) => text.clone(),
            Value::List(items) => format!("[{}]", items.iter().map(render).collect::<Vec<_>>().join(" ")),
            Value::Map(entries) => {
                let entries = entries.iter().map(|(key, node)| format!("{}:{}", key.text, render(node)));
                format!("{{{}}}", entries.collect::<Vec<_>>().join(" "))
            }
        }
    }

    fn merged(base: &str, overlay: &str) -> String {
        merge(read(base), read(overlay), "web").map_or_else(|| "gone".to_owned(), |node| render(&node))
    }

    #[test]
    fn services_follow_compose_merge_rules() {
        for (base, overlay, expected) in [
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
            ("{ports: [1], restart: always}", "{ports: !reset [], restart: }", "{restart:always}"),
            ("{ports: [1]}", "{ports: !override [2]}", "{ports:[2]}"),
            ("{volumes: [a]}", "{volumes: }", "{volumes:[a]}"),
        ] {
            assert_eq!(merged(base, overlay), expected, "{base} < {overlay}");
        }
        assert_eq!(merged("{a: 1}", "!reset {}"), "gone");
        let alone = apply_resets(read("{ports: !reset [], x: [a, !reset b]}")).map(|node| render(&node));
        assert_eq!(alone.as_deref(), Some("{x:[a]}"));
    }
}
