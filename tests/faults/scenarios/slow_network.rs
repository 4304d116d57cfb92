use std::time::Duration;

use faults::cluster::Cluster;
use faults::inject::delay::round_trip;

use crate::writer::Writer;

/// Simulates a WAN with 20 ms of delay each way and 2% packet loss. No election starts, no node is lost, no
/// task restarts, and writes are acknowledged.
#[test]
#[ignore = "half a minute: tests/run --long faults"]
fn cluster_stays_stable_on_slow_lossy_network() {
    let mut cluster = Cluster::start_three();
    cluster.serve("web", 3);
    let (before, leader, elections) = (cluster.task_pids(), cluster.leader(), cluster.elections());
    cluster.degrade_network(Duration::from_millis(20), 20);
    let trip = round_trip(&cluster, 0, 1);
    assert!(trip >= Duration::from_millis(40), "the delay must be in effect: {trip:?}");
    let writer = Writer::start(cluster.user());
    std::thread::sleep(Duration::from_secs(20));
    let writes = writer.finish();
    assert!(writes.acknowledged.len() > 20, "{writes:?}");
    assert_eq!(writes.refused, [""; 0]);
    assert_eq!((cluster.leader(), cluster.elections()), (leader, elections), "no election may start");
    writes.assert_durable(&cluster);
    cluster.wait_for_nodes(3);
    assert_eq!(cluster.task_pids(), before);
}
