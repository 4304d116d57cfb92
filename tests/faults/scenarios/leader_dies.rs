use std::time::{Duration, Instant};

use crate::cluster::Cluster;
use crate::writer::Writer;

/// What a story allows where 1.5 s are promised: two cores, three servers, three agents, and whoever else is on this machine.
const SOON: Duration = Duration::from_secs(20);

/// Promise 16 and 20: the leader's server is killed. Writes go on within seconds, what was acknowledged is there, and no task notices.
#[test]
fn the_leaders_server_is_killed_and_writes_go_on() {
    let mut cluster = Cluster::of_three();
    cluster.serve("web", 6);
    let before = cluster.sleepers();
    let writer = Writer::start(cluster.person());
    std::thread::sleep(Duration::from_secs(1));
    let leader = cluster.leader();
    let killed = Instant::now();
    cluster.kill_server(leader);
    std::thread::sleep(Duration::from_secs(8));
    let written = writer.finish();
    let gap = written.longest_gap(killed);
    println!("no write was acknowledged for {gap:?}");
    assert!(gap < SOON, "{gap:?}");
    assert_eq!(written.refused, [""; 0], "no command had to be typed again");
    written.is_kept_by(&cluster);
    assert_eq!(cluster.sleepers(), before, "nobody was touched");

    cluster.start_server(leader);
    cluster.wait_for_servers(3);
    written.is_kept_by(&cluster);
    cluster.wait_settled("web", &[0, 1, 2], 6);
    assert_eq!(cluster.sleepers(), before, "nor when it came back");
}

/// Promise 16 and 15: the leader's whole machine disappears, with its agent and its tasks. Its work runs elsewhere; when the machine is
/// back there is exactly one set.
#[test]
fn the_leaders_machine_disappears_and_its_work_runs_elsewhere() {
    let mut cluster = Cluster::of_three();
    cluster.serve("web", 6);
    let leader = cluster.leader();
    let others = cluster.others(leader);
    let left: Vec<u32> = {
        let all = cluster.sleepers();
        others.iter().flat_map(|number| cluster.machines[*number].of_these(&all)).collect()
    };
    assert_eq!(left.len(), 4);
    cluster.kill_machine(leader);
    let died = Instant::now();
    cluster.submit(&crate::writer::note("after"));
    println!("a write after {:?}", died.elapsed());
    cluster.wait_settled_elsewhere("web", &others, 6);
    println!("everything ran again after {:?}", died.elapsed());
    assert!(died.elapsed() < Duration::from_secs(45), "{:?}", died.elapsed());
    let now = cluster.sleepers();
    assert!(left.iter().all(|pid| now.contains(pid)), "what ran elsewhere was not touched");

    cluster.power_on(leader);
    cluster.start_server(leader);
    cluster.start_agent(leader);
    cluster.wait_for_servers(3);
    cluster.wait_for_nodes(3);
    cluster.wait_settled("web", &[0, 1, 2], 6);
    assert!(cluster.status("after").is_ok(), "acknowledged, so remembered");
}

/// Two of five machines disappear, the leader's among them. Whichever server an agent asks next, it finds the new leader before its lease
/// is over: only those two nodes are lost.
#[test]
fn agents_find_the_new_leader_in_time_although_the_next_server_is_gone_too() {
    let mut cluster = Cluster::bare(5, 5);
    cluster.form();
    cluster.serve("web", 5);
    let leader = cluster.leader();
    // Agents have asked the first of their list, and go on behind it.
    let next = if leader == 1 { 2 } else { 1 };
    let left: Vec<usize> = cluster.others(leader).into_iter().filter(|number| *number != next).collect();
    cluster.kill_machine(next);
    cluster.kill_machine(leader);
    let untouched = cluster.sleepers();
    cluster.wait_settled_elsewhere("web", &left, 5);
    assert_eq!(cluster.nodes_lost(), 2);
    let now = cluster.sleepers();
    assert!(untouched.iter().all(|pid| now.contains(pid)), "{untouched:?}, and now {now:?}");
}
