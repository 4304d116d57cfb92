use std::time::Duration;

use faults::cluster::{Cluster, LONG_TIMEOUT};
use support::wait::until;

use crate::writer::{Writer, empty_job};

/// The leader's process is suspended, and another server takes over. When the old leader resumes, no
/// acknowledged write is lost and no task restarts.
#[test]
#[ignore = "half a minute: tests/run --long faults"]
fn frozen_leader_is_replaced_and_resumes_safely() {
    let cluster = Cluster::start_three();
    cluster.serve("web", 3);
    let before = cluster.task_pids();
    let leader = cluster.leader();
    let others = cluster.others(leader);
    cluster.hosts[leader].freeze_server(true);
    let writer = Writer::start(cluster.user_on(others[0]));
    until(LONG_TIMEOUT, "a new leader accepts writes", || {
        let output = cluster.user_on(others[0]).submit(&empty_job("after"));
        if output.code == 0 { Ok(()) } else { Err(format!("{output:?}")) }
    });
    // Wait longer than the node timeout. The agent on the frozen leader's host must switch to another server.
    std::thread::sleep(Duration::from_secs(6));
    cluster.hosts[leader].freeze_server(false);
    let late = cluster.user_on(leader).submit(&empty_job("late"));
    assert_eq!(late.code, 0, "the old leader must forward the write: {late:?}");
    std::thread::sleep(Duration::from_secs(2));
    let writes = writer.finish();
    assert!(writes.acknowledged.len() > 10, "{writes:?}");
    cluster.wait_for_servers(3);
    writes.assert_durable(&cluster);
    assert!(cluster.status("late").is_ok() && cluster.status("after").is_ok());
    cluster.wait_settled("web", &[0, 1, 2], 3);
    assert_eq!(cluster.task_pids(), before, "no node may be lost and no task may restart");
}

/// An agent's process is suspended while its tasks keep running. Its allocations are rescheduled, and no
/// duplicates remain after it resumes.
#[test]
#[ignore = "half a minute: tests/run --long faults"]
fn frozen_agent_is_replaced_without_duplicates() {
    let cluster = Cluster::start_three();
    cluster.serve("web", 3);
    let leader = cluster.leader();
    let others = cluster.others(leader);
    let frozen = others[0];
    cluster.hosts[frozen].freeze_agent(true);
    cluster.wait_settled_elsewhere("web", &[leader, others[1]], 3);
    cluster.hosts[frozen].freeze_agent(false);
    cluster.wait_for_nodes(3);
    cluster.wait_settled("web", &[0, 1, 2], 3);
}
