//! Reboots and restarts of Docker.

use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::cluster::{Cluster, change_boot_id, pids};
use support::disk::with_own_mounts;
use support::docker::DockerDaemon;
use support::markers::Markers;
use support::receivers::webhook::Webhook;
use support::wait::{DEFAULT_TIMEOUT, until};

const IMAGE: &str = "e2e/box:1";

/// Returns a job that has no restart attempt. It runs a process, or a container that sees `notes` at the same path.
fn job(name: &str, script: &str, notes: &Markers, is_container: bool) -> Value {
    let dir = notes.path("");
    let script = format!("cd {dir}; {script}");
    let mut job =
        json!({"name": name, "resources": {"cpu": "1m"}, "restart": {"attempts": 0, "on_exhausted": "fail"}});
    if is_container {
        job["image"] = IMAGE.into();
        job["args"] = json!(["sh", "-c", script]);
        job["volumes"] = json!({"notes": {"path": dir.trim_end_matches('/')}});
        job["mounts"] = json!([{"volume": "notes", "to": dir.trim_end_matches('/')}]);
    } else {
        job["command"] = "/bin/sh".into();
        job["args"] = json!(["-c", script]);
    }
    job
}

/// Submits a database that is healthy only after two seconds, and a service and a batch job that fail if they start
/// earlier. The batch job has one retry. Returns the receiver of the notifications.
fn submit_jobs(cluster: &Cluster, notes: &Markers, is_container: bool) -> Webhook {
    let mut db = job("db", "sleep 2; touch ready; exec sleep 1000", notes, is_container);
    let check =
        json!({"script": ["/bin/sh", "-c", format!("test -e {}", notes.path("ready"))], "interval": "1s"});
    db["services"] = json!([{"port": "none", "checks": [check]}]);
    let mut api = job("api", "test -e ready && exec sleep 1000", notes, is_container);
    api["depends_on"] = json!({"job": "db", "condition": "healthy"});
    let mut report = job("report", "test -e ready && exec sleep 1000", notes, is_container);
    report["depends_on"] = api["depends_on"].clone();
    report["type"] = "batch".into();
    report["restart"] = json!({"attempts": 1, "delay": "100ms"});
    for job in [db, api, report] {
        cluster.submit(&job.to_string());
    }
    for name in ["db", "api", "report"] {
        cluster.wait_job(name, "the job is healthy", |status| status["healthy"] == 1);
    }
    let hook = Webhook::start();
    let added = cluster.run(&["alert", "add", "webhook", &hook.url("/hook")]);
    assert_eq!(added.code, 0, "{added:?}");
    hook
}

fn task(status: &Value) -> &Value {
    &status["allocs"][0]["tasks"][0]
}

/// Checks that the jobs are back in their allocations, and that one notification has the summary `event`.
fn expect_recovery(cluster: &Cluster, hook: &Webhook, cause: &str, event: &str) {
    for (name, used) in [("db", 0), ("api", 0), ("report", 1)] {
        let is_back = |status: &Value| status["healthy"] == 1 && task(status)["attempt"] == 2;
        let status = cluster.wait_job(name, "the second attempt is healthy", is_back);
        assert_eq!(task(&status)["restart_attempt"], used + 1, "{status}");
    }
    let events = cluster.run(&["events"]).stdout;
    assert_eq!(events.matches(&format!("ended: interrupted, because {cause}")).count(), 3, "{events}");
    hook.wait_for(event, |request| String::from_utf8_lossy(&request.body).contains(event));
    until(DEFAULT_TIMEOUT, "the alert is resolved", || {
        let list = cluster.run(&["alert"]).stdout;
        if list.contains("node_restarted") || list.contains(event) { Err(list) } else { Ok(()) }
    });
    let sent = hook.requests().into_iter().map(|it| serde_json::from_slice::<Value>(&it.body).expect("JSON"));
    let sent: Vec<Value> = sent.filter(|message| message["action"] != "test").collect();
    assert!(sent.len() == 1 && sent[0]["alerts"].as_array().is_some_and(|all| all.len() == 1), "{sent:#?}");
}

/// The server reboots too, and the executor records that the shutdown has terminated the database.
#[test]
fn services_return_in_order_after_a_reboot_with_one_notification() {
    with_own_mounts(|| {
        let mut cluster = Cluster::start_with_long_timeout(1);
        let notes = Markers::new(cluster.dir());
        let hook = submit_jobs(&cluster, &notes, false);
        let db = pids(&cluster.status("db").expect("job status"))[0];
        cluster.kill_agent(0);
        cluster.kill_server(Signal::SIGKILL);
        support::process::signal(db, Signal::SIGTERM);
        std::thread::sleep(Duration::from_millis(300));
        cluster.kill_node(0);
        std::fs::remove_file(notes.path("ready")).expect("the database was ready");
        change_boot_id(cluster.dir());
        cluster.start_server();
        cluster.start_agent(0);
        expect_recovery(&cluster, &hook, "the node rebooted", "node n0 rebooted");
    });
}

fn docker_cluster(docker: &DockerDaemon) -> Cluster {
    docker.image(IMAGE, &json!({}));
    let mut cluster = Cluster::start_with_long_timeout(0);
    let dir = cluster.dir().join("notes");
    let socket = docker.socket();
    cluster.add_agent_with(&[
        "--docker-socket",
        socket.to_str().expect("valid UTF-8"),
        "--allow-path",
        dir.to_str().expect("valid UTF-8"),
    ]);
    cluster.wait_for_nodes(1);
    cluster
}

#[test]
fn services_return_in_order_after_a_docker_restart_with_one_notification() {
    let docker = DockerDaemon::start(&[]);
    let _netns = docker.enter();
    let cluster = docker_cluster(&docker);
    let notes = Markers::new(cluster.dir());
    let hook = submit_jobs(&cluster, &notes, true);
    docker.stop();
    std::fs::remove_file(notes.path("ready")).expect("the database was ready");
    docker.ensure_running();
    expect_recovery(&cluster, &hook, "Docker restarted", "Docker restarted on node n0");
}
