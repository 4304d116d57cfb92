//! The HTTP/JSON API.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::rig::{Rig, TIMEOUT};

const WEB: &str = "name: web\ncount: 2\ncommand: /bin/sleep\nargs: [\"60\"]\n";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_is_submitted_placed_shown_and_stopped() {
    let rig = Rig::leading().await;
    rig.node(1).await;
    let put = rig.post("/v1/jobs", &json!({ "job_file": WEB, "message": "first" })).await;
    assert_eq!(put.status, 200, "{put:?}");
    let item = put.json()["items"][0].clone();
    assert_eq!((&item["name"], &item["changed"], &item["version"]), (&json!("web"), &json!(true), &json!(1)));
    assert_eq!(
        item["placement"]["groups"]["web"],
        json!({ "desired": 2, "placed": { "n1": 2 }, "unchanged": 0, "stopped": 0 })
    );

    let again = rig.post("/v1/jobs", &json!({ "job_file": WEB })).await.json();
    assert_eq!(again["items"][0]["changed"], false, "the same file twice changes nothing");

    rig.report_running(1).await;
    let shown = rig.request("GET /v1/jobs/web").await.json();
    assert_eq!((&shown["running"], &shown["groups"]["web"]["desired"]), (&json!(2), &json!(2)));
    let id = shown["allocs"][0]["id"].as_str().unwrap().to_owned();
    for name in [&id, &id[..8], "web.0"] {
        let alloc = rig.request(&format!("GET /v1/allocs/{name}")).await.json();
        assert_eq!((&alloc["id"], &alloc["node_name"]), (&json!(id), &json!("n1")), "{name}");
    }
    let several = rig.request("GET /v1/allocs/web").await;
    assert_eq!((several.status, several.json()["details"].as_array().map(Vec::len)), (400, Some(2)));

    let list = rig.request("GET /v1/jobs").await.json();
    assert_eq!(list["items"][0]["name"], "web");
    assert_eq!(rig.request("GET /v1/nodes").await.json()["items"][0]["allocs"], 2);
    let events = rig.request("GET /v1/events?subject=web").await.json();
    let kinds: Vec<&str> =
        events["items"].as_array().unwrap().iter().filter_map(|e| e["kind"].as_str()).collect();
    assert_eq!(kinds[..3], ["job_submitted", "alloc_placed", "alloc_placed"]);
    let recent = rig.request("GET /v1/events?limit=1").await.json();
    assert_eq!(recent["items"].as_array().map(Vec::len), Some(1));

    let stopped = rig.request("DELETE /v1/jobs/web").await.json();
    assert_eq!((&stopped["changed"], &stopped["version"]), (&json!(true), &json!(1)));
    assert_eq!(rig.request("GET /v1/jobs/web").await.json()["health"], "stopped");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_are_json_with_kind_and_hint() {
    let rig = Rig::leading().await;
    rig.post("/v1/jobs", &json!({ "job_file": WEB })).await;
    let error_of = async |request: &str| {
        let response = rig.request(request).await;
        let json = response.json();
        let text = |key: &str| json[key].as_str().unwrap_or_default().to_owned();
        (response.status, text("kind"), text("message"), text("hint"))
    };
    let (status, kind, message, hint) = error_of("GET /v1/jobs/wbe").await;
    assert_eq!((status, kind.as_str()), (404, "not_found"));
    assert_eq!((message.as_str(), hint.as_str()), ("job `wbe` not found", "did you mean `web`?"));
    assert_eq!(error_of("DELETE /v1/jobs/wbe").await.3, "did you mean `web`?");
    assert_eq!(error_of("GET /v1/allocs/wbe").await.0, 404);
    assert_eq!(error_of("GET /v1/events?subject=wbe").await.3, "did you mean `web`?");
    assert_eq!(error_of("GET /v1/jobs/web/logs?task=wbe").await.3, "available tasks: web");
    assert_eq!(error_of("GET /nothing").await.2, "path `/nothing` not found");
    assert_eq!(error_of("PUT /v1/jobs").await.1, "invalid");
    for path in
        ["jobs?wait=99h", "jobs?revision=1", "events?limit=0", "events?limit=1001", "jobs?namespace=No_Such"]
    {
        assert_eq!(rig.request(&format!("GET /v1/{path}")).await.status, 400, "{path}");
    }
    let (status, _, message, _) = error_of("GET /v1/jobs?wait=5").await;
    assert_eq!(status, 400);
    assert!(message.contains("`5` has no unit"), "{message}");
    assert!(error_of("GET /v1/jobs?wiat=5s").await.2.contains("unknown field `wiat`"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn file_with_one_invalid_job_submits_nothing() {
    let rig = Rig::leading().await;
    let file = "name: good\ncommand: /bin/true\n---\nname: bad\ncomand: /bin/true\n";
    let response = rig.post("/v1/jobs", &json!({ "job_file": file, "file": "two.yml" })).await;
    assert_eq!((response.status, &response.json()["kind"]), (400, &json!("invalid")), "{response:?}");
    let details = response.json()["details"].to_string();
    assert!(details.contains("two.yml:5:1"), "{details}");
    let file = file.replace("comand:", "secrets: [{name: unset, env: A}]\ncommand:");
    assert!(rig.post("/v1/jobs", &json!({ "job_file": file })).await.body.contains("secret set unset"));
    assert_eq!(rig.request("GET /v1/jobs").await.json()["items"], json!([]));

    for (body, expected) in [
        (json!({ "job_file": WEB, "expected_version": 7 }), (409, "conflict")),
        (json!({ "job_file": WEB, "expected_verison": 7 }), (400, "invalid")),
        (json!({ "job_file": WEB, "request_id": "12" }), (400, "invalid")),
        (json!({ "job_file": WEB, "message": "x".repeat(5000) }), (413, "too_large")),
        (json!([1]), (400, "invalid")),
    ] {
        let response = rig.post("/v1/jobs", &body).await;
        assert_eq!(
            (response.status, response.json()["kind"].as_str()),
            (expected.0, Some(expected.1)),
            "{response:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_id_deduplicates_and_conflicts_on_different_body() {
    let rig = Rig::leading().await;
    let id = "000000000000000000000000000000ff";
    let first = rig.post("/v1/jobs", &json!({ "job_file": WEB, "request_id": id })).await.json();
    let second = rig.post("/v1/jobs", &json!({ "job_file": WEB, "request_id": id })).await.json();
    assert_eq!(first["items"][0]["changed"], true);
    assert_eq!(second["items"][0]["changed"], true, "the cached result is returned");
    assert_eq!(first["items"][0]["revision"], second["items"][0]["revision"]);
    let other = WEB.replace("count: 2", "count: 3");
    let response = rig.post("/v1/jobs", &json!({ "job_file": other, "request_id": id })).await;
    assert_eq!((response.status, response.json()["kind"].as_str()), (409, Some("conflict")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocking_read_returns_on_change_or_timeout() {
    let rig = Rig::leading().await;
    let revision = rig.cluster.snapshot().revision.0;
    let since = Instant::now();
    let none = rig.request(&format!("GET /v1/jobs?wait=300ms&revision={revision}")).await;
    assert!(since.elapsed() >= Duration::from_millis(300), "{:?}", since.elapsed());
    assert_eq!((none.status, &none.json()["items"]), (200, &json!([])));

    let (since, path) = (Instant::now(), format!("GET /v1/jobs?wait=60s&revision={revision}"));
    let (waited, put) = tokio::join!(rig.request(&path), async {
        // The order does not matter, because a write before the wait starts is also newer than `revision`.
        rig.post("/v1/jobs", &json!({ "job_file": WEB })).await
    });
    assert_eq!(put.status, 200);
    assert_eq!(waited.json()["items"][0]["name"], "web");
    assert!(since.elapsed() < TIMEOUT, "{:?}", since.elapsed());

    let since = Instant::now();
    let old = rig.request("GET /v1/jobs/web?wait=60s&revision=1").await;
    assert_eq!(old.status, 200);
    assert!(since.elapsed() < TIMEOUT, "a read with an old revision returns immediately");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followed_events_are_streamed_line_by_line() {
    let rig = Rig::leading().await;
    rig.post("/v1/jobs", &json!({ "job_file": WEB })).await;
    let mut stream = TcpStream::connect(rig.addr).await.unwrap();
    let head =
        format!("GET /v1/events?follow&subject=web HTTP/1.1\r\nHost: localhost\r\n{}\r\n\r\n", rig.bearer());
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut lines = BufReader::new(stream).lines();
    let mut next = async |kind: &str| loop {
        let line = timeout(TIMEOUT, lines.next_line()).await.expect(kind).unwrap().expect("a line");
        let event: Option<Value> = serde_json::from_str(&line).ok().filter(Value::is_object);
        if let Some(event) = event {
            assert_eq!(event["subject"]["job"], "web", "{event}");
            if event["kind"] == kind {
                return event;
            }
        }
    };
    let first = next("job_submitted").await;
    rig.request("DELETE /v1/jobs/web").await;
    let second = next("job_stopped").await;
    assert!(second["revision"].as_u64() > first["revision"].as_u64());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_are_filtered_by_kind_severity_and_age() {
    let rig = Rig::leading().await;
    rig.node(1).await;
    rig.post("/v1/jobs", &json!({ "job_file": WEB })).await;
    let kinds = async |query: &str| {
        let list = rig.request(&format!("GET /v1/events?{query}")).await.json();
        let kind = |event: &Value| event["kind"].as_str().map(str::to_owned);
        list["items"].as_array().expect("a list").iter().filter_map(kind).collect::<Vec<_>>()
    };
    assert_eq!(kinds("kinds=job_submitted,node_registered").await, ["node_registered", "job_submitted"]);
    assert!(kinds("kinds=job_submitted&severity=critical").await.is_empty());
    assert_eq!(kinds("kinds=job_submitted&since=1h").await, ["job_submitted"]);
    tokio::time::sleep(Duration::from_millis(20)).await;
    assert!(kinds("kinds=job_submitted&since=1ms").await.is_empty());
    let error = rig.request("GET /v1/events?kinds=job_submited").await;
    assert_eq!(error.status, 400);
    assert_eq!(error.json()["message"], "unknown event kind `job_submited`");
    assert_eq!(error.json()["hint"], "did you mean `job_submitted`?");
    let error = rig.request("GET /v1/events?severity=loud").await.json();
    assert_eq!(error["hint"], "valid values: info, warning, critical");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_of_disconnected_node_end_with_notice() {
    let rig = Rig::leading().await;
    rig.node(1).await;
    rig.post("/v1/jobs", &json!({ "job_file": WEB })).await;
    let nothing = rig.request("GET /v1/jobs/web/logs").await;
    assert_eq!((nothing.status, nothing.body.as_str()), (200, ""), "nothing has started");
    rig.report_running(1).await;
    let response = rig.request("GET /v1/jobs/web/logs?stdout&tail=5").await;
    assert!(response.head.to_ascii_lowercase().contains("text/plain"), "{response:?}");
    let expected = "minijob: node n1 is not connected: \
       the output of web.0, web.1 cannot be read until the node is available again\n";
    assert_eq!(response.body, expected, "{response:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_count_jobs_nodes_and_requests() {
    let rig = Rig::leading().await;
    rig.node(1).await;
    rig.post("/v1/jobs", &json!({ "job_file": WEB })).await;
    let text = rig.request("GET /metrics").await.body;
    for line in [
        "minijob_server_is_leader 1",
        "minijob_server_jobs{health=\"pending\"} 1",
        "minijob_server_jobs{health=\"failing\"} 0",
        "minijob_server_nodes{liveness=\"up\",eligibility=\"eligible\"} 1",
        "minijob_server_allocations{state=\"pending\"} 2",
        "minijob_server_requests_total{transport=\"http\",status=\"200\"} 1",
    ] {
        assert!(text.lines().any(|have| have == line), "{line} is missing in\n{text}");
    }
    assert!(text.ends_with("# EOF\n"));
    assert!(
        text.contains("\nprocess_resident_memory_bytes ") && text.contains("minijob_server_raft_log_bytes ")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn version_reports_program_and_wire_version() {
    let rig = Rig::leading().await;
    let version = rig.request("GET /v1/version").await.json();
    assert_eq!(version["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(version["wire"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sse_resumes_after_last_event_id() {
    let rig = Rig::leading().await;
    rig.post("/v1/jobs", &json!({ "job_file": WEB })).await;
    let read = async |last: &str, kind: &str| {
        let mut stream = TcpStream::connect(rig.addr).await.unwrap();
        let head = format!(
            "GET /v1/events?subject=web HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n{last}{}\r\n\r\n",
            rig.bearer()
        );
        stream.write_all(head.as_bytes()).await.unwrap();
        let (mut lines, mut kinds, mut id) = (BufReader::new(stream).lines(), Vec::new(), String::new());
        while kinds.last().is_none_or(|last| last != kind) {
            let line = timeout(TIMEOUT, lines.next_line()).await.expect(kind).unwrap().expect("a line");
            kinds.extend(line.strip_prefix("event: ").map(str::to_owned));
            id = line.strip_prefix("id: ").map_or(id, str::to_owned);
        }
        (kinds, id)
    };
    let (kinds, id) = read("", "job_submitted").await;
    assert_eq!(kinds, ["job_submitted"]);
    rig.request("DELETE /v1/jobs/web").await;
    let (kinds, _) = read(&format!("Last-Event-ID: {id}\r\n"), "job_stopped").await;
    assert!(!kinds.contains(&"job_submitted".to_owned()), "{kinds:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn namespace_and_variables_of_a_submission_are_honored_or_refused() {
    let rig = Rig::leading().await;
    let file = "name: web\nvariables: {word: {default: a}}\ncommand: /bin/echo\nargs: ['${var.word}']\n";

    for path in ["/v1/plan?namespace=staging", "/v1/jobs?namespace=staging"] {
        for (body, status, text) in [
            (json!({ "job_file": file, "variables": { "wrod": "b" } }), 400, "`wrod`"),
            (json!({ "job_file": format!("{file}namespace: prod") }), 400, "`namespace: prod`"),
            (json!({ "job_file": file, "variables": { "word": "chosen" } }), 200, "staging"),
        ] {
            let response = rig.post(path, &body).await;
            assert!(response.status == status && response.body.contains(text), "{path}: {response:?}");
        }
    }

    assert_eq!(rig.request("GET /v1/jobs/web").await.status, 404);
    assert!(rig.request("GET /v1/jobs/web/export?namespace=staging").await.body.contains("chosen"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn input_that_would_have_another_effect_than_it_states_is_refused() {
    let rig = Rig::leading().await;
    for (path, body, reason) in [
        ("/v1/mutes", json!({"target": "*", "for": "1h", "namespace": "staging"}), "all namespaces"),
        ("/v1/jobs?namespace=", json!({"job_file": WEB}), "`namespace` is empty"),
        ("/v1/jobs/web/scale", json!(["web", 0, null]), "expected a JSON object"),
        ("/v1/jobs/%ff/scale", json!({"count": 0}), "UTF-8"),
    ] {
        let response = rig.post(path, &body).await;
        assert!(response.json()["kind"] == "invalid" && response.body.contains(reason), "{response:?}");
    }

    assert_eq!(rig.request("GET /v1/jobs?stale=false").await.status, 200);
}
