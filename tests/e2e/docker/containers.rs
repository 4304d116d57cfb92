use std::path::Path;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::cluster::{Cluster, pids};
use support::docker::{DockerDaemon, Registry};
use support::wait::{DEFAULT_TIMEOUT, until};

const IMAGE: &str = "e2e/box:1";

/// Starts one server and one agent that uses this Docker daemon. Both run in the daemon's network namespace,
/// as do CLI commands, so published ports are reachable.
fn cluster(docker: &DockerDaemon) -> Cluster {
    docker.image(IMAGE, &json!({}));
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&flags(docker.socket()));
    cluster.wait_for_nodes(1);
    cluster
}

fn flags(socket: &Path) -> [&str; 2] {
    ["--docker-socket", socket.to_str().expect("valid UTF-8")]
}

/// Returns a job file for one container that runs a shell script.
fn container(name: &str, kind: &str, script: &str, extra: &str) -> String {
    let script = serde_json::to_string(script).expect("encode the script as JSON, which is valid YAML");
    format!(
        "name: {name}\ntype: {kind}\nimage: {IMAGE}\nargs: [sh, -c, {script}]\nresources: {{cpu: 1m}}\n{extra}\n"
    )
}

fn task(status: &Value) -> &Value {
    &status["allocs"][0]["tasks"][0]
}

/// Covers a container's life cycle: start, published port, logs, `exec`, restart and removal.
#[test]
fn container_supports_ports_logs_exec_and_restart() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let cluster = cluster(docker);
    let serve = "echo listening at $MINIJOB_PORT_HTTP; echo it answers > /tmp/index.html; exec httpd -f -h /tmp -p 80";
    let file = container("web", "service", serve, "ports: {http: {to: 80}}\nrestart: {delay: 100ms}");
    let run = cluster.submit_with(&file, &[]);
    assert_eq!(run.code, 0, "{run:?}");
    let status = cluster.status("web").expect("job status");
    let port = status["allocs"][0]["ports"]["http"].as_u64().expect("the value is set");
    let result = until(DEFAULT_TIMEOUT, "the published port responds", || {
        let page = std::process::Command::new("busybox")
            .args(["wget", "-qO-", &format!("http://127.0.0.1:{port}/")])
            .output();
        let page = page.expect("run busybox");
        if page.status.success() {
            Ok(String::from_utf8_lossy(&page.stdout).into_owned())
        } else {
            Err(format!("{page:?}"))
        }
    });
    assert_eq!(result, "it answers\n");
    assert_eq!(cluster.run(&["logs", "web"]).stdout, "listening at 80\n");
    let inside = cluster.run(&["exec", "web", "--", "sh", "-c", "cat /tmp/index.html; hostname; exit 3"]);
    assert_eq!((inside.code, inside.stdout.as_str()), (3, "it answers\nweb\n"), "{inside:?}");

    support::process::signal(pids(&status)[0], Signal::SIGKILL);
    let status = cluster.wait_job("web", "the job is running again", |status| {
        task(status)["attempt"] == 2 && status["running"] == 1
    });
    assert_eq!(task(&status)["last_exit"]["reason"]["signal"], 9, "{status}");

    assert_eq!(cluster.run(&["stop", "web"]).code, 0);
    let owner = format!("minijob.owner={}", cluster.agent_dir(0).display());
    let filter = json!({ "label": [owner] }).to_string();
    until(DEFAULT_TIMEOUT, "the job's containers are removed", || {
        let all = docker.call(&format!("GET /containers/json?all=1&filters={filter}"), &Value::Null)?;
        if all.as_array().is_some_and(Vec::is_empty) { Ok(()) } else { Err(all.to_string()) }
    });
}

#[test]
fn container_exit_reasons_are_reported() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let cluster = cluster(docker);
    let once = "restart: {attempts: 0}\nreschedule: {attempts: 0}";
    let run_to_exit = |name: &str, script: &str, extra: &str| {
        let result = cluster.submit_with(
            &container(name, "batch", script, &format!("{once}\n{extra}")),
            &["--wait", "--exit-code"],
        );
        (result.code, task(&cluster.status(name).expect("job status"))["last_exit"].clone())
    };
    let (code, end) = run_to_exit("fails", "echo no database >&2; exit 7", "");
    assert_eq!(
        (code, &end["reason"]["exit"], &end["tail"]),
        (7, &7.into(), &"no database\n".into()),
        "{end}"
    );
    assert_eq!(run_to_exit("works", "exit 0", "").0, 0);
    // Written by hand because `container` already sets `resources`.
    let greedy = format!(
        "name: greedy\ntype: batch\nimage: {IMAGE}\nargs: [sh, -c, 'exec tail /dev/zero']\nresources: {{memory: 16MiB}}\n{once}\n"
    );
    assert_eq!(cluster.submit_with(&greedy, &["--wait", "--exit-code"]).code, 137);
    assert_eq!(task(&cluster.status("greedy").expect("job status"))["last_exit"]["reason"], "oom");

    let stubborn = "trap '' TERM; while true; do sleep 0.05; done";
    cluster.submit(&container("stubborn", "service", stubborn, "stop_timeout: 500ms"));
    cluster.wait_job("stubborn", "the job is running", |status| status["healthy"] == 1);
    assert_eq!(cluster.run(&["stop", "stubborn"]).code, 0);
    let status = cluster.wait_job("stubborn", "the allocation is terminal", |status| {
        status["allocs"][0]["state"] == "stopped"
    });
    assert_eq!(task(&status)["last_exit"]["reason"], "stopped", "{status}");

    cluster.submit(&container("taken", "service", "exec sleep 1000", "restart: {delay: 60s}"));
    cluster.wait_job("taken", "the job is running", |status| status["healthy"] == 1);
    let names = docker
        .call("GET /containers/json?filters={\"label\":[\"minijob.name=taken.0/taken\"]}", &Value::Null);
    let id = names.expect("Docker responds")[0]["Id"].as_str().expect("the container exists").to_owned();
    docker
        .call(&format!("DELETE /containers/{id}?force=1"), &Value::Null)
        .expect("Docker deletes the object");
    let status =
        cluster.wait_job("taken", "the exit is reported", |status| task(status)["last_exit"].is_object());
    assert_eq!(task(&status)["last_exit"]["reason"], "removed", "{status}");
}

/// After the agent is killed and restarted, the same container is running and no log line is lost or
/// duplicated.
#[test]
fn container_survives_agent_crash() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let mut cluster = cluster(docker);
    let count = "i=0; while true; do i=$((i+1)); echo line $i; sleep 0.02; done";
    cluster.submit(&container("steady", "service", count, ""));
    let before = pids(&cluster.wait_job("steady", "the job is running", |status| status["healthy"] == 1));
    for _ in 0..3 {
        cluster.kill_agent(0);
        std::thread::sleep(Duration::from_millis(300));
        cluster.start_agent_with(0, &flags(docker.socket()));
        cluster.wait_for_nodes(1);
    }
    let status = cluster.wait_job("steady", "the job is running", |status| status["healthy"] == 1);
    assert_eq!((pids(&status), &task(&status)["attempt"]), (before, &1.into()), "{status}");
    let numbers = until(DEFAULT_TIMEOUT, "log collection continues", || {
        let logs = cluster.run(&["logs", "steady", "--all"]);
        let numbers: Vec<u64> =
            logs.stdout.lines().filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect();
        if numbers.len() > 60 { Ok(numbers) } else { Err(format!("{logs:?}")) }
    });
    assert!(numbers.windows(2).all(|pair| pair[1] == pair[0] + 1), "missing or duplicate lines: {numbers:?}");
}

/// A tag that is pushed late is found by a retry. A later restart does not need the registry, even with
/// `pull: always`.
#[test]
fn image_pushed_later_is_pulled_and_restart_needs_no_registry() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let cluster = cluster(docker);
    let registry = Registry::start(docker, false);
    let keys = "args: [sleep, '1000']\ndocker: {pull: always}\nrestart: {attempts: -1, delay: 300ms, backoff: constant}";
    let first = cluster.submit_with(&format!("name: late\nimage: {}/late:1\n{keys}\n", registry.addr()), &[]);
    assert!(first.code == 1 && first.stderr.contains("/late:1"), "{first:?}");
    registry.push(docker, IMAGE, "late:1");
    let before = pids(&cluster.wait_job("late", "the container runs", |status| status["running"] == 1));
    drop(registry);
    support::process::signal(before[0], Signal::SIGKILL);
    cluster.wait_job("late", "the container runs again", |status| {
        status["running"] == 1 && ![vec![], before.clone()].contains(&pids(status))
    });
}

/// `run` reports a mistake in the job at the first failed start, with the error from the registry or from Docker.
#[test]
fn missing_image_or_program_fails_immediately() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let cluster = cluster(docker);
    let registry = Registry::start(docker, false);
    let once = "restart: {attempts: 3, delay: 60s}\nreschedule: {attempts: 0}";
    let job =
        |name: &str, image: &str, extra: &str| format!("name: {name}\nimage: {image}\n{extra}\n{once}\n");
    let missing = cluster.submit_with(&job("missing", &format!("{}/none:1", registry.addr()), ""), &[]);
    assert!(missing.code == 1 && missing.stderr.contains("/none:1"), "{missing:?}");
    assert!(missing.stderr.contains("not found") || missing.stderr.contains("unknown"), "{missing:?}");
    let program = cluster.submit_with(&job("program", IMAGE, "args: [no-such-program]"), &[]);
    assert!(program.code == 1 && program.stderr.contains("No such file or directory"), "{program:?}");
}

#[test]
fn containers_of_a_group_resolve_each_other_by_name() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let cluster = cluster(docker);
    let file = format!(
        "name: shop\ntype: batch\nrestart: {{attempts: 20, delay: 200ms}}\ntasks:\n  \
         db:\n    image: {IMAGE}\n    args: [sh, -c, 'echo rows > /tmp/index.html; exec httpd -f -h /tmp -p 5432']\n    \
         lifecycle: {{hook: prestart, sidecar: true}}\n    docker: {{aliases: [database]}}\n  \
         web:\n    image: {IMAGE}\n    args: [sh, -c, 'wget -qO- http://db:5432/ && wget -qO- http://database:5432/']\n"
    );
    let run = cluster.submit_with(&file, &["--wait"]);
    assert_eq!(run.code, 0, "{run:?} {:?}", cluster.status("shop"));
    let output = cluster.run(&["logs", "shop", "web", "--all"]).stdout;
    assert_eq!(output.matches("rows").count(), 2, "{output}");
}

/// Containers with `network: shared` reach each other on the loopback address.
#[test]
fn containers_can_share_localhost() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let cluster = cluster(docker);
    let file = format!(
        "name: pod\ntype: batch\nrestart: {{attempts: 20, delay: 200ms}}\ntasks:\n  \
         db:\n    image: {IMAGE}\n    args: [sh, -c, 'echo rows > /tmp/index.html; exec httpd -f -h /tmp -p 5432']\n    \
         lifecycle: {{hook: prestart, sidecar: true}}\n    docker: {{network: shared}}\n  \
         web:\n    image: {IMAGE}\n    args: [wget, -qO-, \"http://127.0.0.1:5432/\"]\n    docker: {{network: shared}}\n"
    );
    let run = cluster.submit_with(&file, &["--wait"]);
    assert_eq!(run.code, 0, "{run:?} {:?}", cluster.status("pod"));
    let output = cluster.run(&["logs", "pod", "web", "--all"]).stdout;
    assert_eq!(output.matches("rows").count(), 1, "{output}");
}
