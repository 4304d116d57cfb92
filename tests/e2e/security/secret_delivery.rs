//! How secrets reach tasks, and that their values stay out of the node's disk and of all output.

use std::path::{Path, PathBuf};
use std::process::Command;

use nix::mount::{MsFlags, mount};
use nix::sys::signal::Signal;
use serde_json::json;
use support::cluster::{Cluster, pids, remove_secrets};
use support::disk::with_own_mounts;
use support::docker::DockerDaemon;
use support::wait::{DEFAULT_TIMEOUT, until};

/// Prints the secrets from all three sources, and the length of each as proof that it has arrived.
const SCRIPT: &str = r#"while :; do for value in "$PASSWORD" "$(cat $MINIJOB_SECRETS_DIR/tls.key)" "$(cat $MINIJOB_TASK_DIR/conf/db)"; do echo "$value ${#value}"; done; sleep 0.2; done"#;
const OUTPUT: &str = "[redacted] 14\n[redacted] 21\npw=[redacted] 17\n";

const SECRETS: &str = r#"
secrets: [{name: password, env: PASSWORD}, {name: key, file: tls.key}]
templates: [{to: conf/db, content: 'pw={{ secret("password") }}'}]
restart: {delay: 100ms}
"#;

fn start(cluster: &Cluster, program: &str) -> u32 {
    for (name, value) in
        [("password", "canary-${a.b}$"), ("key", "canary-one\ncanary-two"), ("nul", "canary\0")]
    {
        let file = cluster.dir().join("value");
        std::fs::write(&file, value).expect("write the value");
        let set = cluster.run(&["secret", "set", name, "--from-file", file.to_str().expect("valid UTF-8")]);
        assert_eq!(set.code, 0, "{set:?}");
    }
    let script = json!(SCRIPT.replace("${", "$${"));
    let run = cluster.submit_with(&format!("name: web\n{program}\nargs: [-c, {script}]{SECRETS}"), &[]);
    assert_eq!(run.code, 0, "{run:?}");
    pids(&cluster.status("web").expect("job status"))[0]
}

/// Waits until the task has printed its secrets twice more, and checks that no value is on the disk.
fn expect_redacted_output(cluster: &Cluster) {
    let logs = || cluster.run(&["logs", "web"]).stdout;
    let before = logs().matches(OUTPUT).count();
    until(DEFAULT_TIMEOUT, "the task prints its secrets", || {
        let logs = logs();
        if logs.matches(OUTPUT).count() > before + 1 { Ok(()) } else { Err(logs) }
    });
    let found =
        Command::new("grep").args(["-rl", "canary-"]).arg(cluster.agent_dir(0)).output().expect("run grep");
    assert_eq!(String::from_utf8_lossy(&found.stdout), "");
    assert!(!cluster.logs().contains("canary-"));
}

/// Returns the memory-backed directory of the only allocation.
fn memory_dir(cluster: &Cluster) -> PathBuf {
    let allocs = std::fs::read_dir(cluster.agent_dir(0).join("allocs")).expect("list the allocations");
    allocs.flatten().find_map(|alloc| alloc.path().join("secrets").read_link().ok()).expect("the link exists")
}

fn expect_unreadable_by_others(file: &Path) {
    use std::os::unix::process::CommandExt;
    assert!(file.exists(), "{file:?}");
    let read = Command::new("cat").arg(file).uid(54321).gid(54321).output().expect("run cat");
    assert!(!read.status.success(), "{file:?}");
}

fn stop_and_expect_removal(cluster: &Cluster) {
    let dir = memory_dir(cluster);
    assert_eq!(cluster.run(&["stop", "web"]).code, 0);
    until(DEFAULT_TIMEOUT, "the secrets are removed", || {
        if dir.exists() { Err("they exist".into()) } else { Ok(()) }
    });
}

#[test]
fn process_keeps_its_secrets_through_crashes_and_leaks_none() {
    let mut cluster = Cluster::start_with_long_timeout(1);
    let pid = start(&cluster, "command: /bin/sh");
    expect_redacted_output(&cluster);
    assert_eq!(cluster.run(&["exec", "web", "--", "cat", "tls.key"]).stdout, "canary-one\ncanary-two");
    for file in [".received", "web/values", "web/files/tls.key", "web/rendered/0", "web/renderings/0"] {
        expect_unreadable_by_others(&memory_dir(&cluster).join(file));
    }
    for file in ["tls.key", "conf/db"] {
        let grow = format!("chmod u+w {file}; fallocate --keep-size --length 20M {file} 2>&1");
        let output = cluster.run(&["exec", "web", "--", "sh", "-c", &grow]);
        assert!(output.stdout.contains("No space left"), "{output:?}");
    }
    cluster.kill_executor(0);
    expect_redacted_output(&cluster);

    // A new agent restarts the task without the servers.
    cluster.kill_server(Signal::SIGKILL);
    cluster.kill_agent(0);
    cluster.start_agent(0);
    let file = memory_dir(&cluster).join("web/files/tls.key");
    std::fs::remove_file(&file).expect("remove the file");
    support::process::signal(pid, Signal::SIGKILL);
    until(DEFAULT_TIMEOUT, "the task restarts", || {
        let has_started = |line: &str| line.contains("task started") && line.contains("attempt=2");
        if cluster.logs().lines().any(has_started) { Ok(()) } else { Err(cluster.logs()) }
    });
    assert!(file.exists());

    // A reboot empties the memory, so the task waits for the servers.
    cluster.kill_node(0);
    remove_secrets(&memory_dir(&cluster));
    assert!(!memory_dir(&cluster).exists());
    cluster.start_agent(0);
    until(DEFAULT_TIMEOUT, "the task waits", || {
        if cluster.logs().contains("waits for its secrets") { Ok(()) } else { Err(cluster.logs()) }
    });
    cluster.start_server();
    let status = cluster.wait_job("web", "the task runs again", |status| {
        status["running"] == 1 && status["allocs"][0]["tasks"][0]["attempt"].as_u64() >= Some(3)
    });
    assert!(!status.to_string().contains("start_failed"), "{status}");
    expect_redacted_output(&cluster);
    stop_and_expect_removal(&cluster);
}

#[test]
fn failures_name_their_cause_without_the_value() {
    let cluster = Cluster::start(1);
    start(&cluster, "command: /bin/sh");
    stop_and_expect_removal(&cluster);
    let check = "services: [{name: x, checks: [{script: [sh, -c, 'echo $A; false'], interval: 1s}]}]";
    for (name, settings, expected) in [
        ("nul", "secrets: [{name: nul, env: A}]".to_owned(), "secret `nul` contains a NUL byte"),
        ("check", format!("secrets: [{{name: password, env: A}}]\n{check}"), "exit code 1: [redacted]"),
        (
            "template",
            r#"templates: [{to: x, content: '{{ service("a", **{secret("password"): 1}) }}'}]"#.to_owned(),
            "argument '[redacted]'",
        ),
    ] {
        cluster.submit(&format!("name: {name}\ncommand: /bin/sleep\nargs: ['1000']\n{settings}\n"));
        let status = cluster.wait_job(name, expected, |status| status.to_string().contains(expected));
        assert!(!status.to_string().contains("canary") && !cluster.logs().contains("canary"), "{status}");
        assert_eq!(cluster.run(&["stop", name]).code, 0);
        cluster.wait_ended(DEFAULT_TIMEOUT, name);
    }
}

#[test]
fn container_user_reads_its_secrets_and_leaks_none() {
    expect_delivery_to_a_container(DockerDaemon::shared(), "/run");
}

#[test]
fn secrets_are_kept_in_dev_shm_if_run_is_not_a_tmpfs() {
    with_own_mounts(|| {
        // The agent treats every other file system as a disk, and every host has this one.
        mount(Some("run"), "/run", Some("ramfs"), MsFlags::empty(), None::<&str>).expect("replace /run");
        expect_delivery_to_a_container(&DockerDaemon::start(&[]), "/dev/shm");
    });
}

/// Runs a container with secrets, which the agent must keep directly below `base`.
fn expect_delivery_to_a_container(docker: &DockerDaemon, base: &str) {
    let _netns = docker.enter();
    docker.image("e2e/box:1", &json!({}));
    let mut cluster = Cluster::start_with_long_timeout(0);
    let flags = ["--log-level", "debug", "--docker-socket", docker.socket().to_str().expect("valid UTF-8")];
    cluster.add_agent_with(&flags);
    start(&cluster, "image: e2e/box:1\nentrypoint: [sh]\nuser: '1234'\nstop_timeout: 100ms");
    assert_eq!(memory_dir(&cluster).parent(), Some(Path::new(base)));
    expect_redacted_output(&cluster);
    for file in ["web/files/1", "web/rendered/0"] {
        expect_unreadable_by_others(&memory_dir(&cluster).join(file));
    }
    cluster.kill_agent(0);
    cluster.start_agent_with(0, &flags);
    cluster.wait_job("web", "the agent is back", |_| cluster.run(&["logs", "web"]).code == 0);
    expect_redacted_output(&cluster);
    stop_and_expect_removal(&cluster);
}

#[test]
fn plan_hides_values_from_env_files_and_supervise_refuses_secrets() {
    let cluster = Cluster::start(0);
    let path = |name: &str| cluster.dir().join(name).display().to_string();
    let write = |name: &str, text: &str| std::fs::write(path(name), text).expect("write the file");
    write(
        "job.yml",
        "name: web\ncommand: /bin/true\nenv_files: [app.env]\nenv: {URL: 'pg://${env.A}', C: old}\n",
    );
    write("app.env", "A=canary-1\nB=canary-2\n");
    assert_eq!(cluster.run(&["run", "--detach", &path("job.yml")]).code, 0);
    write("export.yml", &cluster.run(&["export", "web"]).stdout);
    assert_eq!(cluster.run(&["plan", "--exit-code", &path("export.yml")]).code, 0);

    write(
        "job.yml",
        "name: web\ncommand: /bin/true\nenv_files: [app.env]\nenv: {URL: 'pg://${env.A}', C: new}\n",
    );
    write("app.env", "A=canary-3\nD=canary-4\n");
    let plan = cluster.run(&["plan", &path("job.yml")]).stdout;
    let changes =
        ["env.A: (sensitive", "env.B: (sensitive", "env.C: old -> new", "env.D: (sens", "env.URL: (sens"];
    assert!(changes.iter().all(|change| plan.contains(change)) && !plan.contains("canary"), "{plan}");

    write("job.yml", &format!("name: web\ncommand: /bin/true{SECRETS}"));
    let refused = cluster.run(&["supervise", &path("job.yml")]);
    assert!(refused.code != 0 && refused.stderr.contains("`supervise` has no secrets"), "{refused:?}");
}
