use std::time::{Duration, Instant};

use faults::cluster::{Cluster, LONG_TIMEOUT};
use support::job;
use support::wait::until;

/// A firewall drops all packets to the leader's port, while its outgoing Raft connections keep working. Another
/// server takes over before a node is lost or a singleton is fenced.
#[test]
fn leader_that_accepts_no_connections_transfers_leadership() {
    let mut cluster = Cluster::start_three();
    cluster.submit(&job::with("once", "service", 1, "exec sleep 100000", "singleton: true"));
    cluster.wait_job("once", "the singleton is healthy", |status| status["healthy"] == 1);
    let (before, leader) = (cluster.task_pids(), cluster.leader());
    let user = cluster.user_via(cluster.others(leader)[0]);
    cluster.close_server_port(leader);
    let closed = Instant::now();
    let warning = format!("Bring s{leader} back online");
    until(LONG_TIMEOUT, "another server leads and names the old leader", || match user.run(&["status"]) {
        output if output.code == 0 && format!("{output:?}").contains(&warning) => Ok(()),
        output => Err(format!("{output:?}")),
    });
    // Wait longer than the singleton's fence.
    std::thread::sleep(Duration::from_secs(11).saturating_sub(closed.elapsed()));
    assert_eq!((before.len(), cluster.task_pids()), (1, before), "the singleton must not restart");
    let events = user.run(&["events"]);
    assert!(events.code == 0 && !events.stdout.contains("is not responding"), "{events:?}");
    let logs = cluster.hosts[leader].logs();
    assert_eq!(
        logs.matches("no other server can connect to this server").count(),
        1,
        "it must not lead again"
    );
}
