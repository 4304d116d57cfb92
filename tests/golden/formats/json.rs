//! The formats that have a JSON Schema: the client API and the job file.

use proto::api::{self, Operation, Registry};
use schemars::SchemaGenerator;
use serde_json::Value;

use super::{Lines, REQUIRED, assert_frozen};

/// Returns the elements of a list, or a single value as one element.
fn elements(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(all) => all,
        one => std::slice::from_ref(one),
    }
}

fn describe(path: &str, schema: &Value, suffix: &str, lines: &mut Lines) {
    for kind in ["type", "$ref"].iter().flat_map(|key| elements(&schema[key])).filter_map(Value::as_str) {
        if kind != "null" {
            lines.insert(format!("{path}: {}{suffix}", kind.trim_start_matches("#/$defs/")));
        }
    }
    for word in ["enum", "const"].iter().flat_map(|key| elements(&schema[key])) {
        lines.insert(format!("{path}: {word}"));
    }
    for (name, property) in schema["properties"].as_object().into_iter().flatten() {
        let is_required = elements(&schema["required"]).iter().any(|required| required == name);
        describe(&format!("{path}.{name}"), property, if is_required { REQUIRED } else { "" }, lines);
    }
    for (key, step) in [("items", "[]"), ("prefixItems", "[]"), ("additionalProperties", "{}")] {
        for inner in elements(&schema[key]) {
            describe(&format!("{path}{step}"), inner, "", lines);
        }
    }
    for mut choice in ["anyOf", "oneOf"].iter().flat_map(|key| elements(&schema[key])).cloned() {
        // The key that names a variant is required only in that variant.
        choice["required"] = Value::Null;
        describe(path, &choice, suffix, lines);
    }
}

#[derive(Default)]
struct Operations {
    generator: SchemaGenerator,
    lines: Lines,
}

impl<O: Operation> Registry<O> for Operations {
    fn add(&mut self) {
        self.lines.extend(O::HTTP.map(|route| format!("{}: {} {}", O::RPC, route.method, route.path)));
        for (part, schema) in [
            ("query", self.generator.subschema_for::<O::Query>()),
            ("body", self.generator.subschema_for::<O::Body>()),
            ("response", self.generator.subschema_for::<O::Response>()),
        ] {
            describe(&format!("{} {part}", O::RPC), schema.as_value(), "", &mut self.lines);
        }
    }
}

#[test]
fn client_api_is_frozen() {
    let mut all = Operations::default();
    api::alerts::register(&mut all);
    api::cluster::register(&mut all);
    api::ingress::register(&mut all);
    api::jobs::register(&mut all);
    api::nodes::register(&mut all);
    api::secrets::register(&mut all);
    api::streams::register(&mut all);
    api::tokens::register(&mut all);
    all.generator.subschema_for::<proto::error::Error>();
    for (name, schema) in all.generator.definitions() {
        describe(name, schema, "", &mut all.lines);
    }
    assert_frozen("api", &all.lines);
}

#[test]
fn job_file_keys_are_frozen() {
    let mut lines = Lines::new();
    for (name, schema) in jobspec::jobfile::schema()["$defs"].as_object().unwrap() {
        describe(name, schema, "", &mut lines);
    }
    assert_frozen("job-file", &lines);
}
