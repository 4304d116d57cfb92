use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use support::cluster::{Cluster, live, pids};
use support::process;
use support::wait::until;

/// The `stop_after` of the fenced job.
const FENCE: Duration = Duration::from_secs(5);
/// Time allowed for a fenced task to exit: the fence, one heartbeat, and a margin for a busy host.
const EXIT_TIMEOUT: Duration = Duration::from_secs(8);
const LONG: Duration = Duration::from_secs(40);

/// Starts a service that keeps appending its node, PID and fence token to a file, and returns the path of
/// that file. The service ignores SIGTERM, so it has to be killed.
fn start_writer(cluster: &Cluster, name: &str, keys: &str) -> std::path::PathBuf {
    let journal = cluster.dir().join(format!("{name}.journal"));
    std::fs::write(&journal, "").expect("writable");
    std::fs::set_permissions(&journal, std::os::unix::fs::PermissionsExt::from_mode(0o666))
        .expect("writable");
    let path = journal.display();
    let script = format!(
        "trap '' TERM; while true; do echo $MINIJOB_NODE_NAME $$ 0$MINIJOB_FENCE_TOKEN >> {path}; sleep 0.05; done"
    );
    cluster.submit(&support::job::with(name, "service", 1, &script, keys));
    cluster.wait_job(name, "the job is running", |status| status["running"] == 1);
    until(LONG, "the task writes a line", || {
        if read_journal(&journal).is_empty() { Err("nothing".to_owned()) } else { Ok(()) }
    });
    journal
}

/// Parses the journal into node name, PID and fence token.
fn read_journal(journal: &Path) -> Vec<(String, u32, u64)> {
    let text = std::fs::read_to_string(journal).expect("readable");
    let line = |line: &str| {
        let mut words = line.split(' ');
        Some((words.next()?.to_owned(), words.next()?.parse().ok()?, words.next()?.parse().ok()?))
    };
    text.lines().filter_map(line).collect()
}

/// Asserts that the fence tokens never decrease, which means that two allocations never ran at the same time.
fn assert_no_overlap(journal: &Path) {
    let tokens: Vec<u64> = read_journal(journal).into_iter().map(|(_, _, token)| token).collect();
    assert!(tokens.is_sorted(), "{:?}", read_journal(journal));
}

/// Waits until a process exits and returns the time elapsed since `since`.
fn wait_for_exit(pid: u32, since: Instant) -> Duration {
    until(EXIT_TIMEOUT, "the fenced task is gone", || {
        if process::is_alive(pid) { Err(pid.to_string()) } else { Ok(()) }
    });
    since.elapsed()
}

fn node_index_of(status: &serde_json::Value) -> usize {
    let node = live(status)
        .next()
        .and_then(|alloc| alloc["node_name"].as_str())
        .expect("a live allocation")
        .to_owned();
    node.trim_start_matches('n').parse().expect("a number")
}

/// Starts a fenced and an unfenced job on the same node. Returns the node index, the journal of the fenced
/// job, and the fenced and unfenced PIDs.
fn start_fenced_and_unfenced(cluster: &Cluster) -> (usize, std::path::PathBuf, u32, u32) {
    let journal = start_writer(cluster, "once", "disconnect: {stop_after: 5s}");
    let status = cluster.status("once").expect("exists");
    let node_index = node_index_of(&status);
    start_writer(cluster, "free", &format!("node: n{node_index}"));
    let unfenced_pid = pids(&cluster.status("free").expect("exists"))[0];
    (node_index, journal, pids(&status)[0], unfenced_pid)
}

fn wait_for_replacement(cluster: &Cluster, node_index: usize, journal: &Path) {
    let elsewhere = |status: &serde_json::Value| {
        live(status).any(|alloc| {
            alloc["lost"] == false
                && alloc["state"] == "running"
                && alloc["node_name"] != format!("n{node_index}")
        })
    };
    cluster.wait_job_within(LONG, "once", "the job runs on another node", elsewhere);
    until(LONG, "the replacement writes a line", || {
        let last = read_journal(journal).pop().expect("the journal is not empty");
        if last.0 == format!("n{node_index}") { Err(format!("{last:?}")) } else { Ok(()) }
    });
    assert_no_overlap(journal);
}

/// A frozen agent's fenced task exits in time, before its replacement starts. Unfenced tasks keep running.
#[test]
fn fence_stops_the_task_of_a_frozen_agent() {
    let cluster = Cluster::start(2);
    let (node_index, journal, fenced_pid, unfenced_pid) = start_fenced_and_unfenced(&cluster);
    process::signal(cluster.agent_pid(node_index), Signal::SIGSTOP);
    let elapsed = wait_for_exit(fenced_pid, Instant::now());
    assert!(elapsed < FENCE + Duration::from_secs(1), "{elapsed:?}");
    assert!(process::is_alive(unfenced_pid), "the unfenced task keeps running");
    until(LONG, "`why` mentions the fence", || {
        let reason = cluster.run(&["why", "once"]).stdout;
        if reason.contains("fence") { Ok(()) } else { Err(reason) }
    });
    wait_for_replacement(&cluster, node_index, &journal);
    process::signal(cluster.agent_pid(node_index), Signal::SIGCONT);
    cluster.wait_job_within(LONG, "once", "one allocation remains", |status| live(status).count() == 1);
    assert_no_overlap(&journal);
}

/// A killed agent's fenced task exits in time, before its replacement starts.
#[test]
fn fence_stops_the_task_of_a_killed_agent() {
    let mut cluster = Cluster::start(2);
    let (node_index, journal, fenced_pid, unfenced_pid) = start_fenced_and_unfenced(&cluster);
    cluster.kill_agent(node_index);
    let elapsed = wait_for_exit(fenced_pid, Instant::now());
    assert!(elapsed < FENCE + Duration::from_secs(1), "{elapsed:?}");
    assert!(process::is_alive(unfenced_pid), "the unfenced task keeps running");
    wait_for_replacement(&cluster, node_index, &journal);
    cluster.start_agent(node_index);
    cluster.wait_for_nodes(2);
    cluster.wait_job_within(LONG, "once", "one allocation remains", |status| live(status).count() == 1);
    assert_no_overlap(&journal);
}

/// An agent that restarts in time renews the fence, so the task keeps running.
#[test]
fn fenced_task_survives_a_quick_agent_restart() {
    let mut cluster = Cluster::start(1);
    let (node_index, journal, fenced_pid, _) = start_fenced_and_unfenced(&cluster);
    for _ in 0..3 {
        cluster.kill_agent(node_index);
        cluster.start_agent(node_index);
        cluster.wait_for_nodes(1);
        std::thread::sleep(Duration::from_secs(3));
    }
    assert!(process::is_alive(fenced_pid), "{}", cluster.logs());
    assert_eq!(
        read_journal(&journal).iter().filter(|line| line.1 != fenced_pid).count(),
        0,
        "nothing else ran"
    );
}

/// A fenced task stops while all servers are down, and starts again soon after they return.
#[test]
fn fenced_task_stops_during_a_server_outage() {
    let mut cluster = Cluster::start(1);
    let (_, journal, fenced_pid, unfenced_pid) = start_fenced_and_unfenced(&cluster);
    cluster.kill_server(Signal::SIGKILL);
    let elapsed = wait_for_exit(fenced_pid, Instant::now());
    assert!(elapsed < FENCE + Duration::from_secs(1), "{elapsed:?}");
    assert!(process::is_alive(unfenced_pid), "the unfenced task keeps running");
    cluster.start_server();
    // The server's stored state still shows the old task as running, so wait for a new PID.
    let again = |status: &serde_json::Value| status["running"] == 1 && pids(status) != [fenced_pid];
    cluster.wait_job_within(LONG, "once", "the job is running again", again);
    let events = cluster.run(&["events", "once"]).stdout;
    assert!(events.contains("fenced: its node could not reach the servers in time"), "{events}");
    until(LONG, "the new task writes a line", || {
        if read_journal(&journal).last().is_some_and(|line| line.1 != fenced_pid) {
            Ok(())
        } else {
            Err("not yet".to_owned())
        }
    });
    assert_no_overlap(&journal);
}
