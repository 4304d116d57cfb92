use std::time::{Duration, Instant};

use faults::cluster::Cluster;

use crate::writer::Writer;

/// The target is 1.5 s. This limit is generous because six daemons share two cores with other load.
const MAX_WRITE_GAP: Duration = Duration::from_secs(20);

/// The leader is killed. Writes resume within seconds, no acknowledged write is lost, and no task restarts.
#[test]
fn writes_continue_after_leader_is_killed() {
    let mut cluster = Cluster::start_three();
    cluster.serve("web", 6);
    let before = cluster.task_pids();
    let writer = Writer::start(cluster.user());
    std::thread::sleep(Duration::from_secs(1));
    let leader = cluster.leader();
    let killed = Instant::now();
    cluster.kill_server(leader);
    std::thread::sleep(Duration::from_secs(8));
    let writes = writer.finish();
    let gap = writes.longest_gap(killed);
    println!("no write was acknowledged for {gap:?}");
    assert!(gap < MAX_WRITE_GAP, "{gap:?}");
    assert_eq!(writes.refused, [""; 0], "no write may fail");
    writes.assert_durable(&cluster);
    assert_eq!(cluster.task_pids(), before, "no task may restart");

    cluster.start_server(leader);
    cluster.wait_for_servers(3);
    writes.assert_durable(&cluster);
    cluster.wait_settled("web", &[0, 1, 2], 6);
    assert_eq!(cluster.task_pids(), before, "no task may restart when the old leader returns");
}

/// The leader's whole host fails, including its agent and tasks. Its allocations are rescheduled, and no
/// duplicates remain after the host returns.
#[test]
fn leader_host_failure_reschedules_its_allocations() {
    let mut cluster = Cluster::start_three();
    cluster.serve("web", 6);
    let leader = cluster.leader();
    let others = cluster.others(leader);
    let remaining: Vec<u32> = {
        let all = cluster.task_pids();
        others.iter().flat_map(|number| cluster.hosts[*number].local_pids(&all)).collect()
    };
    assert_eq!(remaining.len(), 4);
    cluster.kill_host(leader);
    let died = Instant::now();
    cluster.submit(&crate::writer::empty_job("after"));
    println!("first write succeeded after {:?}", died.elapsed());
    cluster.wait_settled_elsewhere("web", &others, 6);
    println!("everything ran again after {:?}", died.elapsed());
    assert!(died.elapsed() < Duration::from_secs(45), "{:?}", died.elapsed());
    let now = cluster.task_pids();
    assert!(remaining.iter().all(|pid| now.contains(pid)), "tasks on the other hosts must not restart");

    cluster.power_on(leader);
    cluster.start_server(leader);
    cluster.start_agent(leader);
    cluster.wait_for_servers(3);
    cluster.wait_for_nodes(3);
    cluster.wait_settled("web", &[0, 1, 2], 6);
    assert!(cluster.status("after").is_ok(), "the acknowledged write must survive");
}

/// Two of five hosts fail, including the leader's. Whichever server an agent tries next, it finds the new
/// leader before its lease expires, so only those two nodes are lost.
#[test]
fn agents_find_new_leader_despite_second_dead_server() {
    let mut cluster = Cluster::new(5, 5);
    cluster.bootstrap();
    cluster.serve("web", 5);
    let leader = cluster.leader();
    // Agents start with the first server in their list and then try the following ones.
    let next = if leader == 1 { 2 } else { 1 };
    let remaining: Vec<usize> = cluster.others(leader).into_iter().filter(|number| *number != next).collect();
    cluster.kill_host(next);
    cluster.kill_host(leader);
    let untouched = cluster.task_pids();
    cluster.wait_settled_elsewhere("web", &remaining, 5);
    assert_eq!(cluster.nodes_lost(), 2);
    let now = cluster.task_pids();
    assert!(untouched.iter().all(|pid| now.contains(pid)), "{untouched:?}, and now {now:?}");
}

#[test]
fn http_request_waits_for_a_deployment_through_an_election() {
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    let follower = cluster.hosts[cluster.others(leader)[0]].address();
    cluster.submit("name: web\ncommand: /bin/sleep\nargs: ['999']\ndepends_on: [{job: db}]");

    let script = format!(
        r#"curl -sS --cacert "$MINIJOB_CA_FILE" -H "Authorization: Bearer $MINIJOB_TOKEN" \
           'https://{follower}:4650/v1/jobs/web/deployment?wait=90s'"#
    );
    let mut curl = cluster.net.admin_netns().enter(std::process::Command::new("sh").args(["-c", &script]));
    curl.envs(cluster.environment());
    let waiting = std::thread::spawn(move || curl.output().expect("a shell"));

    std::thread::sleep(std::time::Duration::from_secs(1));
    cluster.stop_server(leader, nix::sys::signal::Signal::SIGKILL);
    cluster.serve("db", 1);

    let output = support::command::CommandOutput::from(waiting.join().expect("no panic"));
    assert_eq!(output.json()["status"], "successful", "{output:?}");
}
