//! Problems that an agent detects keep new work off its node if they prevent starts, and always reach the user.

use std::process::Command;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::Value;
use support::cluster::{Cluster, live, pids};
use support::consul::Consul;
use support::disk::with_own_mounts;
use support::docker::DockerDaemon;
use support::job;
use support::receivers::webhook::Webhook;
use support::wait::{DEFAULT_TIMEOUT, until};

const SLEEP: &str = "exec sleep 100000";

/// Longer than the delay after which an agent reports an unreachable registry.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(45);

/// Waits until the output of a command contains `text`, or no longer contains it.
fn wait_for_text(cluster: &Cluster, args: &[&str], text: &str, is_present: bool) {
    until(OUTAGE_TIMEOUT, &format!("{args:?} shows `{text}`: {is_present}"), || {
        let output = unwrapped(&cluster.run(args).stdout);
        if output.contains(text) == is_present { Ok(()) } else { Err(output) }
    });
}

fn unwrapped(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn wait_healthy(cluster: &Cluster, name: &str) -> Value {
    cluster.wait_job(name, "the job is healthy", |status| status["health"] == "healthy")
}

fn add_webhook(cluster: &Cluster) -> Webhook {
    let hook = Webhook::start();
    assert_eq!(cluster.run(&["alert", "add", "webhook", &hook.url("/hook")]).code, 0);
    hook
}

fn wait_for_alert(hook: &Webhook, text: &str) {
    hook.wait_for(text, |request| String::from_utf8_lossy(&request.body).contains(text));
}

fn with_service(name: &str, script: &str, service: &str) -> String {
    let update = "update: {min_healthy_time: 500ms, healthy_deadline: 8s}\nshutdown_delay: 0s";
    format!("{}services: [{service}]\n{update}\n", job::shell(name, 1, script))
}

#[test]
fn node_with_a_full_disk_gets_no_new_work_until_space_is_freed() {
    with_own_mounts(|| {
        let mut cluster = Cluster::start_with_long_timeout(0);
        let disk = cluster.add_agent_on_disk(16 << 20);
        cluster.add_agent();
        cluster.wait_for_nodes(2);
        disk.fill();
        // These are usually placed before the node has reported its disk.
        cluster.submit(&job::shell("early", 2, SLEEP));
        wait_for_text(&cluster, &["status"], "no space left of 16MiB; the node gets no new work", true);
        wait_healthy(&cluster, "early");
        cluster.submit(&job::shell("web", 4, SLEEP));
        let status = wait_healthy(&cluster, "web");
        assert!(live(&status).all(|alloc| alloc["node_name"] == "n1"), "{status}");

        // The agent registers again although it cannot write anything.
        cluster.kill_agent(0);
        cluster.start_agent(0);
        assert_eq!(cluster.run(&["node", "cordon", "n1"]).code, 0);
        cluster.submit(&job::shell("late", 1, SLEEP));
        let status = cluster.wait_job("late", "the job waits", |status| status["health"] == "waiting");
        assert!(status["message"].as_str().is_some_and(|text| text.contains("full")), "{status}");
        disk.empty();
        let status = wait_healthy(&cluster, "late");
        assert_eq!((live(&status).count(), &status["allocs"][0]["node_name"]), (1, &"n0".into()));
    });
}

#[test]
fn missing_inodes_block_new_work_but_low_space_does_not() {
    with_own_mounts(|| {
        let mut cluster = Cluster::start_with_long_timeout(0);
        let disk = cluster.add_agent_on_disk(16 << 20);
        cluster.wait_for_nodes(1);
        disk.leave_free(700_000);
        wait_for_text(&cluster, &["status"], "nearly full", true);
        cluster.serve("web", 1, SLEEP);
        disk.empty();
        let files = cluster.agent_dir(0).join("files");
        let mut remount = Command::new("mount");
        remount.args(["-o", "remount,nr_inodes=200"]).arg(cluster.agent_dir(0));
        assert!(remount.status().expect("run mount").success());
        std::fs::create_dir(&files).expect("create the directory");
        assert!((0..200).any(|number| std::fs::write(files.join(number.to_string()), "").is_err()));
        wait_for_text(&cluster, &["status", "web"], "no inodes left; the node gets no new work", true);
        std::fs::remove_dir_all(&files).expect("remove the files");
        wait_for_text(&cluster, &["status"], "no new work", false);

        // A read-only mount needs no cooperation from the processes that have files open on the disk.
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "ro", "none"]).arg(cluster.agent_dir(0).join("allocs"));
        assert!(mount.status().expect("run mount").success());
        wait_for_text(&cluster, &["status"], "not writable: Read-only file system", true);
    });
}

#[test]
fn frozen_executor_blocks_new_work() {
    let cluster = Cluster::start_with_long_timeout(1);
    cluster.wait_for_nodes(1);
    let task = cluster.serve("web", 1, SLEEP)[0];
    let agent = cluster.agent_pid(0);
    let helpers = support::process::mentioning(&cluster.agent_dir(0));
    let signal_all = |signal| {
        for pid in helpers.iter().filter(|pid| ![agent, task].contains(pid)) {
            support::process::signal(*pid, signal);
        }
    };
    signal_all(Signal::SIGSTOP);
    wait_for_text(&cluster, &["why", "web"], "executor on n0: not responding", true);
    signal_all(Signal::SIGCONT);
    wait_for_text(&cluster, &["status"], "no new work", false);
}

#[test]
fn docker_outage_blocks_only_containers() {
    let docker = DockerDaemon::start(&[]);
    let mut cluster = Cluster::start_with_long_timeout(0);
    cluster.add_agent_with(&["--docker-socket", docker.socket().to_str().expect("valid UTF-8")]);
    cluster.wait_for_nodes(1);
    wait_for_text(&cluster, &["node", "status", "n0"], "driver.docker", true);
    docker.kill();
    wait_for_text(&cluster, &["status"], "the node gets no new containers", true);
    cluster.serve("process", 1, SLEEP);
    docker.ensure_running();
    wait_for_text(&cluster, &["status"], "no new containers", false);
}

#[test]
fn slow_docker_blocks_containers_only_once_it_hangs() {
    let docker = DockerDaemon::start(&[]);
    let mut cluster = Cluster::start_with_long_timeout(0);
    cluster.add_agent_with(&["--docker-socket", docker.socket().to_str().expect("valid UTF-8")]);
    cluster.wait_for_nodes(1);
    wait_for_text(&cluster, &["node", "status", "n0"], "driver.docker", true);
    let frozen_at = Instant::now();
    docker.freeze();
    wait_for_text(&cluster, &["status"], "the node gets no new containers", true);
    assert!(frozen_at.elapsed() >= Duration::from_secs(19), "blocked after {:?}", frozen_at.elapsed());
    docker.kill();
}

#[test]
fn refused_service_is_unhealthy_and_does_not_replace_a_registered_one() {
    let (consul, mut cluster) = (Consul::start_secured(), Cluster::start(0));
    let rules = r#"node_prefix "" { policy = "read" } service_prefix "" { policy = "write" }
        service "secret" { policy = "read" }"#;
    let (token, config) = (cluster.dir().join("consul.token"), cluster.dir().join("agent.yml"));
    std::fs::write(&token, consul.token(rules)).expect("write the token");
    let text =
        format!("registries: {{consul: {{address: '{}', token_file: {}}}}}", consul.addr(), token.display());
    std::fs::write(&config, text).expect("write the configuration");
    cluster.add_agent_with(&["--config", config.to_str().expect("valid UTF-8")]);
    cluster.wait_for_nodes(1);
    let hook = add_webhook(&cluster);
    let reason = "consul refuses to register service secret: Permission denied";

    cluster.submit(&with_service("secret", SLEEP, "{}"));
    cluster.submit(&with_service("web", SLEEP, "{}"));
    let old = pids(&wait_healthy(&cluster, "web"));
    for args in [&["status"][..], &["status", "secret"], &["why", "secret"]] {
        wait_for_text(&cluster, args, "refuses to register", true);
    }
    wait_for_alert(&hook, reason);

    let output = cluster.submit_with(&with_service("web", SLEEP, "{name: secret}"), &[]);
    let text = unwrapped(&format!("{}{}", output.stdout, output.stderr));
    assert!(output.code != 0 && text.contains(reason), "{output:?}");
    cluster.wait_job("web", "only the old task runs", |status| pids(status) == old);
    assert_eq!(consul.passing("web").expect("Consul responds").len(), 1);

    cluster.submit(&with_service("secret", SLEEP, "{name: public}"));
    wait_healthy(&cluster, "secret");
}

#[test]
fn unreachable_consul_is_one_alert_and_leaves_running_tasks_alone() {
    let (mut consul, mut cluster) = (Consul::start(), Cluster::start_with_long_timeout(0));
    let flags = ["--consul", &consul.addr()];
    cluster.add_agent_with(&flags);
    cluster.wait_for_nodes(1);
    let hook = add_webhook(&cluster);
    cluster.submit(&with_service("web", SLEEP, "{}"));
    let before = pids(&wait_healthy(&cluster, "web"));
    consul.kill();
    cluster.kill_agent(0);
    cluster.start_agent_with(0, &flags);
    // A job that is still not healthy at its deadline has its own alert.
    cluster.submit(&with_service("new", SLEEP, "{}").replace("deadline: 8s", "deadline: 5m"));
    wait_for_text(&cluster, &["status", "new"], "cannot register service new in consul", true);
    wait_for_text(&cluster, &["status", "web"], "warning: consul on n0: cannot register services", true);
    wait_for_alert(&hook, "affects job web");
    let alerts = cluster.http("/v1/alerts").expect("the server responds").to_string();
    assert_eq!(alerts.matches("\"subject\"").count(), 1, "{alerts}");
    let status = cluster.status("web").expect("the job exists");
    assert_eq!((&status["health"], pids(&status)), (&"healthy".into(), before));
    assert_eq!(cluster.status("new").expect("the job exists")["health"], "pending");

    consul.launch();
    wait_healthy(&cluster, "new");
    wait_for_text(&cluster, &["status", "web"], "warning", false);
}

#[test]
fn stop_first_deployment_stops_nothing_while_consul_is_unreachable() {
    let (mut consul, mut cluster) = (Consul::start(), Cluster::start_with_long_timeout(0));
    cluster.add_agent_with(&["--consul", &consul.addr()]);
    cluster.wait_for_nodes(1);
    let version =
        |script| with_service("web", script, "{}").replace("update: {", "update: {order: stop_first, ");
    assert_eq!(cluster.submit_with(&version(SLEEP), &[]).code, 0);
    let before = pids(&wait_healthy(&cluster, "web"));
    consul.kill();
    until(OUTAGE_TIMEOUT, "the agent notices the outage", || {
        let log = cluster.logs();
        if log.contains("cannot register services") { Ok(()) } else { Err(log) }
    });
    assert_eq!(cluster.submit_with(&version("exec sleep 2000"), &["--detach"]).code, 0);
    let status = cluster.wait_job("web", "the replacement has failed", |status| {
        status["allocs"].to_string().contains("cannot register services in consul")
    });
    assert_eq!(pids(&status), before);
    consul.launch();
    cluster
        .wait_job("web", "the new version runs", |status| status["healthy"] == 1 && pids(status) != before);
}

#[test]
fn stale_template_and_failed_reload_are_shown_with_the_job() {
    let (consul, mut cluster) = (Consul::start(), Cluster::start(0));
    cluster.add_agent_with(&["--consul", &consul.addr()]);
    cluster.wait_for_nodes(1);
    let hook = add_webhook(&cluster);
    consul.put_key("config", "1");
    let template = "templates: [{to: file, debounce: 100ms, on_change: {reload: ['false']}, content: \
                    '{% if key(\"config\") == \"bad\" %}{{ key(\"missing\") }}{% endif %}{{ key(\"config\") }}'}]";
    cluster.submit(&format!("{}{template}\n", job::shell("web", 1, SLEEP)));
    wait_healthy(&cluster, "web");
    consul.put_key("config", "2");
    wait_for_text(
        &cluster,
        &["status", "web"],
        "on_change of web on n0: the task may still use its old",
        true,
    );
    consul.put_key("config", "bad");
    wait_for_text(&cluster, &["why", "web"], "template of web on n0: the task keeps its last rendered", true);
    wait_for_alert(&hook, "template of web");
    assert_eq!(cluster.run(&["stop", "web"]).code, 0);
    wait_for_text(&cluster, &["status"], "of web", false);
}

#[test]
fn lost_output_and_missing_registries_are_shown_with_the_job() {
    let cluster = Cluster::start(1);
    cluster.wait_for_nodes(1);
    let loud = job::shell("loud", 1, "while :; do echo line; sleep 0.2; done");
    cluster.submit(&format!("{loud}logs: {{file: /dev/full}}\n"));
    cluster.submit(&with_service("tagged", SLEEP, "{tags: [v1]}"));
    cluster.submit(&with_service("named", SLEEP, "{register_in: [etcd]}"));
    wait_for_text(&cluster, &["status", "loud"], "task output was dropped", true);
    wait_for_text(&cluster, &["status", "tagged"], "services are not registered on n0", true);
    until(DEFAULT_TIMEOUT, "the job that names a missing registry fails", || {
        let status = cluster.status("named")?;
        if status["health"] == "failing" { Ok(()) } else { Err(status.to_string()) }
    });
}
