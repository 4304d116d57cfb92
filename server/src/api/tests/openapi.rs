//! Checks that the OpenAPI document is complete and accurate.

use std::collections::BTreeSet;

use proto::api::Mode;
use serde_json::Value;

use super::rig::Rig;
use crate::api::http::openapi::query_params;
use crate::api::routes::endpoints;

/// Calls `visit` with every value in a document and its path.
fn walk(value: &Value, at: &str, visit: &mut impl FnMut(&str, &Value)) {
    visit(at, value);
    match value {
        Value::Object(map) => map.iter().for_each(|(key, value)| walk(value, &format!("{at}/{key}"), visit)),
        Value::Array(list) => list.iter().for_each(|value| walk(value, at, visit)),
        _ => {}
    }
}

async fn document(rig: &Rig) -> Value {
    let response = rig.request("GET /v1/openapi.json").await;
    assert_eq!(response.status, 200, "{response:?}");
    response.json()
}

/// Builds a request line for a route, with placeholders filled in.
fn request(method: &str, path: &str) -> String {
    let path = path.replace("{name}", "none").replace("{id}", "none").replace("{target}", "none");
    format!("{} {path}", method.to_uppercase())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn document_lists_exactly_the_routes() {
    let rig = Rig::leading().await;
    let document = document(&rig).await;
    let paths = document["paths"].as_object().expect("paths");
    let mut documented = BTreeSet::new();
    for (path, methods) in paths {
        for method in methods.as_object().expect("methods").keys() {
            documented.insert((method.clone(), path.clone()));
            let response = rig.request(&request(method, path)).await;
            assert!(!response.body.contains("path `/"), "{method} {path}: {response:?}");
            assert!(!response.body.contains("is not supported for"), "{method} {path}: {response:?}");
        }
        for method in ["get", "post", "delete", "put", "patch"] {
            if methods.get(method).is_none() {
                let response = rig.request(&request(method, path)).await;
                assert_eq!(response.status, 405, "{method} {path} is not documented: {response:?}");
            }
        }
    }
    let table = endpoints().map(|one| (one.method.to_owned(), one.path.to_owned()));
    assert_eq!(documented, table.collect());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn document_is_valid_openapi() {
    let rig = Rig::leading().await;
    let document = document(&rig).await;
    assert_eq!(document["openapi"], "3.1.0");
    assert!(document["info"]["title"].is_string() && document["info"]["version"].is_string());
    walk(&document, "#", &mut |at, value| {
        if let Some(target) = value.get("$ref").and_then(Value::as_str) {
            let pointer = target.strip_prefix('#').unwrap_or_else(|| panic!("{at}: {target}"));
            assert!(document.pointer(pointer).is_some(), "{at}: {target} is not there");
        }
    });
    for name in document["components"]["schemas"].as_object().expect("schemas").keys() {
        assert!(!name.ends_with(char::is_numeric), "{name} is numbered, because two types have its name");
    }

    let mut ids = BTreeSet::new();
    for (path, methods) in document["paths"].as_object().expect("paths") {
        for (method, operation) in methods.as_object().expect("methods") {
            let id = operation["operationId"].as_str().expect("an id");
            assert!(ids.insert(id.to_owned()), "{id} is there twice");
            assert!(operation["responses"]["200"]["description"].is_string(), "{method} {path}");
            let parameters = operation["parameters"].as_array().expect("parameters");
            let names: BTreeSet<_> =
                parameters.iter().map(|one| (one["in"].as_str(), one["name"].as_str())).collect();
            assert_eq!(names.len(), parameters.len(), "{method} {path}: a parameter is there twice");
            let in_path = parameters.iter().filter(|one| one["in"] == "path").count();
            assert_eq!(in_path, path.matches('{').count(), "{method} {path}");
            assert_eq!(operation["requestBody"].is_object(), method == "post", "{method} {path}");
        }
    }
    let required = document["components"]["schemas"]["JobStatus"]["required"].to_string();
    assert!(required.contains("\"groups\"") && !required.contains("\"down_since\""), "{required}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn documented_query_parameters_are_accepted() {
    let rig = Rig::leading().await;
    for endpoint in endpoints() {
        let params = query_params(&endpoint);
        for param in &params {
            let name = param["name"].as_str().unwrap();
            assert_ne!(param["description"], "", "{}: {name}", endpoint.path);
            let value = match (name, param["schema"]["type"].as_str().unwrap()) {
                ("request_id", _) => "000000000000000000000000000000ff",
                ("wait" | "since" | "until" | "step", "string") => "1ms",
                ("at", _) => "2026-01-01T00:00:00Z",
                ("follow", _) => "false",
                (_, "integer") => "1",
                (_, "boolean") => "true",
                _ => "default",
            };
            let query = format!("{}?{name}={value}", request(endpoint.method, endpoint.path));
            let response = rig.request(&query).await;
            assert!(!response.body.contains("query string"), "{query}: {response:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_endpoint_refuses_the_parameters_that_it_does_not_document() {
    let rig = Rig::leading().await;
    let head = ["Host: localhost", "Content-Type: application/json", &rig.bearer()];

    for endpoint in endpoints() {
        let request = request(endpoint.method, &endpoint.path.replace("{id}", "1"));
        let documented = query_params(&endpoint);
        let stale = (endpoint.mode == Mode::LeaderWrite).then_some("stale");

        for name in ["dry_run", "namespace"].into_iter().chain(stale) {
            if documented.iter().all(|param| param["name"] != name) {
                let response = rig.send(&format!("{request}?{name}=true"), &head, "").await;
                assert!(
                    response.body.contains(&format!("unknown field `{name}`")),
                    "{request}: {response:?}"
                );
            }
        }

        if endpoint.query.is_some() {
            let response = rig.send(&request, &head, r#"{"pretend": true}"#).await;
            let expected =
                if endpoint.method == "post" { "unknown field `pretend`" } else { "takes no body" };
            assert!(response.body.contains(expected), "{request}: {response:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_endpoint_rejects_unauthenticated_requests() {
    let rig = Rig::leading().await;
    for endpoint in endpoints().filter(|endpoint| endpoint.path != "/health") {
        let request = request(endpoint.method, endpoint.path);
        let response = rig.send(&request, &["Host: localhost"], "").await;
        assert_eq!(response.status, 401, "{request}: {response:?}");
    }
}
