//! The JSON Schema of a job file, generated from the parser's key tables.

use proto::names::MAX_NAME_LEN;
use serde_json::{Map, Value, json};

use super::keys::{Key, Level, Shape};
use crate::jobfile::file::JOBS_PER_FILE;

/// Returns the JSON Schema (draft 2020-12) of a job file, for editors.
#[must_use]
pub fn schema() -> Value {
    let mut definitions = Map::new();
    for level in Level::ALL.iter().copied().filter(|level| *level != Level::Job) {
        definitions.insert(title(level), table(&[level], &[]));
    }
    definitions.insert("short".into(), table(&[Level::Job, Level::Group, Level::Task], &["tasks", "groups"]));
    definitions.insert("tasks".into(), table(&[Level::Job, Level::Group], &["groups"]));
    definitions.insert("full".into(), table(&[Level::Job], &[]));
    definitions.insert("one".into(), job_schema());
    let jobs = json!({
        "type": "object",
        "properties": {"jobs": {
            "description": "Several jobs; all are validated before any is submitted",
            "type": "array", "minItems": 1, "maxItems": JOBS_PER_FILE, "items": {"$ref": "#/$defs/one"},
        }},
        "additionalProperties": false,
    });
    json!({
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "minijob job file",
        "type": "object",
        "if": {"required": ["jobs"]},
        "then": jobs,
        "else": {"$ref": "#/$defs/one"},
        "$defs": definitions,
    })
}

/// Returns the schema of one job. The keys that are present select its form.
fn job_schema() -> Value {
    json!({
        "if": {"required": ["groups"]},
        "then": {"$ref": "#/$defs/full", "required": ["name"]},
        "else": {
            "if": {"required": ["tasks"]},
            "then": {"$ref": "#/$defs/tasks", "required": ["name"]},
            "else": {"$ref": "#/$defs/short", "required": ["name"], "anyOf": [{"required": ["command"]}, {"required": ["image"]}, {"required": ["build"]}]},
        },
    })
}

/// Returns a level's name under `$defs`: the last word of its name in messages.
pub(super) fn title(level: Level) -> String {
    let word = level.owner().rsplit(' ').next().unwrap_or_default();
    word.trim_matches('`').to_owned()
}

/// Returns the schema of a mapping with the keys of `levels`, except those in `without`.
fn table(levels: &[Level], without: &[&str]) -> Value {
    let keys = levels.iter().flat_map(|level| level.keys()).filter(|key| !without.contains(&key.name));
    let mut properties = Map::new();
    for key in keys {
        properties.entry(key.name).or_insert_with(|| property(key));
    }
    json!({"type": ["object", "null"], "properties": properties, "additionalProperties": false})
}

fn property(key: &Key) -> Value {
    let mut value = or_null(shape_schema(&key.shape));
    value["description"] = key.description.into();
    value
}

/// Also allows null, which is equivalent to omitting the key. A `$ref` points to a mapping that already
/// allows null.
fn or_null(mut value: Value) -> Value {
    if let Some(choices) = value.get_mut("anyOf").and_then(Value::as_array_mut) {
        choices.push(json!({"type": "null"}));
    } else if let Some(kind) = value.get_mut("type") {
        let mut kinds = kind.as_array().cloned().unwrap_or_else(|| vec![kind.clone()]);
        kinds.push(json!("null"));
        *kind = kinds.into();
    }
    value
}

fn shape_schema(shape: &Shape) -> Value {
    match shape {
        Shape::Name => or_variable(json!({
            "type": ["string", "integer"], "pattern": "^[a-z0-9]([a-z0-9-]*[a-z0-9])?$", "maxLength": MAX_NAME_LEN,
        })),
        Shape::Text => json!({"type": ["string", "number", "boolean"]}),
        Shape::Integer(range) => {
            or_variable(json!({"type": "integer", "minimum": range.start(), "maximum": range.end()}))
        }
        Shape::Time => pattern("^[0-9.]+(ms|s|m|h|d)$", "5s"),
        Shape::Size => pattern("^[0-9.]+([kKMGT]i?)?B$", "256MiB"),
        Shape::Cpu => or_variable(json!({
            "anyOf": [{"type": "number"}, {"type": "string", "pattern": "^[0-9.]+m?$"}], "examples": ["500m"],
        })),
        Shape::Percent => pattern("^[0-9]{1,3}%$", "10%"),
        Shape::Bool => or_variable(json!({"type": "boolean"})),
        Shape::Keywords(words) => or_variable(json!({ "enum": words })),
        Shape::Mode => or_variable(json!({
            "anyOf": [{"type": "integer"}, {"type": "string", "pattern": "^(0o)?[0-7]{3,4}$"}], "examples": ["0644"],
        })),
        Shape::List(of) => json!({"type": "array", "items": shape_schema(of)}),
        Shape::Map(of) => json!({"type": "object", "additionalProperties": or_null(shape_schema(of))}),
        Shape::Section(level) => json!({"$ref": format!("#/$defs/{}", title(*level))}),
        Shape::Either(one, other) => json!({"anyOf": [shape_schema(one), shape_schema(other)]}),
    }
}

fn pattern(pattern: &str, example: &str) -> Value {
    or_variable(json!({"type": "string", "pattern": pattern, "examples": [example]}))
}

/// Also allows a `${var.NAME}` reference, which can replace any scalar.
fn or_variable(value: Value) -> Value {
    json!({"anyOf": [value, {"type": "string", "pattern": "\\$\\{var\\."}]})
}
