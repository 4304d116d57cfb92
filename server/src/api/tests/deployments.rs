//! Deployments over HTTP, with the real scheduler.

use std::time::Duration;

use serde_json::{Value, json};

use super::rig::{Rig, TIMEOUT};

fn job_file(color: &str, update: &str) -> Value {
    let head = "name: web\ncommand: /bin/server\nports: {http: {}}\n";
    json!({ "job_file": format!("{head}env: {{COLOR: {color}}}\nupdate: {{min_healthy_time: 100ms{update}}}\n") })
}

async fn get(rig: &Rig, path: &str) -> Value {
    let response = rig.request(&format!("GET {path}")).await;
    assert_eq!(response.status, 200, "{path}: {response:?}");
    response.json()
}

async fn post(rig: &Rig, path: &str, body: Value) -> Value {
    let response = rig.post(path, &body).await;
    assert_eq!(response.status, 200, "{path}: {response:?}");
    response.json()
}

/// Polls the status of job `web` until it satisfies `is_reached`.
async fn status_when(rig: &Rig, is_reached: impl Fn(&Value) -> bool) -> Value {
    let started = tokio::time::Instant::now();
    loop {
        let status = get(rig, "/v1/jobs/web").await;
        if is_reached(&status) {
            return status;
        }
        assert!(started.elapsed() < TIMEOUT, "{status:#}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Returns a server on which version 1 of `web` is stable.
async fn stable() -> Rig {
    let rig = Rig::leading().await;
    rig.node(1).await;
    post(&rig, "/v1/jobs", job_file("blue", "")).await;
    rig.placed("web", 1).await;
    rig.report_running(1).await;
    status_when(&rig, |status| status["deployment"]["status"] == "successful").await;
    rig
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn canary_runs_beside_the_occupant_until_it_is_promoted() {
    let rig = stable().await;
    let file = job_file("green", ", canary: 1");
    let plan = post(&rig, "/v1/plan", file.clone()).await;
    let rollout = &plan["items"][0]["groups"]["web"]["rollout"];
    assert_eq!((&rollout["order"], &rollout["canaries"]), (&json!("start_first"), &json!(1)), "{plan}");
    let written = post(&rig, "/v1/jobs", file).await;
    assert_eq!(written["items"][0]["placement"]["groups"]["web"]["placed"], json!({}), "{written}");

    let status = status_when(&rig, |status| status["allocs"][1].is_object()).await;
    let (canary, occupant) = (&status["allocs"][0], &status["allocs"][1]);
    assert_eq!((&canary["role"], &canary["canary"]), (&json!("replacement"), &json!(true)));
    assert_eq!((&occupant["role"], &status["health"]), (&json!("occupant"), &json!("healthy")));
    for name in ["web.0", "web"] {
        assert_eq!(get(&rig, &format!("/v1/allocs/{name}")).await["id"], occupant["id"], "{name}");
    }
    let next = get(&rig, "/v1/why/web.0").await["next"].to_string();
    assert!(next.contains("it will stop when its replacement") && next.contains("is promoted"), "{next}");

    rig.report_running(1).await;
    status_when(&rig, |status| status["deployment"]["awaiting_promotion"] == true).await;
    post(&rig, "/v1/jobs/web/deployment/promote", json!({ "version": 2 })).await;
    status_when(&rig, |status| status["allocs"][0]["role"] == "occupant").await;
    assert_eq!(get(&rig, "/v1/allocs/web.0").await["id"], canary["id"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn canary_that_cannot_be_placed_changes_nothing() {
    let rig = stable().await;
    let file = job_file("green", ", canary: 1");
    let file = format!("{}resources: {{memory: 512GiB}}\n", file["job_file"].as_str().expect("a file"));
    let response = rig.post("/v1/jobs", &json!({ "job_file": file })).await;
    assert!(response.status >= 400 && response.body.contains("canar"), "{response:?}");
    assert_eq!(get(&rig, "/v1/jobs/web").await["version"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deployment_is_paused_resumed_and_failed() {
    let rig = stable().await;
    post(&rig, "/v1/jobs", job_file("green", "")).await;
    let outdated = rig.post("/v1/jobs/web/deployment/pause", &json!({ "version": 1 })).await;
    assert!(outdated.status >= 400, "{outdated:?}");
    for (action, expected) in [("pause", "paused"), ("resume", "running"), ("fail", "rolled_back")] {
        post(&rig, &format!("/v1/jobs/web/deployment/{action}"), json!({})).await;
        assert_eq!(get(&rig, "/v1/jobs/web/deployment?version=2").await["status"], expected);
    }
    let status = status_when(&rig, |status| status["deployment"]["status"] == "successful").await;
    let failed = &status["rolled_back"];
    assert_eq!((&status["deployment"]["rollback_of"], &failed["version"]), (&json!(2), &json!(2)));
    let cause = failed["failure"]["message"].as_str().expect("a cause");
    for path in ["/v1/deployments?job=web", "/v1/why/web"] {
        let document = get(&rig, path).await.to_string();
        assert!(document.contains(cause), "{path}: {document}");
    }

    let column = |list: Value, key: &str| -> Value {
        list["items"].as_array().expect("items").iter().map(|item| item[key].clone()).collect()
    };
    assert_eq!(column(get(&rig, "/v1/deployments").await, "version"), json!([3, 2]));
    assert_eq!(column(get(&rig, "/v1/deployments?job=web").await, "version"), json!([3, 2, 1]));
    assert_eq!(column(get(&rig, "/v1/jobs/web/history").await, "stable"), json!([true, false, true]));
    assert_eq!(rig.request("GET /v1/jobs/web/deployment?version=9").await.status, 404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revert_without_a_version_selects_the_last_stable_one() {
    let rig = stable().await;
    let none = rig.post("/v1/jobs/web/revert", &json!({})).await;
    assert!(none.status >= 400, "no other version is stable: {none:?}");
    post(&rig, "/v1/jobs", job_file("green", "")).await;
    assert_eq!(post(&rig, "/v1/jobs/web/revert", json!({})).await["version"], 3);
    assert_eq!(get(&rig, "/v1/jobs/web/history").await["items"][0]["message"], "reverted to version 1");
}
