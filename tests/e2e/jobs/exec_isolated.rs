use support::cluster::Cluster;
use support::command::CommandOutput;
use support::process;
use support::wait::{DEFAULT_TIMEOUT, until};

/// A job that uses every namespace isolation option and most resource limits.
const ISOLATED_JOB: &str = r#"
name: box
command: /bin/sh
args: [-c, "echo mine > /tmp/own; trap 'echo got hup' HUP; echo ready; while true; do sleep 0.05; done"]
user: daemon
env: {OF_TASK: "yes"}
isolate: {pid: true, ipc: true, mount: true, network: none}
resources: {cpu: 1m, memory: 16MiB, pids: 20}
rlimits: {nofile: 123}
nice: 7
oom_score_adj: 321
capabilities: [net_bind_service]
"#;

/// `exec` runs in the task's namespaces, with its user, limits and capabilities.
#[test]
fn exec_has_same_isolation_as_task() {
    support::process::require_root();
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--allow-user", "daemon"]);
    let pid = start(&cluster);
    let inside = |script: &str| run_ok(&cluster, &["exec", "box", "--", "sh", "-c", script]);

    for namespace in ["pid", "ipc", "mnt", "net"] {
        let namespace_of = |pid: &str| {
            std::fs::read_link(format!("/proc/{pid}/ns/{namespace}")).expect("process is running")
        };
        let (task_value, ours) = (namespace_of(&pid.to_string()), namespace_of("self"));
        assert_ne!(task_value, ours, "the task must have its own {namespace} namespace");
        // The shell starts inside the namespace, as its own /proc shows.
        assert_eq!(inside(&format!("readlink /proc/self/ns/{namespace}")), task_value.display().to_string());
    }
    assert_eq!(inside("cat /tmp/own"), "mine", "the command must see the task's /tmp");
    assert_eq!(
        inside("cut -d: -f1 -s /proc/net/dev | tr -d ' '"),
        "lo",
        "only the loopback interface may exist"
    );
    let seen: Vec<u32> = numbers(&inside("ls /proc"));
    assert!(seen.len() < 8, "expected only the task, its init and the command: {seen:?}");
    assert_eq!(inside("cat /proc/1/comm"), "minijob init");

    let status =
        |pid: u32| std::fs::read_to_string(format!("/proc/{pid}/status")).expect("process is running");
    let (task_value, command_value) = (status(pid), inside("cat /proc/self/status"));
    for field in [
        "Uid:",
        "Gid:",
        "Groups:",
        "CapInh:",
        "CapPrm:",
        "CapEff:",
        "CapBnd:",
        "CapAmb:",
        "NoNewPrivs:",
        "Seccomp:",
    ] {
        assert_eq!(line(&command_value, field), line(&task_value, field));
    }
    let read =
        |file: &str| std::fs::read_to_string(format!("/proc/{pid}/{file}")).expect("process is running");
    assert_eq!(inside("cat /proc/self/limits"), read("limits").trim_end());
    assert_eq!(inside("cat /proc/self/oom_score_adj; nice"), "321\n7");
    assert_eq!(
        inside("cat /proc/self/cgroup"),
        read("cgroup").trim_end(),
        "the command must be in the task's cgroups"
    );
    assert_eq!(inside("echo $OF_TASK $MINIJOB_TASK"), "yes box");
    assert_eq!(inside("id -un"), "daemon");
}

/// With `--user`, the command gets none of the task's capabilities. Stopping an isolated task also kills its
/// exec commands.
#[test]
fn exec_as_other_user_drops_capabilities_and_dies_with_task() {
    support::process::require_root();
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--allow-user", "daemon"]);
    start(&cluster);
    let as_other =
        |script: &str| run_ok(&cluster, &["exec", "--user", "nobody", "box", "--", "sh", "-c", script]);
    assert_eq!(as_other("id -un; grep CapEff /proc/self/status | cut -f2"), "nobody\n0000000000000000");
    assert_eq!(as_other("cat /tmp/own"), "mine", "the command must see the task's /tmp");
    let refused = cluster.run(&["exec", "--user", "root", "box", "--", "true"]);
    assert!(refused.code == 1 && refused.stderr.contains("allow_root"), "{refused:?}");

    assert_eq!(cluster.run(&["signal", "box", "-s", "HUP"]).code, 0);
    until(DEFAULT_TIMEOUT, "the task receives the signal", || {
        let logs = cluster.run(&["logs", "box"]).stdout;
        if logs.contains("got hup") { Ok(()) } else { Err(logs) }
    });
    let mut command = cluster.command(&[
        "exec",
        "box",
        "--",
        "sh",
        "-c",
        "trap '' HUP TERM; echo ready; sleep 3000 & wait",
    ]);
    let client = command
        .stdout(std::process::Stdio::piped())
        .stderr(std::process::Stdio::piped())
        .spawn()
        .expect("run the command");
    let group = cluster.agent_dir(0).join("allocs");
    let sleeps = || process::mentioning(&group).into_iter().find(|pid| cmdline(*pid) == "sleep\x003000\0");
    let exec_pid =
        until(DEFAULT_TIMEOUT, "the command is running", || sleeps().ok_or_else(|| "no".to_owned()));
    assert_eq!(cluster.run(&["stop", "box"]).code, 0);
    let result: CommandOutput = client.wait_with_output().expect("wait for exit").into();
    assert_ne!(result.code, 0, "{result:?}");
    until(DEFAULT_TIMEOUT, "all processes have exited", || {
        let left = process::mentioning(&group);
        if left.is_empty() && !process::is_alive(exec_pid) { Ok(()) } else { Err(format!("{left:?}")) }
    });
}

fn start(cluster: &Cluster) -> u32 {
    cluster.submit(ISOLATED_JOB);
    until(DEFAULT_TIMEOUT, "the task is ready", || {
        let logs = cluster.run(&["logs", "box"]).stdout;
        if logs.contains("ready") { Ok(()) } else { Err(format!("{logs} {:?}", cluster.status("box"))) }
    });
    let status = cluster.wait_job("box", "the job is running", |status| status["running"] == 1);
    support::cluster::pids(&status)[0]
}

/// Runs a command that must succeed, and returns its stdout.
fn run_ok(cluster: &Cluster, args: &[&str]) -> String {
    let result = cluster.run(args);
    assert_eq!((result.code, result.stderr.as_str()), (0, ""), "{args:?}: {result:?}");
    result.stdout.trim_end().to_owned()
}

fn numbers(text: &str) -> Vec<u32> {
    text.split_whitespace().filter_map(|word| word.parse().ok()).collect()
}

fn line<'a>(status: &'a str, field: &str) -> Option<&'a str> {
    status.lines().find(|line| line.starts_with(field))
}

fn cmdline(pid: u32) -> String {
    std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default()
}
