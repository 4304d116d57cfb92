//! Cluster settings over HTTP.

use proto::model::EventKind;
use serde_json::{Value, json};
use server_core::state::Setting;

use super::rig::Rig;

async fn set(rig: &Rig, settings: Value) -> (u16, Value) {
    let response = rig.post("/v1/settings", &json!({ "settings": settings })).await;
    (response.status, response.json())
}

async fn value_of(rig: &Rig, name: &str) -> Value {
    rig.request(&format!("GET /v1/settings/{name}")).await.json()["value"].clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_are_set_reset_and_recorded_in_events() {
    let rig = Rig::leading().await;
    let list = rig.request("GET /v1/settings").await.json();
    let names: Vec<&str> =
        list["items"].as_array().expect("items").iter().filter_map(|item| item["name"].as_str()).collect();
    assert_eq!(names[..2], ["heartbeat", "node_timeout"]);
    assert_eq!(names.len(), Setting::ALL.len());
    let before = value_of(&rig, "job_history_limit").await;
    let (status, written) =
        set(&rig, json!({ "job_history_limit": 3, "preemption": true, "alloc_gc_threshold": "2h" })).await;
    assert_eq!((status, &written["changed"], &written["version"]), (200, &json!(true), &json!(0)));
    assert_eq!(value_of(&rig, "job_history_limit").await, "3");
    assert_eq!(value_of(&rig, "preemption").await, "true");
    let threshold = rig.request("GET /v1/settings/alloc_gc_threshold").await.json();
    assert_eq!(
        (&threshold["value"], &threshold["value_ms"], &threshold["default"]),
        (&json!("2h"), &json!(7_200_000), &json!("1d"))
    );
    assert!(rig.cluster.snapshot().settings.preemption);
    assert_eq!(set(&rig, json!({ "job_history_limit": "3" })).await.1["changed"], false);
    assert_eq!(set(&rig, json!({ "job_history_limit": "default" })).await.1["changed"], true);
    assert_eq!(value_of(&rig, "job_history_limit").await, before);
    let state = rig.cluster.snapshot();
    let messages: Vec<String> = state
        .all_events()
        .filter(|event| event.kind == EventKind::SettingChanged)
        .map(|event| event.message.clone())
        .collect();
    assert_eq!(messages.len(), 4, "{messages:?}");
    assert_eq!(messages[3], "setting job_history_limit was changed from 3 to 10 by admin");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_settings_are_rejected_and_change_nothing() {
    let rig = Rig::leading().await;
    let (status, error) = set(&rig, json!({ "node_timeot": "1s" })).await;
    assert_eq!((status, &error["hint"]), (404, &json!("did you mean `node_timeout`?")));
    let (status, error) = set(&rig, json!({ "job_history_limit": 5, "node_timeout": "11m" })).await;
    assert_eq!((status, &error["kind"]), (400, &json!("invalid")));
    assert_eq!(error["message"], "node_timeout cannot be 11m: expected 1s to 10m, and at least 3 heartbeats");
    assert_eq!(value_of(&rig, "job_history_limit").await, "10");
    assert_eq!(set(&rig, json!({ "node_timeout": "1m" })).await.0, 200);
    let (status, error) = set(&rig, json!({ "heartbeat": "59s" })).await;
    assert_eq!(
        (status, &error["hint"]),
        (400, &json!("set both, for example: heartbeat=59s node_timeout=177s"))
    );
    assert_eq!(set(&rig, json!({})).await.0, 400);
    assert_eq!(set(&rig, json!({ "job_history_limit": [1] })).await.0, 400);
    assert_eq!(rig.request("GET /v1/settings/none").await.status, 404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_same_request_id_sets_once() {
    let rig = Rig::leading().await;
    let id = "4f1c0e0d9d9c4ce7a1f6a2b3c4d5e6f7";
    let first = json!({ "settings": { "job_history_limit": 3 }, "request_id": id });
    assert_eq!(rig.post("/v1/settings", &first).await.json()["changed"], true);
    assert_eq!(set(&rig, json!({ "job_history_limit": 4 })).await.1["changed"], true);
    assert_eq!(
        rig.post("/v1/settings", &first).await.json()["changed"],
        true,
        "the cached result is returned"
    );
    assert_eq!(value_of(&rig, "job_history_limit").await, "4");
    let other = json!({ "settings": { "job_history_limit": 5 }, "request_id": id });
    assert_eq!(rig.post("/v1/settings", &other).await.status, 409);
}
