use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use support::cluster::{Cluster, live};
use support::docker::Engine;
use support::wait::{SOON, until};

/// A directory that tasks may write to, whoever they run as.
fn open_dir(cluster: &Cluster, name: &str) -> PathBuf {
    let dir = cluster.dir().join(name);
    std::fs::create_dir(&dir).expect("ours");
    std::fs::set_permissions(&dir, std::os::unix::fs::PermissionsExt::from_mode(0o777)).expect("ours");
    dir
}

/// A server of files, which is well as long as there is a file `health`.
fn server(dir: &Path, more: &str) -> String {
    format!(
        "name: web
command: busybox
args: [httpd, -f, -h, {}, -p, '${{port.http}}']
ports: {{http: {{}}}}
resources: {{cpu: 1m, memory: 1MiB, memory_limit: none}}
services: [{{port: http, checks: [{{http: /health, interval: 1s, failures: 2}}]}}]
{more}
",
        dir.display()
    )
}

fn task(status: &Value) -> &Value {
    &status["allocs"][0]["tasks"][0]
}

/// Promise: a server that runs and answers badly is not healthy, and says why; it is again when it answers well. The agent may come back
/// meanwhile.
#[test]
fn a_server_that_turns_bad_is_unhealthy_and_says_why() {
    let mut cluster = Cluster::start(1);
    let dir = open_dir(&cluster, "pages");
    let health = dir.join("health");
    std::fs::write(&health, "fine\n").expect("ours");
    let run = cluster.submit_with(&server(&dir, ""), &[]);
    assert_eq!(run.code, 0, "{run:?}");
    assert_eq!(task(&cluster.status("web").expect("it is there"))["checked"]["verdict"], "passing");

    cluster.kill_agent(0);
    cluster.start_agent(0);
    let until_known = Instant::now() + Duration::from_secs(4);
    while Instant::now() < until_known {
        let status = cluster.status("web").expect("it is there");
        assert_eq!(status["healthy"], 1, "an agent that comes back changes nothing: {status}");
        std::thread::sleep(Duration::from_millis(100));
    }

    std::fs::remove_file(&health).expect("it is there");
    let status = cluster.wait_job("web", "it is failing", |status| status["health"] == "failing");
    let why = "web.web.0 on ";
    let said = status["why"].as_str().unwrap_or_default();
    assert!(said.starts_with(why) && said.contains("is unhealthy: GET /health: 404 Not Found"), "{said}");
    assert_eq!((&status["running"], &status["healthy"]), (&1.into(), &0.into()), "it runs on: {status}");
    assert!(cluster.run(&["status", "web"]).stdout.contains("unhealthy"));
    assert!(cluster.run(&["why", "web.web.0"]).stdout.contains("404 Not Found"));
    assert!(cluster.run(&["events", "web"]).stdout.contains("is unhealthy: GET /health: 404"));

    std::fs::write(&health, "fine\n").expect("ours");
    let status = cluster.wait_job("web", "it is healthy again", |status| status["health"] == "healthy");
    assert_eq!(task(&status)["attempt"], 1, "nobody asked for a restart: {status}");
}

/// Promise: a new version that does not pass its checks takes the place of one allocation, and the others go on.
#[test]
fn a_version_that_is_not_well_goes_no_further() {
    let cluster = Cluster::start(1);
    let (good, bad) = (open_dir(&cluster, "good"), open_dir(&cluster, "bad"));
    std::fs::write(good.join("health"), "fine\n").expect("ours");
    let run = cluster.submit_with(&server(&good, "count: 3"), &[]);
    assert_eq!(run.code, 0, "{run:?}");
    cluster.submit(&server(&bad, "count: 3"));
    cluster.wait_job("web", "the new version is not well", |status| status["health"] == "failing");
    std::thread::sleep(Duration::from_secs(2));
    let status = cluster.status("web").expect("it is there");
    let versions: Vec<(&Value, &Value)> =
        live(&status).map(|alloc| (&alloc["version"], &alloc["healthy"])).collect();
    let old = versions.iter().filter(|(version, healthy)| **version == 1 && **healthy == true).count();
    assert_eq!((old, versions.len()), (2, 3), "{status}");

    std::fs::write(bad.join("health"), "mended\n").expect("ours");
    cluster.wait_job("web", "all are of the new version", |status| {
        status["health"] == "healthy" && live(status).all(|alloc| alloc["version"] == 2)
    });
}

/// Promise: a script sees what its task sees, and a task that stays unwell is restarted as after any failure, with the reason.
#[test]
fn a_task_whose_script_fails_is_restarted() {
    let cluster = Cluster::start(1);
    let dir = open_dir(&cluster, "flags");
    let (flag, seen) = (dir.join("flag"), dir.join("seen"));
    // Each start makes the flag, so that the second one is well again.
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
    assert_eq!(std::fs::read_to_string(&seen).expect("it was asked"), "seen bot\n");
    std::fs::remove_file(&flag).expect("it is there");
    let status = cluster
        .wait_job("bot", "it runs again", |status| task(status)["attempt"] == 2 && status["healthy"] == 1);
    let end = &task(&status)["last_end"]["reason"]["check_failed"]["message"];
    assert_eq!(end, "script sh: exit code 3: the flag is gone", "{status}");
    let told = cluster.run(&["events", "bot"]).stdout;
    assert!(told.contains("restarted, because a check failed: script sh: exit code 3"), "{told}");
}

/// Promise: a container is as healthy as its own health check says, from its first answer to its last, and who waits for that waits as
/// long.
#[test]
fn a_container_is_as_healthy_as_it_says() {
    const IMAGE: &str = "story/box:1";
    let engine = Engine::shared();
    let _inside = engine.enter();
    engine.image(IMAGE, &json!({}));
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--docker-socket", engine.socket().to_str().expect("plain characters")]);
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
    let named = |status: &Value, name: &str| {
        let tasks = status["allocs"][0]["tasks"].as_array().cloned().unwrap_or_default();
        tasks.into_iter().find(|task| task["name"] == name).unwrap_or_default()
    };
    let status = until(SOON, "db runs", || {
        let status = cluster.status("shop")?;
        if named(&status, "db")["phase"] == "running" { Ok(status) } else { Err(status.to_string()) }
    });
    assert_eq!(named(&status, "db")["checked"]["verdict"], "starting", "{status}");
    assert_eq!(named(&status, "web")["phase"], "waiting", "{status}");
    cluster.wait_job("shop", "all of it is healthy", |status| status["health"] == "healthy");
    let status = cluster.wait_job("shop", "db is unhealthy", |status| status["health"] == "failing");
    let said = status["why"].as_str().unwrap_or_default();
    assert!(said.ends_with("task db is unhealthy: the container's health check: not ready"), "{said}");
    assert_eq!(cluster.run(&["stop", "shop"]).code, 0);
    cluster.wait_job("shop", "it has ended", |status| live(status).count() == 0);
}
