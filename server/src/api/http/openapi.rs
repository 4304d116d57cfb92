//! Generates the OpenAPI 3.1 document from the route table and the view types.

use std::sync::LazyLock;

use axum::Json;
use proto::api::{Access, Mode};
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use super::extract::NoParameters;
use crate::api::routes::{Endpoint, ResponseBody, endpoints};

static DOCUMENT: LazyLock<Value> = LazyLock::new(document);

pub(crate) async fn show(_: NoParameters) -> Json<Value> {
    Json(DOCUMENT.clone())
}

fn document() -> Value {
    let settings = SchemaSettings::draft2020_12().with(|settings| {
        settings.definitions_path = "/components/schemas".into();
        settings.meta_schema = None;
    });
    // Responses use the serialization schema and request bodies the deserialization schema. They share no
    // types.
    let mut responses = settings.clone().for_serialize().into_generator();
    let mut requests = settings.for_deserialize().into_generator();
    let error = responses.subschema_for::<proto::error::Error>();
    let mut paths: Map<String, Value> = Map::new();
    for endpoint in endpoints() {
        let path = paths.entry(endpoint.path).or_insert_with(|| json!({}));
        path[endpoint.method] = operation(&endpoint, &mut requests, &mut responses, &json!(error));
    }
    let mut schemas = responses.take_definitions(true);
    schemas.extend(requests.take_definitions(true));
    let schemas: Map<String, Value> =
        schemas.into_iter().flat_map(|(name, schema)| split_enum(name, schema)).collect();

    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "minijob",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Within v1, fields are only ever added. Clients must ignore unknown fields.",
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        },
        "security": [{ "token": [] }],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
    })
}

/// Rewrites the schema of an enum in the form that client generators support: one `enum` of all variants without data, and
/// a named schema for each other variant. Returns any other schema unchanged.
fn split_enum(name: String, mut schema: Value) -> Vec<(String, Value)> {
    let Some(Value::Array(variants)) = schema.get("oneOf").cloned() else { return vec![(name, schema)] };

    let mut description = schema["description"].as_str().unwrap_or_default().to_owned();
    let mut words = Vec::new();
    let mut parts = Vec::new();
    for variant in variants {
        if let Some(word) = variant["const"].as_str() {
            description.extend(variant["description"].as_str().map(|text| format!("\n- `{word}`: {text}")));
            words.push(json!(word));
        } else if let Some(undocumented) = variant["enum"].as_array() {
            words.extend_from_slice(undocumented);
        } else {
            let tag = variant["required"][0].as_str().unwrap_or_default();
            parts.push((format!("{name}{}", pascal_case(tag)), variant));
        }
    }

    let strings = json!({ "type": "string", "enum": words, "description": description });
    if parts.is_empty() {
        return vec![(name, strings)];
    }
    if !words.is_empty() {
        parts.push((format!("{name}Name"), strings));
    }

    schema["oneOf"] =
        parts.iter().map(|(part, _)| json!({ "$ref": format!("#/components/schemas/{part}") })).collect();
    parts.push((name, schema));
    parts
}

fn operation(
    endpoint: &Endpoint,
    requests: &mut SchemaGenerator,
    responses: &mut SchemaGenerator,
    error: &Value,
) -> Value {
    let mut parameters: Vec<Value> = path_params(endpoint.path).map(in_path).collect();
    parameters.extend(query_params(endpoint));
    if endpoint.mode == Mode::LeaderRead {
        let description = "Read this server's own state, which may be out of date but needs no leader.";
        parameters.push(in_query("stale", &json!({ "type": "boolean", "description": description })));
    }

    let failure =
        json!({ "description": "an error", "content": { "application/json": { "schema": error } } });

    let mut operation = json!({
        "operationId": operation_id(endpoint),
        "summary": endpoint.summary,
        "parameters": parameters,
        "responses": {
            "200": { "description": endpoint.summary, "content": content(&endpoint.response, responses) },
            "4XX": failure,
            "5XX": failure,
        },
    });
    if let Some(body) = endpoint.body {
        let content = json!({ "application/json": { "schema": body(requests) } });
        operation["requestBody"] = json!({ "required": true, "content": content });
    }
    if endpoint.access == Access::Public {
        operation["security"] = json!([]);
    }
    operation
}

fn content(response: &ResponseBody, responses: &mut SchemaGenerator) -> Value {
    match response {
        ResponseBody::Json(schema) => json!({ "application/json": { "schema": schema(responses) } }),
        ResponseBody::Events(schema) => json!({
            "application/json": { "schema": schema(responses) },
            "application/x-ndjson": { "schema": { "type": "string" } },
        }),
        ResponseBody::Text(kind) => json!({ *kind: { "schema": { "type": "string" } } }),
        ResponseBody::Object => json!({ "application/json": { "schema": { "type": "object" } } }),
    }
}

fn path_params(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'))
}

fn in_path(name: &str) -> Value {
    json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } })
}

pub(in crate::api) fn query_params(endpoint: &Endpoint) -> Vec<Value> {
    let schema = json!(endpoint.query.map(|schema| schema(&mut SchemaGenerator::default())));
    let fields = schema["properties"].as_object().into_iter().flatten();
    fields.map(|(name, field)| in_query(name, field)).collect()
}

fn in_query(name: &str, field: &Value) -> Value {
    // The declarations do not repeat the descriptions of the parameters that many operations have.
    let description = match name {
        "namespace" => "The namespace. Defaults to the token's namespace, or else `default`.",
        "wait" => "How long to wait for a state newer than `revision`, such as `30s`.",
        "revision" => "The revision that the client has already seen. Used with `wait`.",
        _ => field["description"].as_str().unwrap_or_default(),
    };
    // An optional field has the types `[TYPE, "null"]`.
    let kind = field["type"].get(0).unwrap_or(&field["type"]);
    json!({ "name": name, "in": "query", "description": description, "schema": { "type": kind } })
}

/// Derives an operation ID such as `getJobsNameHistory` from the method and path.
fn operation_id(endpoint: &Endpoint) -> String {
    format!("{}{}", endpoint.method, pascal_case(endpoint.path.trim_start_matches("/v1")))
}

fn pascal_case(text: &str) -> String {
    let mut joined = String::new();
    for word in text.split(|c: char| !c.is_ascii_alphanumeric()) {
        let mut chars = word.chars();
        joined.extend(chars.next().map(|first| first.to_ascii_uppercase()));
        joined.push_str(chars.as_str());
    }
    joined
}
