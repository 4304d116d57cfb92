//! An open alert hides no later failure, and incidents are separate.

use nix::sys::signal::Signal;
use serde_json::Value;
use support::cluster::{Cluster, pids};
use support::job;
use support::receivers::webhook::Webhook;

fn cluster_with_webhook(agents: usize) -> (Cluster, Webhook) {
    let (cluster, hook) = (Cluster::start(agents), Webhook::start());
    let added = cluster.run(&["alert", "add", "webhook", &hook.url("/hook")]);
    assert_eq!(added.code, 0, "{added:?}");
    (cluster, hook)
}

/// Waits for a notification other than a resolution, and returns its alert whose summary contains `text`.
fn notified(hook: &Webhook, text: &str) -> Value {
    let find = |body: &[u8]| {
        let message: Value = serde_json::from_slice(body).ok()?;
        let mut alerts = message["alerts"].as_array().filter(|_| message["action"] != "resolved")?.iter();
        alerts.find(|alert| alert["summary"].as_str().is_some_and(|summary| summary.contains(text))).cloned()
    };
    find(&hook.wait_for(text, |request| find(&request.body).is_some()).body).expect("the alert")
}

#[test]
fn outage_of_a_new_version_notifies_while_an_acknowledged_alert_is_open() {
    let (mut cluster, hook) = cluster_with_webhook(1);
    let broken = cluster.dir().join("broken");
    let version = |number: u32| {
        let check =
            format!("{{script: [/bin/sh, -c, 'test ! -e {}'], interval: 1s, failures: 1}}", broken.display());
        let more = format!("services: [{{port: none, checks: [{check}]}}]");
        job::quick_updates(&job::with("web", "service", 3, &format!("exec sleep 100{number}"), &more))
    };
    assert_eq!(cluster.submit_with(&version(1), &[]).code, 0);
    let status = cluster.wait_job("web", "healthy", |status| status["healthy"] == 3);
    support::process::signal(pids(&status)[0], Signal::SIGKILL);
    let first = notified(&hook, "SIGKILL");
    assert_eq!(cluster.run(&["alert", "ack", &first["id"].to_string()]).code, 0);
    let deployed = cluster.submit_with(&version(2), &[]);
    assert_eq!(deployed.code, 0, "{deployed:?}");
    cluster.kill_server(Signal::SIGKILL);
    cluster.start_server();

    std::fs::write(&broken, "").expect("writable");
    let outage = notified(&hook, "web is down, 0 of 3 healthy");
    assert_eq!((&outage["kind"], &outage["severity"]), (&"job_down".into(), &"critical".into()), "{outage}");
    let list = cluster.run(&["alert"]).stdout;
    assert!(list.contains("0 of 3 healthy") && list.contains("is unhealthy"), "{list}");
    assert!(!list.contains("SIGKILL") && !list.contains("acknowledged"), "{list}");
}

#[test]
fn reboot_of_a_drained_node_notifies_only_after_the_maintenance_timeout() {
    let (mut cluster, hook) = cluster_with_webhook(1);
    let leaving = cluster.add_agent_with(&["--drain-on-shutdown", "30s"]);
    cluster.wait_for_nodes(2);
    cluster.submit(&job::with("db", "service", 1, "exec sleep 1000", "node: n0"));
    cluster.wait_job("db", "healthy", |status| status["healthy"] == 1);
    let drained = cluster.run(&["node", "drain", "n0", "--deadline", "2s"]).stdout;
    for text in ["db cannot move", "`minijob node drain n0 --force`", "timeout 30m", "node uncordon n0"] {
        assert!(drained.contains(text), "{text}: {drained}");
    }
    let before = hook.requests().len();
    cluster.kill_node(0);
    support::process::signal(cluster.agent_pid(leaving), Signal::SIGTERM);
    support::wait::until(support::wait::DEFAULT_TIMEOUT, "both nodes are down for maintenance", || {
        let events = cluster.run(&["events"]).stdout;
        if events.matches("is down for maintenance").count() == 2 { Ok(()) } else { Err(events) }
    });
    assert_eq!(cluster.run(&["node", "drain", "n0", "--maintenance-timeout", "1s", "--detach"]).code, 0);
    assert_eq!(notified(&hook, "node n0 is down for a maintenance")["kind"], "node_lost");
    let sent: Vec<_> = hook.requests().split_off(before).into_iter().map(|it| it.body).collect();
    assert!(!String::from_utf8_lossy(&sent.concat()).contains("node n1"));
}

#[test]
fn expiring_token_notifies_and_is_rotated_without_a_gap() {
    let (cluster, hook) = cluster_with_webhook(0);
    let secret = |args: &[&str]| cluster.run(&[&["token"], args].concat()).stdout.trim().to_owned();
    let works = |token: &String| cluster.run(&["--token", token, "whoami"]).code == 0;
    let old = secret(&["create", "ci", "--role", "deployer", "--scope", "shop", "--ttl", "3d"]);
    assert_eq!(notified(&hook, "API token `ci` expires")["kind"], "token_expiring");
    let new = secret(&["rotate", "ci", "--ttl", "90d"]);
    assert_eq!([&old, &new].map(works), [true, true]);
    assert!(secret(&["list"]).contains("(old secret: in "));
    let newest = secret(&["rotate", "ci", "--grace", "0s"]);
    assert_eq!([&old, &new, &newest].map(works), [false, false, true]);
}

#[test]
fn failure_after_stop_and_start_is_a_new_alert() {
    let (cluster, hook) = cluster_with_webhook(1);
    let crash = |signal| support::process::signal(cluster.serve("web", 1, "exec sleep 1000")[0], signal);
    crash(Signal::SIGKILL);
    let first = notified(&hook, "SIGKILL");
    assert_eq!(cluster.run(&["stop", "--wait", "web"]).code, 0);
    crash(Signal::SIGUSR1);
    let second = notified(&hook, "signal 10");
    assert!(second["id"] != first["id"] && second["since"].as_str() > first["since"].as_str(), "{second}");
    assert_eq!(second["kind"], "task_failed");
}

#[test]
fn kill_reported_late_by_a_lost_node_is_not_part_of_the_next_incident() {
    let (mut cluster, hook) = cluster_with_webhook(1);
    let original = cluster.serve("web", 1, "exec sleep 1000")[0];
    cluster.add_agent();
    cluster.wait_for_nodes(2);
    cluster.kill_agent(0);
    support::process::signal(original, Signal::SIGKILL);
    let has = |status: &Value, node: &str, field: &str, value: Value| {
        status["allocs"]
            .as_array()
            .into_iter()
            .flatten()
            .any(|it| it["node_name"] == node && it[field] == value)
    };
    cluster.wait_job("web", "replaced", |status| has(status, "n1", "healthy", true.into()));
    cluster.start_agent(0);
    let status = cluster
        .wait_job("web", "the original has ended", |status| !has(status, "n0", "state", "running".into()));
    support::process::signal(pids(&status)[0], Signal::SIGUSR1);
    let alert = notified(&hook, "signal 10");
    assert!(!alert["summary"].to_string().contains("crash loop"), "{alert}");
}
