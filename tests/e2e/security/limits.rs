//! Inputs that exhaust a stack or the memory fail by themselves, and the daemons keep running.

use std::time::Duration;

use serde_json::json;
use support::cluster::Cluster;
use support::process::is_alive;
use support::receivers::webhook::Webhook;

const DEEP: &str =
    "{% set n = namespace(s=[]) %}{% for i in range(50000) %}{% set n.s = [n.s] %}{% endfor %}";

fn job(name: &str, settings: &str) -> String {
    format!("name: {name}\ncommand: /bin/true\nrestart: {{attempts: 0}}\n{settings}\n")
}

fn template(source: &str) -> String {
    format!("templates: [{{to: out, content: {}}}]", json!(source))
}

#[test]
fn hostile_templates_and_interpolation_do_not_stop_a_daemon() {
    let (cluster, hook) = (Cluster::start(1), Webhook::start());
    let apply = |source: &str| {
        let file = json!({"channels": {"hook": {"webhook": {"url": hook.url("/")}}}, "templates": {"webhook": source}});
        std::fs::write(cluster.dir().join("alerts.yml"), file.to_string()).expect("writable");
        cluster.run(&["alert", "apply", "alerts.yml"])
    };
    let negated = format!("{{{{ {}1 }}}}", "-".repeat(8000));
    assert!(apply(&negated).stderr.contains("stack limit"));
    // This template passes the check, which renders it with sample values. It exceeds a limit for one job.
    let large =
        format!("{{% for i in range(99999 if job == 'deep' else 0) %}}{}{{% endfor %}}", "x".repeat(5000));
    assert_eq!(apply(&(large + "{{ job }}")).code, 0);

    let body = json!({"job_file": job("planned", &template(&negated))}).to_string();
    let timeout = Duration::from_secs(30);
    let response = support::http::request(cluster.addr(), "POST /v1/plan", &cluster.token(), &body, timeout);
    let response = response.expect("a response");
    assert!(response.status == 400 && response.body.contains("more than 250"), "{response:?}");

    let repeated = format!("meta: {{a: {}}}\nargs: ['{}']", "x".repeat(80_000), "${meta.a}".repeat(8000));
    for (name, settings, expected) in [
        ("deep", template(DEEP), "stack limit"),
        ("lookups", template("{% for i in range(9999) %}{{ key(i|string) }}{% endfor %}"), "500 lookups"),
        ("repeated", repeated, "exceed the limit"),
    ] {
        let result = cluster.submit_with(&job(name, &settings), &["--timeout", "30s"]);
        assert!(result.code == 1 && result.stderr.contains(expected), "{name}: {result:?}");
    }
    hook.wait_for("the alert in the default format", |request| {
        String::from_utf8_lossy(&request.body).contains("\"job\":\"deep\"")
    });
    hook.wait_for("a templated alert", |request| request.body == b"lookups");
    assert!(is_alive(cluster.server_pid()) && is_alive(cluster.agent_pid(0)));
}
