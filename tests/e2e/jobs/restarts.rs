use std::time::Duration;

use support::cluster::Cluster;
use support::job;
use support::wait::DEFAULT_TIMEOUT;

/// A service restarts according to its policy, even after exit code 0.
#[test]
fn service_is_rescheduled_after_exhausting_restart_attempts() {
    let cluster = Cluster::start(2);
    let policy = "restart: {attempts: 2, interval: 5m, delay: 200ms, backoff: constant, jitter: 0%}\nreschedule: {delay: 300ms}";
    cluster.submit(&job::with("flaky", "service", 1, "exit 0", policy));
    let status = cluster.wait_job("flaky", "the allocation is rescheduled", |status| {
        status["allocs"].as_array().is_some_and(|allocs| allocs.len() >= 2)
    });
    let first =
        status["allocs"].as_array().and_then(|allocs| allocs.iter().find(|alloc| alloc["state"] == "failed"));
    let first = first.unwrap_or_else(|| panic!("no failed allocation: {status}"));
    assert_eq!(first["tasks"][0]["attempt"], 3, "expected the first attempt and two restarts: {first}");
    let replacement = status["allocs"]
        .as_array()
        .and_then(|allocs| allocs.iter().find(|alloc| alloc["replaces"] == first["id"]));
    let replacement = replacement.unwrap_or_else(|| panic!("no replacement allocation: {status}"));
    assert_ne!(replacement["node"], first["node"], "the replacement must run on the other node");
}

/// During backoff, `status` shows the attempt, the exit reason and the time of the next start.
#[test]
fn status_shows_backoff_details() {
    let cluster = Cluster::start(1);
    let policy = "restart: {attempts: 3, interval: 5m, delay: 30s, jitter: 0%}";
    cluster.submit(&job::with("slow", "service", 1, "echo oh no >&2; exit 3", policy));
    let status = cluster.wait_job("slow", "the task is in backoff", |status| {
        status["allocs"][0]["tasks"][0]["phase"] == "backoff"
    });
    let task = &status["allocs"][0]["tasks"][0];
    assert!(task["next_start_at"].is_string(), "{task}");
    assert_eq!((&task["restart_attempt"], &task["max_attempts"]), (&2.into(), &4.into()), "{task}");
    let shown = cluster.run(&["status", "slow"]).stdout;
    assert!(shown.contains("exit code 3") && shown.contains("of 4"), "{shown}");
}

/// With `attempts: -1`, the task restarts in the same allocation indefinitely.
#[test]
fn unlimited_attempts_never_reschedule() {
    let cluster = Cluster::start(1);
    cluster.submit(&job::shell("loop", 1, "exit 1"));
    let many = |status: &serde_json::Value| {
        status["allocs"][0]["tasks"][0]["attempt"].as_u64().is_some_and(|attempt| attempt > 8)
    };
    let status = cluster.wait_job_within(
        DEFAULT_TIMEOUT + Duration::from_secs(20),
        "loop",
        "more than 8 attempts",
        many,
    );
    assert_eq!(
        status["allocs"].as_array().map(Vec::len),
        Some(1),
        "the allocation must not be replaced: {status}"
    );
}
