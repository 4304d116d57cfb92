//! Another channel in the text of a file.

use serde_json::{Map, Value as Json, json};

use crate::yaml::{self, Diagnostics, Node, Value};

/// Returns the text with another channel, or with this one in the place of one of that name. Where there are rules and none is for it, it gets one: everything that
/// lasts. The order stays, comments do not.
///
/// # Errors
/// When the text cannot be read.
pub fn with_channel(text: &str, name: &str, channel: Json) -> Result<String, Diagnostics> {
    let mut file = tree(text)?;
    let channels = file.entry("channels").or_insert_with(|| json!({}));
    if !channels.is_object() {
        *channels = json!({});
    }
    channels[name] = channel;
    let is_for_it =
        |rule: &Json| rule.get("channels").is_none_or(|channels| names(channels).any(|known| known == name));
    if let Some(Json::Array(rules)) = file.get_mut("rules")
        && !rules.is_empty()
        && !rules.iter().any(is_for_it)
    {
        rules.push(json!({ "channels": [name] }));
    }
    Ok(written(&Json::Object(file)))
}

/// Returns the text without a channel, also where rules name it; a rule that was for it alone goes with it. None: there is no such channel.
///
/// # Errors
/// When the text cannot be read.
pub fn without_channel(text: &str, name: &str) -> Result<Option<String>, Diagnostics> {
    let mut file = tree(text)?;
    let channels = file.get_mut("channels").and_then(Json::as_object_mut);
    if channels.and_then(|channels| channels.remove(name)).is_none() {
        return Ok(None);
    }
    let leave = |owner: &mut Json, key: &str| {
        let Some(named) = owner.get(key) else { return true };
        let left: Vec<Json> = names(named).filter(|known| *known != name).map(Json::from).collect();
        let is_left = !left.is_empty();
        owner[key] = Json::Array(left);
        is_left
    };
    if let Some(Json::Array(rules)) = file.get_mut("rules") {
        rules.retain_mut(|rule| leave(rule, "channels"));
        if rules.is_empty() {
            file.remove("rules");
        }
    }
    if file.get_mut("escalate").is_some_and(|escalate| !leave(escalate, "to")) {
        file.remove("escalate");
    }
    Ok(Some(written(&Json::Object(file))))
}

fn tree(text: &str) -> Result<Map<String, Json>, Diagnostics> {
    yaml::read("alerts.yml", text, |_, root| match root.map(json_of) {
        Some(Json::Object(file)) => file,
        _ => Map::new(),
    })
}

/// The names in a list, or the one that stands for itself.
fn names(value: &Json) -> impl Iterator<Item = &str> {
    let list = value.as_array().into_iter().flatten().filter_map(Json::as_str);
    value.as_str().into_iter().chain(list)
}

/// Writes a file of which the parts are known.
#[must_use]
pub fn written(file: &Json) -> String {
    let mut out = String::new();
    write(&mut out, file, 0);
    out
}

/// Everything is a text but what is written as a number or a truth.
fn json_of(node: &Node) -> Json {
    match &node.value {
        Value::Null => Json::Null,
        Value::Text { text, quoted: false } => {
            // `007` and `+7` are texts to whoever wrote them.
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
        Value::List(items) => items.iter().map(|item| json_of(item)).collect(),
        Value::Map(pairs) => {
            Json::Object(pairs.iter().map(|(key, value)| (key_text(key), json_of(value))).collect())
        }
    }
}

fn key_text(node: &Node) -> String {
    match &node.value {
        Value::Text { text, .. } => text.clone(),
        _ => String::new(),
    }
}

/// The first two levels as blocks, what is deeper as JSON, which is YAML.
fn write(out: &mut String, value: &Json, depth: usize) {
    let lead = "  ".repeat(depth);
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
                out.push_str(&format!("{lead}{shown}:"));
                if is_block {
                    out.push('\n');
                    write(out, value, depth + 1);
                } else {
                    out.push_str(&format!(" {value}\n"));
                }
            }
        }
        Json::Array(items) => items.iter().for_each(|item| out.push_str(&format!("{lead}- {item}\n"))),
        other => out.push_str(&format!("{lead}{other}\n")),
    }
}
