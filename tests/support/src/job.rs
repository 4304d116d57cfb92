//! Job files for tests.

/// Returns a service job with one task that runs a shell script. The task restarts after 100 ms, with no
/// attempt limit. A new version uses the default update policy; see [`quick_updates`].
#[must_use]
pub fn shell(name: &str, count: u32, script: &str) -> String {
    with(
        name,
        "service",
        count,
        script,
        "restart: {attempts: -1, delay: 100ms, backoff: constant, jitter: 0%}",
    )
}

/// Shortens `min_healthy_time` in a job file, for tests that replace allocations but are not about the pace.
#[must_use]
pub fn quick_updates(job: &str) -> String {
    format!("{job}update: {{min_healthy_time: 500ms}}\n")
}

/// Returns a batch job with one task that runs a shell script and is never retried.
#[must_use]
pub fn batch(name: &str, script: &str) -> String {
    with(name, "batch", 1, script, "restart: {attempts: 0}\nreschedule: {attempts: 0}")
}

/// Returns a shell job of the given type, with extra YAML keys appended.
#[must_use]
pub fn with(name: &str, kind: &str, count: u32, script: &str, more: &str) -> String {
    let script = serde_json::to_string(script).expect("a string serializes to JSON, which is valid YAML");
    format!(
        "name: {name}\ntype: {kind}\ncount: {count}\ncommand: /bin/sh\nargs: [-c, {script}]\nresources: {{cpu: 1m, memory: 1MiB, memory_limit: none}}\n{more}\n"
    )
}
