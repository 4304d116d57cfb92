use std::path::Path;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::cluster::{Cluster, pids};
use support::docker::{Engine, Registry};
use support::wait::{SOON, until};

const IMAGE: &str = "story/box:1";

/// Starts one server and one agent that uses this engine. Both, and the commands, are in its network: its ports are there.
fn cluster(engine: &Engine) -> Cluster {
    engine.image(IMAGE, &json!({}));
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&flags(engine.socket()));
    cluster.wait_for_nodes(1);
    cluster
}

fn flags(socket: &Path) -> [&str; 2] {
    ["--docker-socket", socket.to_str().expect("plain characters")]
}

/// A job of one container that runs a line of shell.
fn container(name: &str, kind: &str, script: &str, more: &str) -> String {
    let script = serde_json::to_string(script).expect("a text is JSON, and JSON is YAML");
    format!(
        "name: {name}\ntype: {kind}\nimage: {IMAGE}\nargs: [sh, -c, {script}]\nresources: {{cpu: 1m}}\n{more}\n"
    )
}

fn task(status: &Value) -> &Value {
    &status["allocs"][0]["tasks"][0]
}

/// Promises 1 to 4 for a container: it runs, is reached at its port, says what it says, is entered, is restarted, and goes away without a trace.
#[test]
fn a_container_is_as_good_as_a_process() {
    let engine = Engine::shared();
    let _inside = engine.enter();
    let cluster = cluster(engine);
    let serve = "echo listening at $MINIJOB_PORT_HTTP; echo it answers > /tmp/index.html; exec httpd -f -h /tmp -p 80";
    let file = container("web", "service", serve, "ports: {http: {to: 80}}\nrestart: {delay: 100ms}");
    let run = cluster.submit_with(&file, &[]);
    assert_eq!(run.code, 0, "{run:?}");
    let status = cluster.status("web").expect("it is there");
    let port = status["allocs"][0]["ports"]["http"].as_u64().expect("it has one");
    let answer = until(SOON, "its port answers", || {
        let page = std::process::Command::new("busybox")
            .args(["wget", "-qO-", &format!("http://127.0.0.1:{port}/")])
            .output();
        let page = page.expect("busybox is there");
        if page.status.success() {
            Ok(String::from_utf8_lossy(&page.stdout).into_owned())
        } else {
            Err(format!("{page:?}"))
        }
    });
    assert_eq!(answer, "it answers\n");
    assert_eq!(cluster.run(&["logs", "web"]).stdout, "listening at 80\n");
    let inside = cluster.run(&["exec", "web", "--", "sh", "-c", "cat /tmp/index.html; hostname; exit 3"]);
    assert_eq!((inside.code, inside.stdout.as_str()), (3, "it answers\nweb\n"), "{inside:?}");

    support::process::signal(pids(&status)[0], Signal::SIGKILL);
    let status = cluster
        .wait_job("web", "it runs again", |status| task(status)["attempt"] == 2 && status["running"] == 1);
    assert_eq!(task(&status)["last_end"]["reason"]["signal"], 9, "{status}");

    assert_eq!(cluster.run(&["stop", "web"]).code, 0);
    let owner = format!("minijob.owner={}", cluster.agent_dir(0).display());
    let filter = json!({ "label": [owner] }).to_string();
    until(SOON, "the engine has nothing of it", || {
        let all = engine.call(&format!("GET /containers/json?all=1&filters={filter}"), &Value::Null)?;
        if all.as_array().is_some_and(Vec::is_empty) { Ok(()) } else { Err(all.to_string()) }
    });
}

/// Promises 5 and 6: each way to end has its reason.
#[test]
fn containers_end_with_their_reasons() {
    let engine = Engine::shared();
    let _inside = engine.enter();
    let cluster = cluster(engine);
    let once = "restart: {attempts: 0}\nreschedule: {attempts: 0}";
    let ended = |name: &str, script: &str, more: &str| {
        let answer = cluster.submit_with(
            &container(name, "batch", script, &format!("{once}\n{more}")),
            &["--wait", "--exit-code"],
        );
        (answer.code, task(&cluster.status(name).expect("it is there"))["last_end"].clone())
    };
    let (code, end) = ended("fails", "echo no database >&2; exit 7", "");
    assert_eq!(
        (code, &end["reason"]["exit"], &end["tail"]),
        (7, &7.into(), &"no database\n".into()),
        "{end}"
    );
    assert_eq!(ended("works", "exit 0", "").0, 0);
    // In its own file: `resources` is written by `container` already.
    let greedy = format!(
        "name: greedy\ntype: batch\nimage: {IMAGE}\nargs: [sh, -c, 'exec tail /dev/zero']\nresources: {{memory: 16MiB}}\n{once}\n"
    );
    assert_eq!(cluster.submit_with(&greedy, &["--wait", "--exit-code"]).code, 137);
    assert_eq!(task(&cluster.status("greedy").expect("it is there"))["last_end"]["reason"], "oom");

    let stubborn = "trap '' TERM; while true; do sleep 0.05; done";
    cluster.submit(&container("stubborn", "service", stubborn, "stop_timeout: 500ms"));
    cluster.wait_job("stubborn", "it runs", |status| status["healthy"] == 1);
    assert_eq!(cluster.run(&["stop", "stubborn"]).code, 0);
    let status =
        cluster.wait_job("stubborn", "it has ended", |status| status["allocs"][0]["state"] == "stopped");
    assert_eq!(task(&status)["last_end"]["reason"], "stopped", "{status}");

    cluster.submit(&container("taken", "service", "exec sleep 1000", "restart: {delay: 60s}"));
    cluster.wait_job("taken", "it runs", |status| status["healthy"] == 1);
    let names = engine.call(
        "GET /containers/json?filters={\"label\":[\"minijob.name=taken.taken.0/taken\"]}",
        &Value::Null,
    );
    let id = names.expect("an answer")[0]["Id"].as_str().expect("it is there").to_owned();
    engine.call(&format!("DELETE /containers/{id}?force=1"), &Value::Null).expect("it goes");
    let status = cluster.wait_job("taken", "its end is known", |status| task(status)["last_end"].is_object());
    assert_eq!(task(&status)["last_end"]["reason"], "removed", "{status}");
}

/// Promise 14: the agent is killed, and comes back: the same container, and every line once.
#[test]
fn a_container_does_not_notice_that_its_agent_was_killed() {
    let engine = Engine::shared();
    let _inside = engine.enter();
    let mut cluster = cluster(engine);
    let count = "i=0; while true; do i=$((i+1)); echo line $i; sleep 0.02; done";
    cluster.submit(&container("steady", "service", count, ""));
    let before = pids(&cluster.wait_job("steady", "it runs", |status| status["healthy"] == 1));
    for _ in 0..3 {
        cluster.kill_agent(0);
        std::thread::sleep(Duration::from_millis(300));
        cluster.start_agent_with(0, &flags(engine.socket()));
        cluster.wait_for_nodes(1);
    }
    let status = cluster.wait_job("steady", "it runs", |status| status["healthy"] == 1);
    assert_eq!((pids(&status), &task(&status)["attempt"]), (before, &1.into()), "{status}");
    let numbers = until(SOON, "its output is read on", || {
        let logs = cluster.run(&["logs", "steady", "--all"]);
        let numbers: Vec<u64> =
            logs.stdout.lines().filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect();
        if numbers.len() > 60 { Ok(numbers) } else { Err(format!("{logs:?}")) }
    });
    assert!(
        numbers.windows(2).all(|pair| pair[1] == pair[0] + 1),
        "no line is missing or doubled: {numbers:?}"
    );
}

/// A start that cannot succeed fails at once, in the words of whoever refuses it.
#[test]
fn an_image_or_program_that_is_not_there_fails_at_once() {
    let engine = Engine::shared();
    let _inside = engine.enter();
    let cluster = cluster(engine);
    let registry = Registry::start(engine, false);
    let once = "restart: {attempts: 3, delay: 60s}\nreschedule: {attempts: 0}";
    let job = |name: &str, image: &str, more: &str| format!("name: {name}\nimage: {image}\n{more}\n{once}\n");
    let missing = cluster.submit_with(&job("missing", &format!("{}/none:1", registry.addr()), ""), &[]);
    assert!(missing.code == 1 && missing.stderr.contains("/none:1"), "{missing:?}");
    assert!(missing.stderr.contains("not found") || missing.stderr.contains("unknown"), "{missing:?}");
    let program = cluster.submit_with(&job("program", IMAGE, "args: [no-such-program]"), &[]);
    assert!(program.code == 1 && program.stderr.contains("No such file or directory"), "{program:?}");
}

/// Containers of one group find each other by their names, and nobody else does.
#[test]
fn the_tasks_of_a_group_find_each_other_by_name() {
    let engine = Engine::shared();
    let _inside = engine.enter();
    let cluster = cluster(engine);
    let file = format!(
        "name: shop\ntype: batch\nrestart: {{attempts: 20, delay: 200ms}}\ntasks:\n  \
         db:\n    image: {IMAGE}\n    args: [sh, -c, 'echo rows > /tmp/index.html; exec httpd -f -h /tmp -p 5432']\n    \
         lifecycle: {{hook: prestart, sidecar: true}}\n    docker: {{aliases: [database]}}\n  \
         web:\n    image: {IMAGE}\n    args: [sh, -c, 'wget -qO- http://db:5432/ && wget -qO- http://database:5432/']\n"
    );
    let run = cluster.submit_with(&file, &["--wait"]);
    assert_eq!(run.code, 0, "{run:?} {:?}", cluster.status("shop"));
    let said = cluster.run(&["logs", "shop", "web", "--all"]).stdout;
    assert_eq!(said.matches("rows").count(), 2, "{said}");
}

/// Containers that share their address find each other on the loopback.
#[test]
fn containers_can_have_one_localhost() {
    let engine = Engine::shared();
    let _inside = engine.enter();
    let cluster = cluster(engine);
    let file = format!(
        "name: pod\ntype: batch\nrestart: {{attempts: 20, delay: 200ms}}\ntasks:\n  \
         db:\n    image: {IMAGE}\n    args: [sh, -c, 'echo rows > /tmp/index.html; exec httpd -f -h /tmp -p 5432']\n    \
         lifecycle: {{hook: prestart, sidecar: true}}\n    docker: {{network: shared}}\n  \
         web:\n    image: {IMAGE}\n    args: [wget, -qO-, \"http://127.0.0.1:5432/\"]\n    docker: {{network: shared}}\n"
    );
    let run = cluster.submit_with(&file, &["--wait"]);
    assert_eq!(run.code, 0, "{run:?} {:?}", cluster.status("pod"));
    let said = cluster.run(&["logs", "pod", "web", "--all"]).stdout;
    assert_eq!(said.matches("rows").count(), 1, "{said}");
}
