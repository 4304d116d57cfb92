use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use support::cluster::{Cluster, live};
use support::docker::DockerDaemon;
use support::wait::{DEFAULT_TIMEOUT, until};

/// Creates a directory that tasks can write to as any user.
fn writable_dir(cluster: &Cluster, name: &str) -> PathBuf {
    let dir = cluster.dir().join(name);
    std::fs::create_dir(&dir).expect("create the directory");
    std::fs::set_permissions(&dir, std::os::unix::fs::PermissionsExt::from_mode(0o777))
        .expect("set permissions");
    dir
}

/// Returns a job file for a file server that is healthy while the file `health` exists.
fn server(dir: &Path, extra: &str) -> String {
    format!(
        "name: web
command: busybox
args: [httpd, -f, -h, {}, -p, '${{port.http}}']
ports: {{http: {{}}}}
resources: {{cpu: 1m, memory: 1MiB, memory_limit: none}}
services: [{{port: http, checks: [{{http: /health, interval: 1s, failures: 2}}]}}]
{extra}
",
        dir.display()
    )
}

fn task(status: &Value) -> &Value {
    &status["allocs"][0]["tasks"][0]
}

/// A failing HTTP check marks the task unhealthy, with the reason, until the check passes again. An agent
/// restart does not affect health.
#[test]
fn failing_http_check_marks_task_unhealthy_with_reason() {
    let mut cluster = Cluster::start(1);
    let dir = writable_dir(&cluster, "pages");
    let health = dir.join("health");
    std::fs::write(&health, "fine\n").expect("write the file");
    let run = cluster.submit_with(&server(&dir, ""), &[]);
    assert_eq!(run.code, 0, "{run:?}");
    assert_eq!(task(&cluster.status("web").expect("job status"))["health"]["status"], "passing");

    cluster.kill_agent(0);
    cluster.start_agent(0);
    let deadline = Instant::now() + Duration::from_secs(4);
    while Instant::now() < deadline {
        let status = cluster.status("web").expect("job status");
        assert_eq!(status["healthy"], 1, "an agent restart must not affect health: {status}");
        std::thread::sleep(Duration::from_millis(100));
    }

    std::fs::remove_file(&health).expect("remove the file");
    let status = cluster.wait_job("web", "the job is failing", |status| status["health"] == "failing");
    let prefix = "web.0 on ";
    let message = status["message"].as_str().unwrap_or_default();
    assert!(
        message.starts_with(prefix) && message.contains("is unhealthy: GET /health: 404 Not Found"),
        "{message}"
    );
    assert_eq!(
        (&status["running"], &status["healthy"]),
        (&1.into(), &0.into()),
        "the task must keep running: {status}"
    );
    assert!(cluster.run(&["status", "web"]).stdout.contains("unhealthy"));
    assert!(cluster.run(&["why", "web.0"]).stdout.contains("404 Not Found"));
    assert!(cluster.run(&["events", "web"]).stdout.contains("is unhealthy: GET /health: 404"));

    std::fs::write(&health, "fine\n").expect("write the file");
    let status = cluster.wait_job("web", "the job is healthy again", |status| status["health"] == "healthy");
    assert_eq!(task(&status)["attempt"], 1, "the task must not restart: {status}");
}

/// A new version that fails its checks runs beside the old allocations and replaces none of them.
#[test]
fn unhealthy_version_halts_rolling_update() {
    let cluster = Cluster::start(1);
    let (good, bad) = (writable_dir(&cluster, "good"), writable_dir(&cluster, "bad"));
    std::fs::write(good.join("health"), "fine\n").expect("write the file");
    let keys = "count: 3\nupdate: {min_healthy_time: 500ms}";
    let run = cluster.submit_with(&server(&good, keys), &[]);
    assert_eq!(run.code, 0, "{run:?}");
    cluster.submit(&server(&bad, keys));
    cluster.wait_job("web", "the new version is unhealthy", |status| {
        live(status)
            .any(|alloc| alloc["version"] == 2 && alloc["state"] == "running" && alloc["healthy"] == false)
    });
    std::thread::sleep(Duration::from_secs(2));
    let status = cluster.status("web").expect("job status");
    let versions: Vec<(&Value, &Value)> =
        live(&status).map(|alloc| (&alloc["version"], &alloc["healthy"])).collect();
    let old = versions.iter().filter(|(version, healthy)| **version == 1 && **healthy == true).count();
    assert_eq!((old, versions.len()), (3, 4), "{status}");

    std::fs::write(bad.join("health"), "fixed\n").expect("write the file");
    cluster.wait_job("web", "all allocations run the new version", |status| {
        status["health"] == "healthy" && live(status).all(|alloc| alloc["version"] == 2)
    });
}

/// A script check runs in the task's environment. With `check_restart`, a task that stays unhealthy is
/// restarted, with the check output as the exit reason.
#[test]
fn failing_script_check_restarts_task() {
    let cluster = Cluster::start(1);
    let dir = writable_dir(&cluster, "flags");
    let (flag, seen) = (dir.join("flag"), dir.join("seen"));
    // Every start creates the flag, so the second attempt is healthy again.
    let file = format!(
        "name: bot
command: /bin/sh
args: [-c, 'touch {flag}; exec sleep 1000']
env: {{MOTTO: seen}}
resources: {{cpu: 1m, memory: 1MiB, memory_limit: none}}
restart: {{delay: 100ms}}
services:
  - checks: [{{script: [sh, -c, 'echo $MOTTO $MINIJOB_TASK > {seen}; test -e {flag} || {{ echo the flag is gone; exit 3; }}'], interval: 1s}}]
    check_restart: {{limit: 2, grace: 0s}}
",
        flag = flag.display(),
        seen = seen.display(),
    );
    let run = cluster.submit_with(&file, &[]);
    assert_eq!(run.code, 0, "{run:?}");
    assert_eq!(std::fs::read_to_string(&seen).expect("the check script ran"), "seen bot\n");
    std::fs::remove_file(&flag).expect("remove the file");
    let status = cluster.wait_job("bot", "the job is running again", |status| {
        task(status)["attempt"] == 2 && status["healthy"] == 1
    });
    let end = &task(&status)["last_exit"]["reason"]["check_failed"]["message"];
    assert_eq!(end, "script sh: exit code 3: the flag is gone", "{status}");
    let events = cluster.run(&["events", "bot"]).stdout;
    assert!(events.contains("restarted, because a check failed: script sh: exit code 3"), "{events}");
}

/// A container's health follows its Docker health check, and dependent tasks wait for that check to pass.
#[test]
fn container_health_follows_docker_health_check() {
    const IMAGE: &str = "e2e/box:1";
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    docker.image(IMAGE, &json!({}));
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--docker-socket", docker.socket().to_str().expect("valid UTF-8")]);
    cluster.wait_for_nodes(1);
    let file = format!(
        "name: shop
tasks:
  db:
    image: {IMAGE}
    args: [sh, -c, 'sleep 2; touch /tmp/ready; sleep 12; rm /tmp/ready; exec sleep 1000']
    resources: {{cpu: 1m}}
    docker: {{healthcheck: {{test: 'test -e /tmp/ready || {{ echo not ready; exit 1; }}', interval: 1s, retries: 3}}}}
  web:
    image: {IMAGE}
    args: [sleep, '1000']
    resources: {{cpu: 1m}}
    after: [{{task: db, condition: healthy}}]
"
    );
    cluster.submit(&file);
    let task_named = |status: &Value, name: &str| {
        let tasks = status["allocs"][0]["tasks"].as_array().cloned().unwrap_or_default();
        tasks.into_iter().find(|task| task["name"] == name).unwrap_or_default()
    };
    let status = until(DEFAULT_TIMEOUT, "db runs", || {
        let status = cluster.status("shop")?;
        if task_named(&status, "db")["phase"] == "running" { Ok(status) } else { Err(status.to_string()) }
    });
    assert_eq!(task_named(&status, "db")["health"]["status"], "starting", "{status}");
    assert_eq!(task_named(&status, "web")["phase"], "waiting", "{status}");
    cluster.wait_job("shop", "all allocations are healthy", |status| status["health"] == "healthy");
    let status = cluster.wait_job("shop", "db is unhealthy", |status| status["health"] == "failing");
    let message = status["message"].as_str().unwrap_or_default();
    assert!(message.ends_with("task db is unhealthy: the container's health check: not ready"), "{message}");
    assert_eq!(cluster.run(&["stop", "shop"]).code, 0);
    cluster.wait_job("shop", "the allocation is terminal", |status| live(status).count() == 0);
}
