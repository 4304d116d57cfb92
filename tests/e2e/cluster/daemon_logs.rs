//! The spans in the logs of the daemons, and changes of the log level.

use std::os::unix::fs::PermissionsExt as _;

use nix::sys::signal::Signal;
use serde_json::Value;
use support::cluster::Cluster;
use support::job;
use support::process::signal;
use support::wait::{DEFAULT_TIMEOUT, until};

/// Returns the first line that contains all `parts`.
fn wait_for_line(cluster: &Cluster, parts: &[&str]) -> String {
    until(DEFAULT_TIMEOUT, &format!("a line with {parts:?}"), || {
        let logs = cluster.logs();
        let line = logs.lines().find(|line| parts.iter().all(|part| line.contains(part))).map(str::to_owned);
        line.ok_or(logs)
    })
}

/// Returns the value of a span's field in a line of the text format.
fn field<'a>(line: &'a str, name: &str) -> &'a str {
    let (_, rest) = line.split_once(&format!("{name}=")).expect("the line has the field");
    rest.split([' ', '}']).next().expect("a value")
}

#[test]
fn reload_changes_the_level_and_a_failed_request_has_an_id() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("server.yml");
    std::fs::write(&file, "log_level: info\n").expect("writable");
    let mut cluster = Cluster::start_with(0, &[("MINIJOB_CONFIG", &file.display().to_string())]);
    let server = cluster.server_pid();
    let reload = |text: &str| {
        std::fs::write(&file, text).expect("writable");
        signal(server, Signal::SIGHUP);
    };

    reload("log_level: error\n");
    wait_for_line(&cluster, &["log_level is now error, was info"]);
    reload("log_level: debug\nlog_json: true\n");
    wait_for_line(&cluster, &["log_level is now debug, was error"]);
    wait_for_line(&cluster, &["changing log_json from false to true requires a restart"]);
    reload("log_level: debgu\n");
    wait_for_line(&cluster, &["`debgu` is not a log level"]);

    // The level is still `debug`.
    cluster.http("/v1/jobs/canary").expect("an error document");
    let received = wait_for_line(&cluster, &["request received", "/v1/jobs/{name}"]);
    wait_for_line(&cluster, &[field(&received, "request_id"), "request failed", "not_found"]);
    let logs = cluster.logs();
    assert!(!logs.contains("canary") && !logs.contains(&cluster.token()), "{logs}");

    cluster.add_agent();
    wait_for_line(&cluster, &["session{node=n0}: server::", "agent registered"]);
    wait_for_line(&cluster, &["session{node=n0}: client::", "registered"]);
}

#[test]
fn warnings_have_spans_and_a_reload_names_the_overriding_flag() {
    let mut cluster = Cluster::start(0);
    let file = cluster.dir().join("agent.yml");
    std::fs::write(&file, "log_level: debug\n").expect("writable");
    cluster.add_agent_with(&["--config", &file.display().to_string(), "--log-level", "warn"]);
    cluster.wait_for_nodes(1);

    cluster.submit(&job::shell("broken", 1, "true").replace("/bin/sh", "/no/such"));
    let line = wait_for_line(&cluster, &["WARN", "allocation{alloc=", "job=broken}"]);
    assert_eq!(line.matches("alloc=").count(), 1, "{line}");

    signal(cluster.agent_pid(0), Signal::SIGHUP);
    wait_for_line(&cluster, &["log_level in", "agent.yml:1 has no effect, because --log-level overrides it"]);
}

#[test]
fn transfer_has_one_id_on_the_leader_and_in_the_json_log_of_the_agent() {
    let mut cluster = Cluster::start(0);
    let data = cluster.dir().join("data");
    std::fs::create_dir(&data).expect("writable");
    std::fs::set_permissions(&data, std::fs::Permissions::from_mode(0o777)).expect("permitted");
    let volume = format!("pg={}", data.display());
    cluster.add_agent_with(&["--volume", &volume, "--log-level", "debug", "--log-json"]);
    cluster.wait_for_nodes(1);
    let keys = "volumes: {data: {host: pg}}\nmounts: [{volume: data, to: /tmp/data}]";
    cluster.submit(&job::with("db", "service", 1, "exec sleep 1000", keys));
    cluster.wait_job("db", "the job is running", |status| status["running"] == 1);

    let export = cluster.run(&["volume", "export", "--stop", "db"]);
    assert_eq!(export.code, 0, "{export:?}");

    let on_leader = wait_for_line(&cluster, &["request{request_id=", "job=db}", "beginning the transfer"]);
    let id = field(&on_leader, "transfer_id");
    let on_agent = wait_for_line(&cluster, &[id, "volume request finished"]);
    let on_agent: Value = serde_json::from_str(&on_agent).expect("JSON");
    assert_eq!(on_agent["spans"][0]["node"], "n0", "{on_agent}");
    assert_eq!(on_agent["spans"][1]["transfer_id"], id, "{on_agent}");
}
