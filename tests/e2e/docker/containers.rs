use std::path::Path;
use std::time::{Duration, Instant};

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
    assert_eq!(
        task(&cluster.status("greedy").expect("job status"))["last_exit"]["reason"]["oom"]["node_exhausted"],
        false
    );

    let stubborn = "trap '' TERM; while true; do sleep 0.05; done";
    cluster.submit(&container("stubborn", "service", stubborn, "stop_timeout: 500ms"));
    cluster.wait_job("stubborn", "the job is running", |status| status["healthy"] == 1);
    assert_eq!(cluster.run(&["stop", "stubborn"]).code, 0);
    let status = cluster.wait_job("stubborn", "the allocation is terminal", |status| {
        status["allocs"][0]["state"] == "stopped"
    });
    assert_eq!(task(&status)["last_exit"]["reason"], "stopped", "{status}");

    let check = "docker: {healthcheck: {test: [CMD, 'true'], interval: 200ms, start_interval: 100ms}}";
    cluster.submit(&container(
        "taken",
        "service",
        "exec sleep 1000",
        &format!("restart: {{delay: 60s}}\n{check}"),
    ));
    cluster.wait_job("taken", "the job is running", |status| status["healthy"] == 1);
    let names = docker
        .call("GET /containers/json?filters={\"label\":[\"minijob.name=taken.0/taken\"]}", &Value::Null);
    let id = names.expect("Docker responds")[0]["Id"].as_str().expect("the container exists").to_owned();
    let inspected = docker.call(&format!("GET /containers/{id}/json"), &Value::Null).expect("it exists");
    assert!(inspected["Name"].as_str().is_some_and(|name| name.starts_with("/taken-0-")), "{inspected}");
    if inspected["Config"]["Healthcheck"]["StartInterval"].is_null() {
        cluster
            .wait_job("taken", "a warning", |status| status.to_string().contains("ignores `start_interval`"));
    }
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

#[test]
fn restarted_agent_does_not_wait_for_a_slow_docker() {
    let docker = DockerDaemon::start(&[]);
    let _netns = docker.enter();
    docker.image(IMAGE, &json!({}));
    let mut cluster = Cluster::start_with_long_timeout(0);
    cluster.add_agent_with(&flags(docker.socket()));
    cluster.wait_for_nodes(1);
    cluster.submit(&container("steady", "service", "echo ready; exec sleep 1000", ""));
    let before = pids(&cluster.wait_job("steady", "the job is running", |status| status["healthy"] == 1));
    let wait_for_logs = |cluster: &Cluster| {
        until(DEFAULT_TIMEOUT, "the agent returns the output", || {
            let logs = cluster.run(&["logs", "steady"]);
            if logs.stdout.contains("ready") { Ok(()) } else { Err(format!("{logs:?}")) }
        });
    };
    wait_for_logs(&cluster);

    docker.freeze();
    cluster.kill_agent(0);
    let started_at = Instant::now();
    cluster.start_agent_with(0, &flags(docker.socket()));
    wait_for_logs(&cluster);
    // A request to Docker times out after 5 seconds.
    assert!(started_at.elapsed() < Duration::from_secs(5), "connected after {:?}", started_at.elapsed());
    assert_eq!(pids(&cluster.status("steady").expect("the job exists")), before);
    docker.kill();
}

/// Containers keep their files when they restart, also if their sandbox has stopped with Docker.
#[test]
fn containers_keep_their_files_across_crashes_of_task_agent_and_docker() {
    let docker = DockerDaemon::start(&[]);
    let _netns = docker.enter();
    let mut cluster = cluster(&docker);
    let task = format!(
        "{{image: {IMAGE}, docker: {{network: shared}}, \
         args: [sh, -c, 'echo >> /tmp/runs; wc -l < /tmp/runs; exec sleep 1000']}}"
    );
    cluster.submit(&format!(
        "name: pod\nrestart: {{attempts: -1, delay: 100ms, backoff: constant}}\ntasks: {{a: {task}, b: {task}}}\n"
    ));
    let expect = |cluster: &Cluster, output: &str| {
        until(DEFAULT_TIMEOUT, "both tasks have logged each run once", || {
            let logs = ["a", "b"].map(|task| cluster.run(&["logs", "pod", task, "--all"]).stdout);
            let runs = |log: &String| log.lines().filter_map(|line| line.chars().last()).collect::<String>();
            let pids = pids(&cluster.status("pod")?);
            let is_up = pids.len() == 2 && pids.iter().all(|pid| support::process::is_alive(*pid));
            if is_up && logs.iter().all(|log| runs(log) == output) {
                Ok(pids)
            } else {
                Err(format!("{logs:?}"))
            }
        })
    };
    let running = expect(&cluster, "1");
    assert_eq!(cluster.status("pod").expect("job status")["allocs"][0]["tasks"][1]["attempt"], 1);
    running.into_iter().for_each(|pid| support::process::signal(pid, Signal::SIGKILL));
    expect(&cluster, "12");
    cluster.kill_agent(0);
    for container in
        docker.call("GET /containers/json", &Value::Null).expect("a list").as_array().expect("a list")
    {
        // The sandbox ignores SIGTERM, for which Docker would wait 10 seconds.
        let id = container["Id"].as_str().expect("an ID");
        docker
            .call(&format!("POST /containers/{id}/kill"), &Value::Null)
            .expect("Docker kills the container");
    }
    docker.stop();
    docker.ensure_running();
    cluster.start_agent_with(0, &flags(docker.socket()));
    expect(&cluster, "123");
    assert_eq!(cluster.run(&["stop", "pod"]).code, 0);
    until(DEFAULT_TIMEOUT, "the containers and the sandbox are removed", || {
        let all = docker.call("GET /containers/json?all=1", &Value::Null)?;
        if all.as_array().is_some_and(Vec::is_empty) { Ok(()) } else { Err(all.to_string()) }
    });
}

/// A name passes to the next version but is never taken from a foreign container. Only process 1 gets the stop
/// signal.
#[test]
fn named_container_is_replaced_gracefully_and_never_displaces_a_foreign_one() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let cluster = cluster(docker);
    let script =
        "trap 'sleep 0.3; kill -USR1 $w; wait $w; echo worker $?; exit' TERM; sleep 1000 & w=$!; wait";
    // A restarted task is healthy only once it has outlasted its previous attempt, so that attempt must be short.
    let update = "update: {min_healthy_time: 1s}";
    let file = |name: &str, version: u32| {
        container(
            "named",
            "service",
            script,
            &format!("docker: {{name: {name}, init: false}}\nenv: {{V: v{version}}}\n{update}"),
        )
    };
    let inspect =
        |name: &str| docker.call(&format!("GET /containers/{name}/json"), &Value::Null).expect("it exists");
    docker
        .call("POST /containers/create?name=foreign", &json!({ "Image": IMAGE, "Cmd": ["true"] }))
        .expect("created");
    let mut first = Value::Null;
    for version in [1, 2] {
        let run = cluster.submit_with(&file("db", version), &[]);
        assert_eq!(run.code, 0, "{run:?}");
        let status = cluster.status("named").expect("job status");
        assert!(pids(&status).iter().any(|pid| inspect("db")["State"]["Pid"] == *pid), "{status}");
        if version == 1 {
            first = status["allocs"][0]["id"].clone();
        }
    }
    let output = cluster.run(&["logs", first.as_str().expect("an allocation ID"), "--all"]);
    assert!(output.stdout.contains("worker 138"), "the worker must get SIGUSR1, not SIGTERM: {output:?}");
    let id = inspect("db")["Id"].clone();
    docker.call("POST /containers/db/restart", &Value::Null).expect("Docker restarts the container");
    let pid = inspect("db")["State"]["Pid"].clone();
    cluster.wait_job("named", "the next attempt adopts the restarted container", |status| {
        status["healthy"] == 1 && pids(status).iter().any(|running| pid == *running)
    });
    assert_eq!(inspect("db")["Id"], id);
    let before = inspect("db")["State"].clone();
    let run = cluster.submit_with(&file("foreign", 2), &[]);
    assert!(run.code == 1 && run.stderr.contains("docker rename foreign"), "{run:?}");
    assert_eq!(
        (&inspect("db")["State"], &inspect("foreign")["State"]["Status"]),
        (&before, &"created".into())
    );
    docker.call("DELETE /containers/foreign", &Value::Null).expect("removed");
}

/// Covers a name that another agent left behind, an in-place change of `logs`, a port that another program holds,
/// and the release of the name.
#[test]
fn named_container_survives_changes_and_frees_its_name() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let cluster = cluster(docker);
    let labels = json!({
        "minijob.owner": "/", "minijob.alloc": "0000000000001", "minijob.task": "hdb", "minijob.attempt": "1",
        "minijob.job": "default/hdb", "minijob.name": "hdb.0/hdb",
    });
    let left = json!({"Image": IMAGE, "Cmd": ["true"], "Labels": labels});
    docker.call("POST /containers/create?name=hdb", &left).expect("created");
    let file = |port: u16, extra: &str| {
        let keys =
            format!("docker: {{name: hdb}}\nports: {{http: {{static: {port}}}}}\nrestart: {{delay: 100ms}}");
        container(
            "hdb",
            "service",
            "exec sleep 1000",
            &format!("{keys}\nupdate: {{min_healthy_time: 100ms}}\n{extra}"),
        )
    };
    let inspect = || docker.call("GET /containers/hdb/json", &Value::Null);
    let deploy = |extra| {
        let run = cluster.submit_with(&file(18_471, extra), &[]);
        assert_eq!(run.code, 0, "{run:?}");
        inspect().expect("it exists")["Id"].clone()
    };
    deploy("env: {V: old}");
    let id = deploy("");
    deploy("logs: {max_files: 3}");
    support::process::signal(pids(&cluster.status("hdb").expect("job status"))[0], Signal::SIGKILL);
    cluster.wait_job("hdb", "a restart", |status| {
        status.to_string().contains("\"attempt\":2") && status["running"] == 1
    });
    let before = inspect().expect("it exists");
    assert_eq!(before["Id"], id);

    let _other = std::net::TcpListener::bind("127.0.0.2:18472").expect("the port is free");
    cluster.submit(&file(18_472, ""));
    cluster.wait_job("hdb", "the conflict", |status| {
        status.to_string().contains("port 18472 (`http`) is in use")
    });
    assert_eq!(inspect().expect("it exists")["State"], before["State"]);
    assert_eq!(cluster.run(&["stop", "--wait", "hdb"]).code, 0);
    assert!(inspect().is_err(), "the name is free");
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

#[test]
fn own_health_check_counts_after_the_agent_has_restarted_without_docker() {
    let docker = DockerDaemon::start(&["--live-restore"]);
    let _netns = docker.enter();
    let check = json!({"Test": ["CMD-SHELL", "! cat /tmp/fault"], "Interval": 500_000_000, "Retries": 1});
    docker.image(IMAGE, &json!({"Healthcheck": check}));
    let mut cluster = Cluster::start_with_long_timeout(0);
    cluster.add_agent_with(&flags(docker.socket()));
    cluster.submit(&container("web", "service", "sleep 1000", ""));
    cluster.wait_job("web", "the check passes", |status| status["healthy"] == 1);

    // After its restart, Docker 20.10 only repeats the last result, so the fault must come first.
    assert_eq!(cluster.run(&["exec", "web", "--", "sh", "-c", "echo broken >/tmp/fault"]).code, 0);
    let is_failing = |status: &Value| task(status)["health"].to_string().contains("broken");
    cluster.wait_job("web", "the check fails", is_failing);

    cluster.kill_agent(0);
    docker.stop();
    cluster.start_agent_with(0, &flags(docker.socket()));
    cluster.wait_job("web", "the agent has reattached", |status| task(status)["health"].is_null());
    docker.ensure_running();
    cluster.wait_job("web", "the check fails again", is_failing);
}
