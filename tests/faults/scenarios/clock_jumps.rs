use std::time::Duration;

use faults::cluster::Cluster;
use faults::inject::clock::WallClock;

/// The wall clock jumps forward and back by hours, first on the leader's host and then on a follower's. The
/// leader transfers its leadership once. No node is lost, no task restarts, and new jobs still run.
#[test]
#[ignore = "half a minute: tests/run --long faults"]
fn clock_jumps_lose_no_node_and_restart_no_task() {
    let mut cluster = Cluster::new(3, 3);
    let clocks: Vec<_> = cluster.hosts.iter_mut().map(WallClock::prepare).collect();
    cluster.bootstrap();
    cluster.serve("web", 3);
    let (before, first) = (cluster.task_pids(), cluster.leader());
    let mut number = 0;
    for is_leader in [true, false] {
        let host = if is_leader { first } else { 3 - first - cluster.leader() };
        for hours in [5, -5, 0] {
            clocks[host].jump(hours);
            // Wait longer than the node timeout.
            std::thread::sleep(Duration::from_secs(5));
            cluster.wait_for_nodes(3);
            number += 1;
            let name = format!("during{number}");
            cluster.submit(&support::job::batch(&name, "true"));
            cluster.wait_job(&name, "the job completes", |status| status["health"] == "complete");
            assert_eq!(cluster.task_pids(), before, "{hours} hours on host {host}");
        }
    }
    assert_eq!(cluster.logs().matches("; transferring leadership").count(), 1);
    let events = cluster.run(&["events"]).stdout;
    assert!(!events.contains("is not responding") && !events.contains("time moved"), "{events}");
}
