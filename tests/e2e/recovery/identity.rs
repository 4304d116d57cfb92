//! Clones, duplicate names and reinstalled machines.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use support::cluster::{Cluster, pids};
use support::command::{CommandOutput, clean_command};
use support::daemon::Daemon;
use support::job;
use support::markers::Markers;
use support::process::{is_alive, kill_mentioning};
use support::wait::{DEFAULT_TIMEOUT, until};

/// A daemon that is killed when the value is dropped.
pub(super) struct Running(Option<Daemon>);

impl Running {
    fn start(args: &[&str], dir: &Path, token: &str) -> Self {
        let mut command = clean_command(args);
        command.arg("--data-dir").arg(dir).env("MINIJOB_TEST_DIR", dir);
        command.envs([("MINIJOB_TOKEN", token)].into_iter().filter(|_| !token.is_empty()));
        Self(Some(Daemon::spawn(command)))
    }

    fn agent(cluster: &Cluster, dir: &Path, name: &str) -> Self {
        Self::agent_with(cluster, dir, name, &[])
    }

    pub(super) fn agent_with(cluster: &Cluster, dir: &Path, name: &str, flags: &[&str]) -> Self {
        let args = ["agent", "--servers", cluster.addr(), "--name", name, "--advertise", "127.0.0.9"];
        Self::start(&[&args, flags].concat(), dir, &cluster.token())
    }

    fn wait_for_log(&self, text: &str) -> String {
        until(DEFAULT_TIMEOUT, &format!("the log contains {text:?}"), || {
            let logs = self.0.as_ref().expect("running").logs();
            if logs.contains(text) { Ok(logs) } else { Err(logs) }
        })
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(daemon) = self.0.take() {
            if std::thread::panicking() {
                eprintln!("== daemon\n{}", daemon.logs());
            }
            daemon.kill(Signal::SIGKILL);
        }
    }
}

/// Starts over if a running agent renames a temporary file meanwhile.
pub(super) fn copy(from: &Path, to: &Path) {
    until(DEFAULT_TIMEOUT, "the directory is copied", || {
        let output = Command::new("cp").arg("-a").args([from, to]).output().expect("cp is installed");
        if output.status.success() {
            return Ok(());
        }

        std::fs::remove_dir_all(to).ok();
        Err(format!("{output:?}"))
    });
}

/// Waits until the output of a command contains `text`, and returns that output.
pub(super) fn wait_for_output(cluster: &Cluster, args: &[&str], text: &str) -> String {
    until(DEFAULT_TIMEOUT, &format!("{args:?} prints {text:?}"), || {
        let output = cluster.run(args).stdout;
        if output.contains(text) { Ok(output) } else { Err(output) }
    })
}

fn nodes(cluster: &Cluster) -> Vec<Value> {
    cluster.http("/v1/nodes").expect("list the nodes")["items"].as_array().expect("a list").clone()
}

/// Returns a job that appends a line to a file at each start, and a function that counts the lines.
fn counting_job(cluster: &Cluster, more: &str) -> (String, impl Fn() -> usize + use<>) {
    let file = cluster.dir().join("starts");
    std::fs::write(&file, "").expect("writable");
    std::fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o666)).expect("writable");
    let text = job::shell("web", 1, &format!("echo >> {}; exec sleep 1000", file.display()));
    (format!("{text}{more}"), move || std::fs::read_to_string(&file).expect("readable").lines().count())
}

#[test]
fn clone_is_refused_until_it_gets_its_own_identity() {
    let mut cluster = Cluster::start_with_long_timeout(1);
    let (job, starts) = counting_job(&cluster, "singleton: true\n");
    assert_eq!(cluster.submit_with(&job, &[]).code, 0);
    let original = pids(&cluster.status("web").expect("job status"));
    let dir = cluster.dir().join("clone");
    copy(&cluster.agent_dir(0), &dir);
    let clone = Running::agent(&cluster, &dir, "n0");
    clone.wait_for_log(&format!("delete {}/node_id", dir.display()));
    wait_for_output(&cluster, &["status"], "duplicate-agent");

    // The clone does not win by its own restart while the original is away, nor under a new leader.
    drop(clone);
    cluster.kill_agent(0);
    cluster.kill_server(Signal::SIGKILL);
    cluster.start_server();
    let clone = Running::agent(&cluster, &dir, "n0");
    clone.wait_for_log("was refused");
    cluster.start_agent(0);
    let events = cluster.run(&["events", "--json"]).stdout;
    assert_eq!(events.matches("was refused").count(), 1, "{events}");
    assert!(events.contains("at 127.0.0.9") && events.contains("node n0 at 127.0.0.1"), "{events}");

    drop(clone);
    std::fs::remove_file(dir.join("node_id")).expect("writable");
    let _new = Running::agent(&cluster, &dir, "n1");
    cluster.wait_for_nodes(2);
    wait_for_output(&cluster, &["events", "--json"], "duplicate-agent on n0: the problem has ended");
    assert_eq!((pids(&cluster.status("web").expect("job status")), starts()), (original.clone(), 1));
    assert!(is_alive(original[0]));
}

#[test]
fn reinstalled_machine_gets_its_name_and_the_old_machine_is_refused() {
    let mut cluster = Cluster::start(1);
    let old = cluster.serve("web", 1, "exec sleep 1000")[0];
    let old_id = nodes(&cluster)[0]["id"].clone();
    assert_eq!(cluster.run(&["node", "cordon", "n0"]).code, 0);
    cluster.kill_agent(0);
    let _new = Running::agent(&cluster, &cluster.dir().join("new"), "n0");
    wait_for_output(&cluster, &["events", "--json"], "stays cordoned");
    let all = nodes(&cluster);
    assert!(all.len() == 1 && all[0]["name"] == "n0" && all[0]["id"] != old_id, "{all:?}");
    wait_for_output(&cluster, &["status"], &format!("web (pid {old})"));
    assert!(is_alive(old), "the task belongs to another data directory");

    cluster.start_agent(0);
    wait_for_output(&cluster, &["events", "--json"], "its name is taken");
    until(DEFAULT_TIMEOUT, "the old machine stops its task", || {
        if is_alive(old) { Err(cluster.logs()) } else { Ok(()) }
    });
    wait_for_output(&cluster, &["events", "--json"], "unmanaged-tasks on n0: the problem has ended");
}

/// Starts a clone while only the original's agent is down. The original's task keeps its lock until the fence
/// expires, and a second copy of the task records that it could not take the lock.
fn clone_waits_for_the_fence(has_record: bool) {
    let mut cluster = Cluster::start_with_long_timeout(1);
    let (dir, notes) = (cluster.dir().join("clone"), Markers::new(cluster.dir()));
    let (lock, log) = (notes.path("lock"), notes.path("log"));
    let wait_for_starts = |count: usize| {
        until(DEFAULT_TIMEOUT, "the task has started this often", || {
            let lines = std::fs::read_to_string(&log).unwrap_or_default();
            assert!(!lines.contains("overlap"), "{lines}");
            if lines.lines().count() == count { Ok(()) } else { Err(lines) }
        });
    };
    if !has_record {
        copy(&cluster.agent_dir(0), &dir);
    }
    let script =
        format!("exec 9>> {lock}; flock -n 9 || echo overlap >> {log}; echo start >> {log}; exec sleep 1000");
    let job = format!("{}disconnect: {{stop_after: 8s}}\n", job::shell("web", 1, &script));
    assert_eq!(cluster.submit_with(&job, &[]).code, 0);
    wait_for_starts(1);
    if has_record {
        copy(&cluster.agent_dir(0), &dir);
    }
    // Without this file, the original's directory does not seem to be on the same host.
    std::fs::remove_file(cluster.agent_dir(0).join("node_id")).expect("writable");
    cluster.kill_agent(0);
    let clone = Running::agent(&cluster, &dir, "n0");
    wait_for_output(&cluster, &["status"], "was rebooted or cloned");

    // The wait outlasts a restart of the clone and a new leader.
    drop(clone);
    cluster.kill_server(Signal::SIGKILL);
    cluster.start_server();
    let _clone = Running::agent(&cluster, &dir, "n0");
    wait_for_starts(2);
    cluster.wait_job("web", "the job is healthy", |status| status["healthy"] == 1);
}

#[test]
fn clone_starts_a_fenced_task_only_after_the_fence_of_the_original() {
    clone_waits_for_the_fence(true);
}

#[test]
fn fenced_task_that_a_clone_does_not_know_is_replaced_only_after_its_fence() {
    clone_waits_for_the_fence(false);
}

#[test]
#[ignore = "half a minute: tests/run --long peers"]
fn refused_agent_gets_its_node_back_once_the_clone_is_down() {
    let mut cluster = Cluster::start(1);
    let (job, starts) = counting_job(&cluster, "");
    assert_eq!(cluster.submit_with(&job, &[]).code, 0);
    cluster.serve("old", 1, "exec sleep 1000");
    let dir = cluster.dir().join("clone");
    cluster.kill_agent(0);
    copy(&cluster.agent_dir(0), &dir);
    let clone = Running::agent(&cluster, &dir, "n0");
    clone.wait_for_log("registered");
    until(DEFAULT_TIMEOUT, "the clone runs the job", || {
        if starts() == 2 { Ok(()) } else { Err(cluster.logs()) }
    });
    assert_eq!(cluster.run(&["stop", "old"]).code, 0);
    cluster.start_agent(0);
    wait_for_output(&cluster, &["status"], "duplicate-agent");

    drop(clone);
    cluster.wait_for_nodes(0);
    assert_eq!(starts(), 2);
    until(DEFAULT_TIMEOUT + Duration::from_secs(30), "the original runs the job", || {
        if starts() == 3 { Ok(()) } else { Err(cluster.logs()) }
    });
    cluster.wait_job("web", "the job is healthy", |status| status["healthy"] == 1);
    assert_eq!(cluster.status("old").expect("job status")["running"], 0);
}

#[test]
fn changed_identity_starts_nothing_until_the_servers_confirm_it() {
    let mut cluster = Cluster::start_with_long_timeout(1);
    let (job, starts) = counting_job(&cluster, "");
    assert_eq!(cluster.submit_with(&job, &[]).code, 0);
    cluster.kill_server(Signal::SIGKILL);
    cluster.kill_node(0);
    for _ in 0..2 {
        let agent = Running::agent(&cluster, &cluster.agent_dir(0), "renamed");
        agent.wait_for_log("no session");
        std::thread::sleep(Duration::from_secs(1));
        assert_eq!(starts(), 1);
    }
    cluster.start_server();
    let _agent = Running::agent(&cluster, &cluster.agent_dir(0), "renamed");
    until(
        DEFAULT_TIMEOUT,
        "the task starts again",
        || if starts() == 2 { Ok(()) } else { Err(cluster.logs()) },
    );
}

/// Kills the executors of a test that does not use [`Cluster`].
struct Scratch(tempfile::TempDir);

impl Drop for Scratch {
    fn drop(&mut self) {
        kill_mentioning(self.0.path());
    }
}

#[test]
fn remedy_and_reinstallation_work_with_tls() {
    let scratch = Scratch(tempfile::tempdir().expect("a directory"));
    let path = |name: &str| scratch.0.path().join(name);
    let key = path("key").display().to_string();
    let made: CommandOutput = clean_command(&["operator", "key", &key]).output().expect("runs").into();
    assert_eq!(made.code, 0, "{made:?}");
    let addr = std::net::TcpListener::bind("127.0.0.1:0")
        .and_then(|it| it.local_addr())
        .expect("a port")
        .to_string();
    let _server = Running::start(
        &["server", "--listen", &addr, "--key-file", &key, "--bootstrap-expect", "1"],
        &path("server"),
        "",
    );
    let token = path("server/join-token").display().to_string();
    let agent = |dir: &str, name: &str| {
        Running::start(
            &["agent", "--servers", &addr, "--join-token-file", &token, "--name", name],
            &path(dir),
            "",
        )
    };
    let original = agent("a", "n0");
    original.wait_for_log("registered");
    copy(&path("a"), &path("b"));
    agent("b", "n1").wait_for_log("it has the node ID of node n0");
    std::fs::remove_file(path("b/node_id")).expect("writable");
    agent("b", "n0").wait_for_log("its name is taken");
    agent("b", "n1").wait_for_log("registered");
    drop(original);
    agent("c", "n0").wait_for_log("registered");
}
