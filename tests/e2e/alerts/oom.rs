//! OOM kills that do not end their task, in processes and containers.

use std::fs;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::cluster::{Cluster, pids};
use support::command::{CommandOutput, clean_command};
use support::docker::DockerDaemon;
use support::receivers::webhook::Webhook;

const IMAGE: &str = "e2e/box:1";
const JOBS: [&str; 2] = ["process", "container"];
const AT_LIMIT: &str = "the kernel killed a process: out of memory at the task's limit of 24MiB";

/// Starts a worker that uses all memory at each SIGUSR1.
const SERVICE: &str = "trap 'tail /dev/zero' USR1; trap exit TERM; while :; do sleep 0.1; done";

/// Returns one of [`JOBS`].
fn job(name: &str, kind: &str, script: &str) -> String {
    let program = if name == "process" { "command: /usr/bin/env".into() } else { format!("image: {IMAGE}") };
    format!(
        "name: {name}\ntype: {kind}\n{program}\nargs: [sh, -c, {script:?}]\nresources: {{cpu: 1m, memory: 24MiB}}\n"
    )
}

fn flags(docker: &DockerDaemon) -> [&str; 2] {
    ["--docker-socket", docker.socket().to_str().expect("valid UTF-8")]
}

fn cluster(docker: &DockerDaemon) -> (Cluster, Webhook) {
    docker.image(IMAGE, &json!({}));
    let (mut cluster, hook) = (Cluster::start(0), Webhook::start());
    cluster.add_agent_with(&flags(docker));
    cluster.wait_for_nodes(1);
    assert_eq!(cluster.run(&["alert", "add", "webhook", &hook.url("/")]).code, 0);
    (cluster, hook)
}

fn wait_for_alert(hook: &Webhook, job: &str, text: &str) {
    hook.wait_for(&format!("an alert for {job} with `{text}`"), |request| {
        let message: Value = serde_json::from_slice(&request.body).unwrap_or_default();
        message["alerts"].as_array().into_iter().flatten().any(|alert| {
            alert["subject"] == format!("memory default/{job}")
                && alert["kind"] == "oom"
                && alert["summary"].as_str().is_some_and(|summary| summary.contains(text))
        })
    });
}

fn wait_for_kills(cluster: &Cluster, job: &str, count: u64) -> Value {
    cluster.wait_job(job, "the kills are reported", |status| {
        status["allocs"][0]["tasks"][0]["oom_kills"]["count"] == count
    })
}

fn start_services(cluster: &Cluster) -> [u32; 2] {
    JOBS.map(|name| {
        cluster.submit(&job(name, "service", SERVICE));
        pids(&cluster.wait_job(name, "the job is healthy", |status| status["healthy"] == 1))[0]
    })
}

#[test]
fn killed_worker_is_reported_once_even_while_the_agent_is_down() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let (mut cluster, hook) = cluster(docker);
    let mains = start_services(&cluster);
    let start_workers = || mains.iter().for_each(|pid| support::process::signal(*pid, Signal::SIGUSR1));
    start_workers();
    for name in JOBS {
        wait_for_alert(&hook, name, AT_LIMIT);
        for command in [&["status", name][..], &["why", name], &["alloc", "status", &format!("{name}.0")]] {
            let shown = cluster.run(command);
            assert!(
                shown.stdout.split_whitespace().collect::<Vec<_>>().join(" ").contains(AT_LIMIT),
                "{shown:?}"
            );
        }
    }

    cluster.kill_agent(0);
    start_workers();
    cluster.start_agent_with(0, &flags(docker));
    for (name, pid) in JOBS.into_iter().zip(mains) {
        let status = wait_for_kills(&cluster, name, 2);
        assert_eq!(pids(&status), [pid], "{status}");
        let events = cluster.run(&["events", name, "--json"]).stdout;
        assert_eq!(events.matches("task_oom_killed").count(), 2, "{events}");
        assert_eq!(events.matches(AT_LIMIT).count(), 2, "{events}");
    }
}

/// The task exits with code 0 right after the kill, and Docker removes the container's cgroup.
#[test]
fn kills_in_the_pipelines_of_a_successful_batch_task_are_reported() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let (cluster, hook) = cluster(docker);
    for name in JOBS {
        let run =
            cluster.submit_with(&job(name, "batch", "tail /dev/zero | cat"), &["--wait", "--exit-code"]);
        assert_eq!(run.code, 0, "{run:?}");
        wait_for_alert(&hook, name, AT_LIMIT);
        wait_for_kills(&cluster, name, 1);
    }
}

/// The limit of a parent cgroup stands in for the node's memory, which a test must not exhaust. All agents of a host share
/// their parent cgroup, so this agent sees only a subtree of the memory hierarchy.
#[test]
#[ignore = "needs root and cgroup v1"]
fn kill_of_a_worker_without_a_limit_names_the_node_on_cgroup_v1_as_root() {
    support::process::require_root();
    let (dir, name) = (tempfile::tempdir().expect("a directory"), "minijob-test-node");
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).expect("a mount namespace");
    let script = format!(
        "mount --make-rprivate /; memory=/sys/fs/cgroup/memory; mkdir -p {name} $memory/{name}
         echo 64M >$memory/{name}/memory.limit_in_bytes; mount --bind $memory/{name} {name}; umount $memory"
    );
    let status = std::process::Command::new("sh").args(["-ec", &script]).current_dir(dir.path()).status();
    assert!(status.expect("sh runs").success());

    let (cluster, hook) = (Cluster::start(1), Webhook::start());
    assert_eq!(cluster.run(&["alert", "add", "webhook", &hook.url("/")]).code, 0);
    cluster.submit(&support::job::shell("web", 1, SERVICE));
    let pid = pids(&cluster.wait_job("web", "the job is healthy", |status| status["healthy"] == 1))[0];
    support::process::signal(pid, Signal::SIGUSR1);
    wait_for_alert(&hook, "web", "killed a process: the node ran out of memory (the task has no limit)");
    drop(cluster);
    assert!(
        std::process::Command::new("umount").arg(dir.path().join(name)).status().expect("runs").success()
    );
}

#[test]
fn supervise_reports_and_notifies_a_kill_before_it_exits() {
    support::process::require_root();
    let (dir, hook) = (tempfile::tempdir().expect("a directory"), Webhook::start());
    fs::write(dir.path().join("job.yml"), job("process", "batch", "tail /dev/zero | cat")).expect("writable");
    let alerts = format!("channels: {{hook: {{webhook: {{url: '{}'}}}}}}", hook.url("/"));
    fs::write(dir.path().join("alerts.yml"), alerts).expect("writable");
    let mut command = clean_command(&["supervise", "--json", "--alerts", "alerts.yml", "job.yml"]);
    let output = command.current_dir(dir.path()).env("TMPDIR", dir.path()).output();
    let output = CommandOutput::from(output.expect("run the command"));
    let is_kill = |line: &&str| line.contains(r#""event":"oom_killed""#) && line.contains(AT_LIMIT);
    assert_eq!((output.code, output.stderr.lines().filter(is_kill).count()), (0, 1), "{output:?}");
    wait_for_alert(&hook, "process", AT_LIMIT);
}

#[test]
fn caller_of_a_one_off_task_learns_of_a_kill() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let (cluster, _hook) = cluster(docker);
    start_services(&cluster);
    for name in JOBS {
        for (script, code) in [("tail /dev/zero | cat", 0), ("exec tail /dev/zero", 137)] {
            let run = cluster.run(&["exec", "--new", name, "--", "sh", "-c", script]);
            assert_eq!((run.code, run.stderr.matches(AT_LIMIT).count()), (code, 1), "{name}: {run:?}");
        }
    }
}
