//! Adds and removes channels in the text of an alert file.

use serde_json::{Map, Value as Json, json};

use crate::yaml::{self, Diagnostics, Node, Value};

/// Returns `text` with the channel added or replaced. If the file has rules and none of them uses the
/// channel, a catch-all rule is added for it. Key order is preserved, but comments are lost.
///
/// # Errors
/// Fails if `text` is not valid YAML.
pub fn with_channel(text: &str, name: &str, channel: Json) -> Result<String, Diagnostics> {
    let mut file = parse_to_json(text)?;
    let channels = file.entry("channels").or_insert_with(|| json!({}));
    if !channels.is_object() {
        *channels = json!({});
    }
    channels[name] = channel;
    let uses_channel =
        |rule: &Json| rule.get("channels").is_none_or(|channels| names(channels).any(|known| known == name));
    if let Some(Json::Array(rules)) = file.get_mut("rules")
        && !rules.is_empty()
        && !rules.iter().any(uses_channel)
    {
        rules.push(json!({ "channels": [name] }));
    }
    Ok(to_yaml(&Json::Object(file)))
}

/// Returns `text` with a heartbeat to `url`. An existing heartbeat keeps its interval.
///
/// # Errors
/// Fails if `text` is not valid YAML.
pub fn with_heartbeat(text: &str, url: &str) -> Result<String, Diagnostics> {
    let mut file = parse_to_json(text)?;
    let every = file.get("heartbeat").and_then(|it| it.get("every")).cloned().unwrap_or_else(|| json!("1m"));
    file.insert("heartbeat".to_owned(), json!({ "url": url, "every": every }));
    Ok(to_yaml(&Json::Object(file)))
}

/// Returns `text` without the channel, or `None` if the channel does not exist. The channel is also removed
/// from the rules and the escalation, which are dropped if they have no other channel.
///
/// # Errors
/// Fails if `text` is not valid YAML.
pub fn without_channel(text: &str, name: &str) -> Result<Option<String>, Diagnostics> {
    let mut file = parse_to_json(text)?;
    let channels = file.get_mut("channels").and_then(Json::as_object_mut);
    if channels.and_then(|channels| channels.remove(name)).is_none() {
        return Ok(None);
    }
    let remove_from = |owner: &mut Json, key: &str| {
        let Some(named) = owner.get(key) else { return true };
        let remaining: Vec<Json> = names(named).filter(|known| *known != name).map(Json::from).collect();
        let has_remaining = !remaining.is_empty();
        owner[key] = Json::Array(remaining);
        has_remaining
    };
    if let Some(Json::Array(rules)) = file.get_mut("rules") {
        rules.retain_mut(|rule| remove_from(rule, "channels"));
        if rules.is_empty() {
            file.remove("rules");
        }
    }
    if file.get_mut("escalate").is_some_and(|escalate| !remove_from(escalate, "to")) {
        file.remove("escalate");
    }
    Ok(Some(to_yaml(&Json::Object(file))))
}

fn parse_to_json(text: &str) -> Result<Map<String, Json>, Diagnostics> {
    yaml::read("alerts.yml", text, |_, root| match root.map(to_json) {
        Some(Json::Object(file)) => file,
        _ => Map::new(),
    })
}

/// Iterates over a list of names, or over a single name.
fn names(value: &Json) -> impl Iterator<Item = &str> {
    let list = value.as_array().into_iter().flatten().filter_map(Json::as_str);
    value.as_str().into_iter().chain(list)
}

#[must_use]
pub fn to_yaml(file: &Json) -> String {
    let mut out = String::new();
    write(&mut out, file, 0);
    out
}

/// Converts a YAML node to JSON. Unquoted integers and booleans keep their type, and all other scalars become
/// strings.
fn to_json(node: &Node) -> Json {
    match &node.value {
        Value::Null => Json::Null,
        Value::Text { text, quoted: false } => {
            // Keep `007` and `+7` as strings, because a conversion would change their spelling.
            let digits = text.trim_start_matches('-');
            let is_as_written = digits == "0" || !digits.starts_with(['0', '+']);
            let plain = text.parse::<i64>().map(Json::from).ok().filter(|_| is_as_written);
            plain.unwrap_or_else(|| match text.as_str() {
                "true" => Json::Bool(true),
                "false" => Json::Bool(false),
                _ => Json::from(text.as_str()),
            })
        }
        Value::Text { text, .. } => Json::from(text.as_str()),
        Value::List(items) => items.iter().map(|item| to_json(item)).collect(),
        Value::Map(pairs) => {
            pairs.iter().map(|(key, value)| (key.as_text().unwrap_or_default(), to_json(value))).collect()
        }
    }
}

/// Writes the first two levels in block style and deeper levels as JSON, which is valid YAML.
fn write(out: &mut String, value: &Json, depth: usize) {
    let indent = "  ".repeat(depth);
    match value {
        Json::Object(map) if depth < 2 && !map.is_empty() => {
            for (key, value) in map {
                let is_block = match value {
                    Json::Object(map) => depth < 1 && !map.is_empty(),
                    Json::Array(items) => depth < 1 && !items.is_empty(),
                    _ => false,
                };
                let shown = if proto::names::is_name(&key.replace('_', "-")) {
                    key.clone()
                } else {
                    Json::from(key.as_str()).to_string()
                };
                out.push_str(&format!("{indent}{shown}:"));
                if is_block {
                    out.push('\n');
                    write(out, value, depth + 1);
                } else {
                    out.push_str(&format!(" {value}\n"));
                }
            }
        }
        Json::Array(items) => items.iter().for_each(|item| out.push_str(&format!("{indent}- {item}\n"))),
        other => out.push_str(&format!("{indent}{other}\n")),
    }
}
