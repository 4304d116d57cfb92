use std::time::{Duration, Instant};

use faults::cluster::{Cluster, LONG_TIMEOUT};
use faults::inject::disk::{SlowSyncs, small_disk};
use support::wait::until;

use crate::writer::{Writer, empty_job};

/// A follower whose syncs take two seconds does not delay writes, because the other two servers form a
/// quorum.
#[test]
#[ignore = "half a minute: tests/run --long faults"]
fn slow_follower_disk_does_not_stall_writes() {
    let mut cluster = Cluster::new(3, 3);
    let disks: Vec<_> = cluster.hosts.iter_mut().map(SlowSyncs::prepare).collect();
    cluster.bootstrap();
    let leader = cluster.leader();
    let slow = cluster.others(leader)[0];
    disks[slow].set_delay(Duration::from_secs(2));
    let start = Instant::now();
    let writer = Writer::start(cluster.user_on(leader));
    std::thread::sleep(Duration::from_secs(15));
    let writes = writer.finish();
    let gap = writes.longest_gap(start);
    println!("{} writes, the longest pause {gap:?}", writes.acknowledged.len());
    assert_eq!(writes.refused, [""; 0]);
    assert!(gap < Duration::from_secs(2), "no write may wait for the slow disk: {gap:?}");
    assert_eq!(cluster.leader(), leader);
    disks[slow].set_delay(Duration::ZERO);
    cluster.wait_for_servers(3);
    writes.assert_durable(&cluster);
}

/// Syncs take one second on both followers. Every write waits for one of them, but they still answer
/// heartbeats, so the leader stays in place.
#[test]
#[ignore = "half a minute: tests/run --long faults"]
fn slow_follower_disks_do_not_depose_the_leader() {
    let mut cluster = Cluster::new(3, 3);
    let disks: Vec<_> = cluster.hosts.iter_mut().map(SlowSyncs::prepare).collect();
    cluster.bootstrap();
    let (leader, elections) = (cluster.leader(), cluster.elections());
    let others = cluster.others(leader);
    others.iter().for_each(|other| disks[*other].set_delay(Duration::from_secs(1)));
    let writer = Writer::start(cluster.user_on(leader));
    std::thread::sleep(Duration::from_secs(15));
    let writes = writer.finish();
    others.iter().for_each(|other| disks[*other].set_delay(Duration::ZERO));
    assert_eq!(writes.refused, [""; 0]);
    assert!(writes.acknowledged.len() > 3, "{writes:?}");
    assert_eq!((cluster.leader(), cluster.elections()), (leader, elections), "no election may start");
    assert!(!cluster.logs().contains("lost leadership"), "the leader must not step down");
}

/// The candidate and then the voter must sync the vote, which takes much longer here than the first election waits.
#[test]
#[ignore = "half a minute: tests/run --long faults"]
fn servers_with_slow_disks_elect_a_leader() {
    let mut cluster = Cluster::new(3, 3);
    let disks: Vec<_> = cluster.hosts.iter_mut().map(SlowSyncs::prepare).collect();
    cluster.bootstrap();
    let leader = cluster.leader();
    let elections = |cluster: &Cluster| cluster.logs().matches("became the leader").count();

    disks.iter().for_each(|disk| disk.set_delay(Duration::from_millis(800)));
    cluster.stop_server(leader, nix::sys::signal::Signal::SIGKILL);

    let before = elections(&cluster);
    until(LONG_TIMEOUT, "another server is the leader", || {
        (elections(&cluster) > before).then_some(()).ok_or("none is".to_owned())
    });
}

/// A leader with a nearly full disk rejects writes, so it transfers leadership to a server with free space.
/// No command fails, and leadership does not move back. If all disks are nearly full, the leader stays and
/// rejects writes with the reason.
#[test]
#[ignore = "half a minute: tests/run --long faults"]
fn leader_with_low_disk_space_transfers_leadership() {
    let mut cluster = Cluster::new(3, 3);
    let disks: Vec<_> = cluster.hosts.iter().map(|host| small_disk(host, DISK_SIZE)).collect();
    cluster.bootstrap();
    let first = cluster.leader();
    let writer = Writer::start(cluster.user());
    disks[first].leave_free(LOW_FREE_SPACE);
    let new_leader = until(LONG_TIMEOUT, "another server is the leader", || match cluster.leader() {
        leader if leader == first => Err(format!("s{leader} is still the leader")),
        leader => Ok(leader),
    });
    std::thread::sleep(Duration::from_secs(5));
    let writes = writer.finish();
    assert_eq!(writes.refused, [""; 0], "no write may fail");
    assert_eq!(cluster.leader(), new_leader);
    disks[first].empty();
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(cluster.leader(), new_leader, "leadership must not move back when space is freed");
    writes.assert_durable(&cluster);

    // Fill the leader's disk last. Otherwise it would transfer leadership to a server that still has space.
    cluster.others(new_leader).iter().for_each(|number| disks[*number].leave_free(LOW_FREE_SPACE));
    disks[new_leader].leave_free(LOW_FREE_SPACE);
    std::thread::sleep(Duration::from_secs(3));
    let refused = cluster.user().submit(&empty_job("refused"));
    assert!(refused.code != 0 && refused.stderr.contains("rejects writes below"), "{refused:?}");
    assert_eq!(cluster.leader(), new_leader, "no other server has more free space");
}

/// The leader's disk is full, so it cannot persist its log. Another server takes over and writes continue.
/// The old leader recovers once it has free space and is restarted.
#[test]
fn full_leader_disk_causes_failover() {
    let mut cluster = Cluster::new(3, 3);
    let disks: Vec<_> = cluster.hosts.iter().map(|host| small_disk(host, DISK_SIZE)).collect();
    cluster.bootstrap();
    cluster.serve("web", 3);
    let before = cluster.task_pids();
    // A crash-looping job keeps the leader writing to its log.
    cluster.submit(&support::job::shell("busy", 3, "sleep 0.3; exit 1"));
    let leader = cluster.leader();
    let others = cluster.others(leader);
    disks[leader].fill();
    let mut acknowledged = Vec::new();
    until(LONG_TIMEOUT, "a new leader accepts writes", || {
        let name = format!("note{}", acknowledged.len());
        let output = cluster.user_on(others[0]).submit(&empty_job(&name));
        if output.code == 0 {
            acknowledged.push(name);
        }
        let now = cluster.leader();
        if now != leader && output.code == 0 { Ok(()) } else { Err(format!("s{now} leads; {output:?}")) }
    });
    cluster.submit(&empty_job("after"));
    acknowledged.push("after".into());
    assert_eq!(cluster.run(&["stop", "busy"]).code, 0);
    disks[leader].empty();
    cluster.kill_server(leader);
    cluster.start_server(leader);
    cluster.wait_for_servers(3);
    for name in &acknowledged {
        assert!(cluster.status(name).is_ok(), "{name} was acknowledged");
    }
    cluster.wait_settled("web", &[0, 1, 2], 3);
    assert_eq!(cluster.task_pids(), before, "no task may restart");
}

/// Another program takes all free space on all servers, again and again.
#[test]
fn servers_with_full_disks_stay_readable_and_name_the_disk() {
    let mut cluster = Cluster::new(3, 3);
    let disks: Vec<_> = cluster.hosts.iter().map(|host| small_disk(host, DISK_SIZE)).collect();
    cluster.bootstrap();
    cluster.run_ok(&["alert", "add", "command", "/bin/true"]);
    cluster.serve("web", 3);

    disks.iter().for_each(|disk| disk.fill());
    let cause = format!("of free disk space in {}", cluster.hosts[0].server_dir().display());
    cluster.wait_output(&["alert", "list", "--json"], &[&cause]);

    for (number, disk) in disks.iter().enumerate() {
        cluster.kill_server(number);
        cluster.start_server(number);
        cluster.wait_for_servers(3);
        disk.fill();
    }
    cluster.kill_host(2);
    cluster.wait_settled_elsewhere("web", &[0, 1], 3);
}

/// Less free space than a server reserves.
const LOW_FREE_SPACE: u64 = 400 << 20;

/// The size of each server's disk, which is larger than the reserve.
const DISK_SIZE: u64 = 640 << 20;
