use std::time::Duration;

use support::cluster::{Cluster, pids};
use support::job;
use support::wait::{DEFAULT_TIMEOUT, until};

/// The agent is killed and restarted 20 times. Tasks keep their processes and lose no output.
#[test]
fn tasks_survive_agent_crashes() {
    let mut cluster = Cluster::start(1);
    let before = cluster.serve("steady", 3, "i=0; while true; do i=$((i+1)); echo line $i; sleep 0.02; done");
    for _ in 0..20 {
        cluster.kill_agent(0);
        cluster.start_agent(0);
        // The lease has not expired, so the node is never reported as down.
        let logs = cluster.run(&["logs", "steady.0", "-n", "1"]);
        assert!(logs.code == 0 && logs.stdout.contains("line"), "{logs:?}");
    }
    let status = cluster.wait_job("steady", "all allocations are healthy", |status| {
        status["running"] == 3 && status["healthy"] == 3
    });
    assert_eq!(pids(&status), before, "the same processes");
    for alloc in status["allocs"].as_array().expect("allocations") {
        assert_eq!(alloc["tasks"][0]["attempt"], 1, "no restart: {alloc}");
    }
    let logs = cluster.run(&["logs", "steady.0"]);
    let numbers: Vec<u64> =
        logs.stdout.lines().filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect();
    assert!(numbers.len() > 20, "{logs:?}");
    assert!(numbers.windows(2).all(|pair| pair[1] == pair[0] + 1), "no line is missing or duplicated");
}

/// The exit code is preserved, and the restart policy applies once the agent is back.
#[test]
fn task_exit_while_the_agent_is_down_is_recorded() {
    let mut cluster = Cluster::start(1);
    let gate = cluster.dir().join("gate");
    let script = format!("while [ ! -e {} ]; do sleep 0.02; done; exit 5", gate.display());
    cluster.submit(&job::with(
        "late",
        "service",
        1,
        &script,
        "restart: {attempts: 3, delay: 60s, jitter: 0%}",
    ));
    let status = cluster.wait_job("late", "the job is running", |status| status["running"] == 1);
    let pid = pids(&status)[0];
    cluster.kill_agent(0);
    std::fs::write(&gate, "").expect("writable");
    until(DEFAULT_TIMEOUT, "the task has exited", || {
        if support::process::is_alive(pid) { Err(pid.to_string()) } else { Ok(()) }
    });
    cluster.start_agent(0);
    let status = cluster.wait_job("late", "the exit is recorded", |status| {
        status["allocs"][0]["tasks"][0]["phase"] == "backoff"
    });
    let task = &status["allocs"][0]["tasks"][0];
    assert_eq!((&task["last_exit"]["reason"]["exit"], &task["attempt"]), (&5.into(), &1.into()), "{status}");
}

/// While the servers are down, tasks keep running and restart policies apply. Nothing is restarted when the
/// servers return.
#[test]
fn agents_keep_tasks_running_without_servers() {
    let mut cluster = Cluster::start(1);
    let steady = cluster.serve("steady", 2, "exec sleep 1000");
    let crash = cluster.serve("crash", 1, "exec sleep 1000");
    cluster.kill_server(nix::sys::signal::Signal::SIGKILL);
    support::process::signal(crash[0], nix::sys::signal::Signal::SIGKILL);
    let marker = cluster.agent_dir(0).join("allocs");
    until(DEFAULT_TIMEOUT, "the agent restarts the task", || {
        let found = support::process::mentioning(&marker);
        let again = found.iter().any(|pid| !steady.contains(pid) && !crash.contains(pid));
        if again { Ok(()) } else { Err(format!("{found:?}")) }
    });
    cluster.start_server();
    cluster.wait_for_nodes(1);
    let status = cluster.wait_job("crash", "the restart is reported", |status| {
        status["allocs"][0]["tasks"][0]["attempt"] == 2 && status["running"] == 1
    });
    assert_eq!(status["allocs"].as_array().map(Vec::len), Some(1), "{status}");
    let status =
        cluster.wait_job_within(Duration::from_secs(10), "steady", "the job is still running", |status| {
            status["running"] == 2
        });
    assert_eq!(pids(&status), steady);
}
