use std::time::{Duration, Instant};

use faults::cluster::Cluster;

use crate::writer::{Writer, empty_job};

/// A partitioned follower serves neither writes nor consistent reads, while the other servers continue. Its
/// return causes no election and no failed write.
#[test]
fn partitioned_follower_rejects_requests_and_rejoins_without_election() {
    let mut cluster = Cluster::start_three();
    cluster.serve("web", 3);
    let before = cluster.task_pids();
    let (leader, elections) = (cluster.leader(), cluster.elections());
    let cut_off = cluster.others(leader)[0];
    let majority = cluster.user_on(leader);
    cluster.isolate(cut_off);
    let writer = Writer::start(majority);
    let alone = cluster.user_on(cut_off).submit(&empty_job("alone"));
    assert_ne!(alone.code, 0, "a partitioned follower must reject writes: {alone:?}");
    let stale = cluster.user_on(cut_off).run(&["status", "web"]);
    assert_ne!(stale.code, 0, "a partitioned follower must reject consistent reads: {stale:?}");
    cluster.heal();
    cluster.wait_for_servers(3);
    std::thread::sleep(Duration::from_secs(3));
    let writes = writer.finish();
    assert_eq!(writes.refused, [""; 0], "no write to the majority may fail");
    assert_eq!((cluster.leader(), cluster.elections()), (leader, elections), "no election may start");
    writes.assert_durable(&cluster);
    cluster.wait_for_nodes(3);
    cluster.wait_settled("web", &[0, 1, 2], 3);
    let after = cluster.task_pids();
    assert!(before.iter().filter(|pid| after.contains(pid)).count() >= 2, "{before:?} {after:?}");
}

/// A partitioned leader stops acknowledging writes, and another server takes over. All acknowledged writes
/// survive.
#[test]
fn partitioned_leader_does_not_accept_writes() {
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    let others = cluster.others(leader);
    cluster.isolate(leader);
    let alone = cluster.user_on(leader).submit(&empty_job("alone"));
    assert_ne!(alone.code, 0, "{alone:?}");
    for (number, name) in others.iter().zip(["left", "right"]) {
        let output = cluster.user_on(*number).submit(&empty_job(name));
        assert_eq!(output.code, 0, "the others have a leader: {output:?}");
    }
    let through = cluster.user().submit(&empty_job("through"));
    assert_eq!(through.code, 0, "a client with all addresses must find the new leader: {through:?}");
    cluster.heal();
    cluster.wait_for_servers(3);
    assert_ne!(cluster.leader(), leader);
    for name in ["left", "right", "through"] {
        assert!(cluster.status(name).is_ok(), "{name} was acknowledged");
    }
}

/// Writes resume after a one-way partition of the leader, whether it cannot send or cannot receive.
#[test]
#[ignore = "half a minute: tests/run --long faults"]
fn writes_resume_after_one_way_leader_partition() {
    for cannot_send in [true, false] {
        let mut cluster = Cluster::start_three();
        let leader = cluster.leader();
        let others = cluster.others(leader);
        for other in &others {
            let (from, to) = if cannot_send { (leader, *other) } else { (*other, leader) };
            cluster.cut_one_way(from, to);
        }
        let writer = Writer::start(cluster.user_on(others[0]));
        std::thread::sleep(Duration::from_secs(15));
        let writes = writer.finish();
        assert!(writes.acknowledged.len() > 20, "leader cannot send: {cannot_send}: {writes:?}");
        cluster.heal();
        cluster.wait_for_servers(3);
        writes.assert_durable(&cluster);
    }
}

/// With two of three servers dead, `status` reports the lost quorum within seconds.
#[test]
fn status_reports_lost_quorum_promptly() {
    let mut cluster = Cluster::start_three();
    let survivor = cluster.others(cluster.leader())[0];
    let dead = cluster.others(survivor);
    dead.iter().for_each(|number| cluster.kill_server(*number));
    for user in [cluster.user_on(survivor), cluster.user()] {
        let start = Instant::now();
        let output = user.run(&["status"]);
        assert!(output.code != 0 && output.stderr.contains("no quorum: 1 of 3"), "{output:?}");
        assert!(start.elapsed() < Duration::from_secs(4), "{:?}: {output:?}", start.elapsed());
    }
    dead.iter().for_each(|number| cluster.start_server(*number));
    cluster.wait_for_servers(3);
    assert_eq!(cluster.run(&["status"]).code, 0);
}
