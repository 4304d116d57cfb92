//! The pages of jobs, and the requests that their buttons send.

use std::time::Duration;

use serde_json::{Value, json};

use crate::api::tests::rig::{Rig, TIMEOUT};

const WEB: &str = "/ui/jobs/shop/web";

async fn submit(rig: &Rig, rest: &str) {
    let job_file = format!("name: web\nnamespace: shop\ncommand: /bin/web\n{rest}");
    let response = rig.post("/v1/jobs", &json!({ "job_file": job_file })).await;
    assert_eq!(response.status, 200, "{response:?}");
}

/// Waits until a page contains `text`, while node 1 reports all of its allocations as running.
async fn page_with(rig: &Rig, path: &str, text: &str) -> String {
    let started = tokio::time::Instant::now();
    loop {
        let page = rig.request(&format!("GET {path}")).await.body;
        if page.contains(text) {
            return page;
        }
        assert!(started.elapsed() < TIMEOUT, "no `{text}` in {page}");
        rig.report_running(1).await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn attribute<'h>(html: &'h str, name: &str) -> &'h str {
    html.split(&format!(" {name}=\"")).nth(1).and_then(|rest| rest.split('"').next()).expect(name)
}

/// Sends the request of a button like `actions.js`, with `input` in addition to the hidden fields. Returns the status.
async fn press(rig: &Rig, page: &str, label: &str, mut input: Value) -> u16 {
    let (_, form) = page.split_once(&format!(">{label}<template>")).expect(label);
    let (form, _) = form.split_once("</form>").expect("a form");
    for field in form.split("<input").filter(|field| field.contains("type=\"hidden\"")) {
        let value = attribute(field, "value");
        input[attribute(field, "name")] = value.parse::<u64>().map_or_else(|_| value.into(), Value::from);
    }
    let request = format!("{} {}", attribute(form, "data-method"), attribute(form, "data-url"));
    let head = ["Host: localhost", &rig.bearer(), "Content-Type: application/json"];
    rig.send(&request, &head, &input.to_string()).await.status
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn buttons_of_a_service_are_accepted_by_the_api() {
    let rig = Rig::leading().await;
    rig.node(1).await;
    submit(&rig, "update: {min_healthy_time: 100ms}").await;
    page_with(&rig, "/v1/jobs/web?namespace=shop", "\"successful\"").await;
    submit(&rig, "count: 2\nargs: [new]\nupdate: {canary: 1, min_healthy_time: 4m}").await;
    let deploying = page_with(&rig, WEB, "Roll shop/web back to v1?").await;
    assert!(!deploying.contains(">Promote<"), "{deploying}");
    for label in ["Pause", "Resume", "Roll back", "Scale", "Restart", "Stop", "Start"] {
        let page = page_with(&rig, WEB, &format!(">{label}<template>")).await;
        let input = if label == "Scale" { json!({ "count": 3 }) } else { json!({}) };
        assert_eq!(press(&rig, &page, label, input).await, 200, "{label}");
        if label == "Roll back" {
            let job = rig.request("GET /v1/jobs/web?namespace=shop").await.json();
            assert_eq!(job["groups"]["web"]["count"], 1, "a rollback restores the previous count");
        }
    }
    assert_eq!(press(&rig, &deploying, "Roll back", json!({})).await, 409, "the button was for version 2");
    assert_eq!(press(&rig, &deploying, "Fail", json!({})).await, 409, "the button was for version 2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_with_parameters_is_triggered_and_lists_its_runs() {
    let rig = Rig::leading().await;
    rig.node(1).await;
    submit(&rig, "parameters:\n  day:\n  key: {default: hunter2}\n").await;
    let page = page_with(&rig, WEB, "No runs yet").await;
    assert!(page.contains("name=\"parameters.day\"") && !page.contains("hunter2"), "{page}");
    assert!(!page.contains(">Restart<") && !page.contains(">Scale<"), "{page}");
    assert_eq!(press(&rig, &page, "Trigger", json!({ "parameters": { "day": "<b>" } })).await, 200);
    let runs = page_with(&rig, &format!("{WEB}/runs"), "/logs?run=1").await;
    assert!(runs.contains("&#60;b&#62;"), "{runs}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn viewer_sees_services_and_tcp_ports_but_no_query_strings_or_buttons() {
    let rig = Rig::leading().await;
    rig.node(1).await;
    submit(&rig, "ports: {http: {static: 8080}}\nservices: [{checks: [{http: '/health?key=hunter2'}]}]")
        .await;
    page_with(&rig, WEB, "href=\"http://10.0.0.1:8080/\"").await;
    let token = rig.post("/v1/tokens", &json!({ "name": "eve", "role": "viewer" })).await.json();
    let bearer = format!("Authorization: Bearer {}", token["token"].as_str().expect("a token"));
    let page = rig.send(&format!("GET {WEB}"), &["Host: localhost", &bearer], "").await.body;
    assert!(page.contains("GET /health every 10s"), "{page}");
    assert!(!page.contains("hunter2") && !page.contains("data-action") && !page.contains("/edit"), "{page}");
    page_with(&rig, "/ui/jobs?q=WEB&namespace=shop", WEB).await;
    page_with(&rig, "/ui/jobs?health=stopped", "No job matches").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_is_unmuted_although_a_job_has_its_name() {
    let rig = Rig::leading().await;
    rig.node(1).await;
    assert_eq!(
        rig.post("/v1/jobs", &json!({ "job_file": "name: n1\ncommand: /bin/true" })).await.status,
        200
    );
    assert_eq!(rig.post("/v1/mutes", &json!({ "target": "node n1", "for": "1h" })).await.status, 200);
    let page = page_with(&rig, "/ui/alerts", "Unmute node n1?").await;
    assert_eq!(press(&rig, &page, "Unmute", json!({})).await, 200);
    assert_eq!(rig.request("GET /v1/alerts").await.json()["mutes"], json!([]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn services_page_lists_the_names_that_match() {
    let rig = Rig::leading().await;
    submit(&rig, "ports: {http: {to: 80}}").await;
    let page = page_with(&rig, "/ui/services?q=WEB", "web.shop.internal").await;
    assert!(page.contains("namespace shop") && page.contains(">80<"), "{page}");
    page_with(&rig, "/ui/services?q=db", "No name matches").await;
}
