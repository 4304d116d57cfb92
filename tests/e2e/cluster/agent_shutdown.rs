use std::time::Duration;

use nix::sys::signal::Signal;
use support::cluster::{Cluster, live, pids};
use support::process::{is_alive, mentioning, signal};
use support::wait::{DEFAULT_TIMEOUT, until};

const LONG: Duration = Duration::from_secs(60);

/// When an agent without tasks stops, its executor and reaper exit too.
#[test]
fn idle_agent_leaves_no_processes_behind() {
    let cluster = Cluster::start(1);
    cluster.wait_for_nodes(1);
    assert_eq!(mentioning(&cluster.agent_dir(0)).len(), 3, "agent, reaper and executor");
    signal(cluster.agent_pid(0), Signal::SIGTERM);
    until(DEFAULT_TIMEOUT, "all processes of the node have exited", || {
        match mentioning(&cluster.agent_dir(0)) {
            left if left.is_empty() => Ok(()),
            left => Err(format!("{left:?}")),
        }
    });
}

/// Stopping an agent leaves its tasks running, and the next agent reattaches to them.
#[test]
fn restarted_agent_reattaches_to_running_tasks() {
    let mut cluster = Cluster::start(1);
    let before = cluster.serve("steady", 1, "exec sleep 1000");
    let agent = cluster.agent_pid(0);
    signal(agent, Signal::SIGTERM);
    until(DEFAULT_TIMEOUT, "the agent has exited", || {
        if is_alive(agent) { Err(agent.to_string()) } else { Ok(()) }
    });
    assert!(is_alive(before[0]));
    cluster.kill_agent(0);
    cluster.start_agent(0);
    cluster.wait_for_nodes(1);
    let status = cluster.wait_job("steady", "the job is running", |status| status["running"] == 1);
    assert_eq!(pids(&status), before);
}

/// With `drain_on_shutdown`, allocations migrate without downtime before the agent exits. The node is
/// eligible again when the agent returns.
#[test]
fn drain_on_shutdown_causes_no_downtime() {
    let mut cluster = Cluster::start(1);
    let draining_agent = cluster.add_agent_with(&["--drain-on-shutdown", "30s"]);
    cluster.wait_for_nodes(2);
    cluster.submit(&support::job::with(
        "web",
        "service",
        2,
        "exec sleep 1000",
        "migrate: {min_healthy_time: 1s}",
    ));
    let count_on = |status: &serde_json::Value, node: &str| {
        live(status).filter(|alloc| alloc["node_name"] == node).count()
    };
    cluster
        .wait_job("web", "one on each node", |status| status["healthy"] == 2 && count_on(status, "n1") == 1);

    let agent = cluster.agent_pid(draining_agent);
    signal(agent, Signal::SIGTERM);
    until(LONG, "the agent has exited", || {
        let status = cluster.status("web")?;
        assert_eq!(status["healthy"], 2, "the job stays healthy throughout: {status}");
        if is_alive(agent) { Err(status.to_string()) } else { Ok(()) }
    });
    let status = cluster.status("web").expect("the request succeeds");
    assert_eq!((count_on(&status, "n0"), count_on(&status, "n1")), (2, 0), "{status}");
    let output = cluster.run(&["node", "status", "n1"]).stdout;
    assert!(output.contains("agent is shutting down"), "{output}");

    cluster.kill_agent(draining_agent);
    cluster.start_agent(draining_agent);
    until(DEFAULT_TIMEOUT, "the node is eligible again", || {
        let node = cluster.http("/v1/nodes/n1")?;
        let is_eligible = node["drain"].is_null() && node["eligibility"] == "eligible";
        if is_eligible { Ok(()) } else { Err(node.to_string()) }
    });
}
