use std::time::{Duration, Instant};

use support::wait::until;

use crate::cluster::{Cluster, LONG};
use crate::inject::disk::{SlowSyncs, small};
use crate::writer::{Writer, note};

/// A follower whose disk takes two seconds for what takes milliseconds stalls nobody: a majority is enough.
#[test]
#[ignore = "half a minute: tests/run --long faults"]
fn a_slow_disk_under_a_follower_does_not_stall_writes() {
    let mut cluster = Cluster::bare(3, 3);
    let disks: Vec<_> = cluster.machines.iter_mut().map(SlowSyncs::prepare).collect();
    cluster.form();
    let leader = cluster.leader();
    let slow = cluster.others(leader)[0];
    disks[slow].take(Duration::from_secs(2));
    let begin = Instant::now();
    let writer = Writer::start(cluster.person_on(leader));
    std::thread::sleep(Duration::from_secs(15));
    let written = writer.finish();
    let gap = written.longest_gap(begin);
    println!("{} writes, the longest pause {gap:?}", written.acknowledged.len());
    assert_eq!(written.refused, [""; 0]);
    assert!(gap < Duration::from_secs(2), "not one waited for the slow disk: {gap:?}");
    assert_eq!(cluster.leader(), leader);
    disks[slow].take(Duration::ZERO);
    cluster.wait_for_servers(3);
    written.is_kept_by(&cluster);
}

/// The disk under both followers takes a second for what takes milliseconds. Every write waits for one of them, but they hear the leader, and say so: it leads on.
#[test]
#[ignore = "half a minute: tests/run --long faults"]
fn slow_disks_under_both_followers_do_not_depose_the_leader() {
    let mut cluster = Cluster::bare(3, 3);
    let disks: Vec<_> = cluster.machines.iter_mut().map(SlowSyncs::prepare).collect();
    cluster.form();
    let (leader, elections) = (cluster.leader(), cluster.elections());
    let others = cluster.others(leader);
    others.iter().for_each(|other| disks[*other].take(Duration::from_secs(1)));
    let writer = Writer::start(cluster.person_on(leader));
    std::thread::sleep(Duration::from_secs(15));
    let written = writer.finish();
    others.iter().for_each(|other| disks[*other].take(Duration::ZERO));
    assert_eq!(written.refused, [""; 0]);
    assert!(written.acknowledged.len() > 3, "{written:?}");
    assert_eq!((cluster.leader(), cluster.elections()), (leader, elections), "nobody stood for election");
    assert!(!cluster.said().contains("does not lead any more"), "nor did it give up");
}

/// The disk under the leader is nearly full: it takes no writes, so it lets one lead that does. Nobody has to type a command again, and the lead stays
/// where it went. Where no disk has room it stays, too, and writes are refused with the reason.
#[test]
#[ignore = "half a minute: tests/run --long faults"]
fn a_leader_with_little_disk_lets_one_lead_that_has_room() {
    let mut cluster = Cluster::bare(3, 3);
    let disks: Vec<_> = cluster.machines.iter().map(|machine| small(machine, DISK)).collect();
    cluster.form();
    let first = cluster.leader();
    let writer = Writer::start(cluster.person());
    disks[first].leave(LITTLE);
    let heir = until(LONG, "another leads", || match cluster.leader() {
        leader if leader == first => Err(format!("s{leader} leads on")),
        leader => Ok(leader),
    });
    std::thread::sleep(Duration::from_secs(5));
    let written = writer.finish();
    assert_eq!(written.refused, [""; 0], "no command had to be typed again");
    assert_eq!(cluster.leader(), heir);
    disks[first].empty();
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(cluster.leader(), heir, "room elsewhere is no reason to go back");
    written.is_kept_by(&cluster);

    // The leader's last: as long as one of the others has room it is better.
    cluster.others(heir).iter().for_each(|number| disks[*number].leave(LITTLE));
    disks[heir].leave(LITTLE);
    std::thread::sleep(Duration::from_secs(3));
    let refused = cluster.person().submit(&note("refused"));
    assert!(refused.code != 0 && refused.stderr.contains("takes no writes below"), "{refused:?}");
    assert_eq!(cluster.leader(), heir, "nobody is better");
}

/// The disk under the leader is full. It cannot keep anything any more, so another leads, and writes go on. With room again, and started
/// again, it is what it was.
#[test]
fn a_full_disk_under_the_leader_lets_another_lead() {
    let mut cluster = Cluster::bare(3, 3);
    let disks: Vec<_> = cluster.machines.iter().map(|machine| small(machine, DISK)).collect();
    cluster.form();
    cluster.serve("web", 3);
    let before = cluster.sleepers();
    // Something always happens, and must be remembered.
    cluster.submit(&support::job::shell("busy", 3, "sleep 0.3; exit 1"));
    let leader = cluster.leader();
    let others = cluster.others(leader);
    disks[leader].fill();
    let mut kept = Vec::new();
    until(LONG, "another leads, and takes writes", || {
        let name = format!("note{}", kept.len());
        let answer = cluster.person_on(others[0]).submit(&note(&name));
        if answer.code == 0 {
            kept.push(name);
        }
        let now = cluster.leader();
        if now != leader && answer.code == 0 { Ok(()) } else { Err(format!("s{now} leads; {answer:?}")) }
    });
    cluster.submit(&note("after"));
    kept.push("after".into());
    assert_eq!(cluster.run(&["stop", "busy"]).code, 0);
    disks[leader].empty();
    cluster.kill_server(leader);
    cluster.start_server(leader);
    cluster.wait_for_servers(3);
    for name in &kept {
        assert!(cluster.status(name).is_ok(), "{name} was acknowledged");
    }
    cluster.wait_settled("web", &[0, 1, 2], 3);
    assert_eq!(cluster.sleepers(), before, "no task was touched");
}

/// Less than what a server keeps free for itself.
const LITTLE: u64 = 400 << 20;

/// The disk under a server: more than what a server keeps free for itself.
const DISK: u64 = 640 << 20;
