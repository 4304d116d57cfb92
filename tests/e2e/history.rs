//! The usage history of real processes and containers, and the alerts that precede an OOM kill or a full disk.

use std::io::Write as _;
use std::time::Duration;

use serde_json::{Value, json};
use support::cluster::Cluster;
use support::docker::DockerDaemon;
use support::http;
use support::receivers::webhook::Webhook;
use support::wait::until;

const IMAGE: &str = "e2e/box:1";
const METRICS: &str = "127.0.0.1:4699";
const TIMEOUT: Duration = Duration::from_secs(120);

/// Returns a job that holds this much memory in a `dd` whose output is never read.
fn job(name: &str, mebibytes: u32, script: &str) -> String {
    let program =
        if name == "container" { format!("image: {IMAGE}") } else { "command: /usr/bin/env".into() };
    let script = format!("busybox dd if=/dev/zero bs={mebibytes}M count=1 | sleep 9999 & {script}");
    format!(
        "name: {name}\n{program}\nargs: [sh, -c, {script:?}]\nstop_timeout: 1s\n\
         resources: {{cpu: 20m, memory: 64MiB, cpu_limit: 20m}}\n"
    )
}

fn top(cluster: &Cluster, args: &[&str]) -> Value {
    cluster.run(&[&["top", "--json"], args].concat()).stdout.parse().expect("JSON")
}

#[test]
fn usage_outlives_its_tasks_and_the_agent_and_explains_a_past_time() {
    let (docker, mut cluster) = (DockerDaemon::start(&[]), Cluster::start_with_long_timeout(0));
    docker.image(IMAGE, &json!({}));
    let flags = ["--docker-socket", docker.socket().to_str().expect("UTF-8"), "--http-addr", METRICS];
    cluster.add_agent_with(&flags);
    for name in ["container", "process"] {
        cluster.submit(&job(name, 8, "while :; do :; done"));
    }
    until(TIMEOUT, "both tasks are measured", || {
        let usage = top(&cluster, &[]);
        let expected =
            [("cpu_millis", 10..30), ("throttled_percent", 30..101), ("used_bytes", 8 << 20..12 << 20)];
        let is_right = |index: usize| {
            expected.iter().all(|(key, range)| {
                usage["series"][index]["total"][key].as_u64().is_some_and(|it| range.contains(&it))
            })
        };
        if is_right(0) && is_right(1) { Ok(()) } else { Err(usage.to_string()) }
    });
    let metrics =
        http::request(METRICS, "GET /metrics", &cluster.token(), "", TIMEOUT).expect("a response").body;
    assert!(metrics.contains("container_cpu_usage_seconds_total{name=\"container.0\""), "{metrics}");

    assert_eq!(["process", "container"].map(|name| cluster.run(&["stop", name]).code), [0; 2]);
    let agent = cluster.agent_pid(0);
    support::process::signal(agent, nix::sys::signal::Signal::SIGTERM);
    until(TIMEOUT, "the agent exits", || {
        if support::process::is_alive(agent) { Err(String::new()) } else { Ok(()) }
    });
    cluster.kill_agent(0);
    let gap = top(&cluster, &["--since", "1h"]);
    assert!(
        gap["series"] == json!([]) && gap["warnings"][0].to_string().contains("node n0 is missing"),
        "{gap}"
    );

    cluster.start_agent_with(0, &flags);
    until(TIMEOUT, "the month has the peak", || {
        let month = top(&cluster, &["process", "--since", "30d"]);
        if month["series"][0]["total"]["peak_bytes"].as_u64() > Some(8 << 20) {
            Ok(())
        } else {
            Err(month.to_string())
        }
    });
    let why = cluster.run(&["why", "process", "--at", "1m"]).stdout;
    for text in ["was submitted", "process.0 on n0: CPU", "throttled", "most CPU on n0", "container.0"] {
        assert!(why.contains(text), "{text}: {why}");
    }
    let token =
        cluster.run(&["token", "create", "ci", "--role", "viewer", "--scope", "default/process"]).stdout;
    for args in
        [&["why", "process", "--at", "1m"][..], &["why", "n0", "--at", "1m"], &["top", "--since", "1h"]]
    {
        let text = cluster.run(&[args, &["--token", token.trim()]].concat()).stdout;
        assert!(text.contains("process") && !text.contains("container"), "{text}");
    }
}

#[test]
#[ignore = "waits six minutes"]
fn alerts_precede_an_oom_kill_and_a_full_disk_but_ignore_the_page_cache() {
    let (mut cluster, hook) = (Cluster::start_with_long_timeout(1), Webhook::start());
    assert_eq!(cluster.run(&["alert", "add", "webhook", &hook.url("/")]).code, 0);
    cluster.submit(&job("leaking", 59, "wait"));
    cluster.submit(&job("caching", 8, "while :; do tar -c /usr/lib | cat >/dev/null; done"));
    cluster.wait_job("caching", "it runs", |status| status["healthy"] == 1);
    let _disk = cluster.add_agent_on_disk(200 << 20);
    cluster.wait_for_nodes(2);
    let mut file = std::fs::File::create(cluster.agent_dir(1).join("growing")).expect("writable");
    for _ in 0..360 {
        file.write_all(&vec![1; 200 << 10]).expect("the disk has space");
        std::thread::sleep(Duration::from_secs(1));
    }
    for text in ["leaking.0 on n0 stays near its memory limit of 64MiB", "on n1: filling up"] {
        hook.wait_for(text, |request| String::from_utf8_lossy(&request.body).contains(text));
    }
    assert!(!cluster.run(&["alert", "list", "--json"]).stdout.contains("caching"));
}
