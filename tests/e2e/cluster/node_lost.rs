use std::time::Duration;

use support::cluster::{Cluster, live, pids};

/// The allocations of a lost node are rescheduled. When the node returns, its old allocations are stopped.
#[test]
fn allocations_of_a_lost_node_are_rescheduled_once() {
    let mut cluster = Cluster::start(2);
    cluster.serve("web", 2, "exec sleep 1000");
    cluster.kill_node(0);
    let on_n1 = |status: &serde_json::Value| {
        let healthy = live(status)
            .filter(|alloc| alloc["node_name"] == "n1" && alloc["healthy"] == true && alloc["lost"] == false);
        healthy.count() == 2
    };
    cluster.wait_job_within(Duration::from_secs(25), "web", "both run on the other node", on_n1);
    cluster.start_agent(0);
    cluster.wait_for_nodes(2);
    let status = cluster
        .wait_job("web", "only two allocations remain", |status| on_n1(status) && live(status).count() == 2);
    assert_eq!(pids(&status).len(), 2);
}

/// An agent that was frozen for longer than its lease stops the allocations that were replaced in the
/// meantime.
#[test]
fn resumed_agent_stops_its_replaced_allocations() {
    let cluster = Cluster::start(2);
    let before = cluster.serve("web", 2, "exec sleep 1000");
    support::process::signal(cluster.agent_pid(0), nix::sys::signal::Signal::SIGSTOP);
    cluster.wait_job_within(Duration::from_secs(25), "web", "the allocation was replaced", |status| {
        live(status).filter(|alloc| alloc["node_name"] == "n1" && alloc["healthy"] == true).count() == 2
    });
    support::process::signal(cluster.agent_pid(0), nix::sys::signal::Signal::SIGCONT);
    let status = cluster.wait_job("web", "only two allocations remain", |status| {
        live(status).count() == 2 && status["healthy"] == 2
    });
    let after = pids(&status);
    assert_eq!(
        after.iter().filter(|pid| before.contains(pid)).count(),
        1,
        "the task on the healthy node was not restarted"
    );
    let gone = before.iter().filter(|pid| !after.contains(pid));
    assert!(gone.into_iter().all(|pid| !support::process::is_alive(*pid)), "the replaced task has exited");
}
