//! Measures failover times over `MJ_FAULTS_ROUNDS` rounds (default 5). The targets apply to the median,
//! because other load on the host can distort a single round.

use std::time::{Duration, Instant};

use faults::cluster::{Cluster, LONG_TIMEOUT};
use nix::sys::signal::Signal;
use support::rng::Rng;
use support::wait::until;

use crate::writer::Writer;

/// Measures the time from a host's power loss until all its allocations run elsewhere. The target is 5 s.
#[test]
#[ignore = "measures time: tests/run --long timings"]
fn node_failure_reschedule_time() {
    let durations = node_deaths(&[]);
    let median = report("node dies, until the last replacement runs", durations.clone());
    assert!(median <= Duration::from_secs(5), "{durations:?}");
}

/// Measures the rescheduling time with a node timeout of 1 s. The target is 1.5 s.
#[test]
#[ignore = "measures time: tests/run --long timings"]
fn node_failure_reschedule_time_with_short_timeout() {
    let durations = node_deaths(&["heartbeat=250ms", "node_timeout=1s"]);
    let median = report("node dies, `node_timeout: 1s`, until the last replacement runs", durations.clone());
    assert!(median <= Duration::from_millis(1500), "{durations:?}");
}

/// Repeatedly suspends servers and agents for 400 ms under a load of two busy processes per core. No node may
/// be marked as lost. `MJ_FAULTS_SECONDS` sets the duration: the default is 60, and the target is defined
/// for 1800.
#[test]
#[ignore = "measures time: tests/run --long timings"]
fn short_pauses_do_not_mark_nodes_as_lost() {
    let mut cluster = Cluster::new(5, 3);
    cluster.bootstrap();
    cluster.serve("web", tasks() as u32);
    let (lost, elections) = (cluster.nodes_lost(), cluster.elections());
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let mut load = Load::start(2 * cores);
    let (mut rng, start) = (Rng::new(7, "pauses"), Instant::now());
    let mut pauses = 0;
    while start.elapsed() < seconds() {
        let host = &cluster.hosts[rng.below(5) as usize];
        let freeze = |is_frozen: bool| match &host.server {
            Some(_) if pauses % 2 == 0 => host.freeze_server(is_frozen),
            _ => host.freeze_agent(is_frozen),
        };
        freeze(true);
        std::thread::sleep(Duration::from_millis(400));
        freeze(false);
        pauses += 1;
        std::thread::sleep(Duration::from_millis(rng.below(1000)));
    }
    load.stop();
    let (lost, elections) = (cluster.nodes_lost() - lost, cluster.elections() - elections);
    report_count(
        &format!("{pauses} pauses of 400 ms in {} s: nodes marked as lost", seconds().as_secs()),
        lost,
    );
    report_count(&format!("{pauses} pauses of 400 ms in {} s: elections", seconds().as_secs()), elections);
    assert_eq!(lost, 0, "of {pauses} pauses");
}

/// Measures the longest gap between acknowledged writes when the leader is killed. The target is 1.5 s.
#[test]
#[ignore = "measures time: tests/run --long timings"]
fn write_gap_after_leader_crash() {
    let durations = leader_deaths(Signal::SIGKILL);
    let median = report("leader killed, gap in writes", durations.clone());
    assert!(median <= Duration::from_millis(1500), "{durations:?}");
}

/// Measures the write gap when the leader shuts down gracefully and transfers leadership. The target is 0.3
/// s.
#[test]
#[ignore = "measures time: tests/run --long timings"]
fn write_gap_after_leader_shutdown() {
    let durations = leader_deaths(Signal::SIGTERM);
    let median = report("leader stopped by SIGTERM, gap in writes", durations.clone());
    assert!(median <= Duration::from_millis(300), "{durations:?}");
}

/// Measures the write gap when the leader is partitioned from the other hosts but still reachable by clients.
/// The target is 1.5 s, whichever server a client uses.
#[test]
#[ignore = "measures time: tests/run --long timings"]
fn write_gap_after_leader_partition() {
    let mut cluster = Cluster::start_three();
    let (mut via_survivor, mut via_all) = (Vec::new(), Vec::new());
    for _ in 0..rounds() {
        let leader = cluster.leader();
        let survivor_writer = Writer::start(cluster.user_on(cluster.others(leader)[0]));
        let any_writer = Writer::start(cluster.user());
        std::thread::sleep(Duration::from_secs(1));
        let cut = Instant::now();
        cluster.isolate(leader);
        std::thread::sleep(Duration::from_secs(8));
        via_survivor.push(survivor_writer.finish().longest_gap(cut));
        via_all.push(any_writer.finish().longest_gap(cut));
        cluster.heal();
        cluster.wait_for_servers(3);
        cluster.wait_for_nodes(3);
    }
    for (target, durations) in [("any of the three servers", via_all), ("a surviving server", via_survivor)] {
        let median = report(&format!("leader partitioned, gap in writes, via {target}"), durations.clone());
        assert!(median <= Duration::from_millis(1500), "{target}: {durations:?}");
    }
}

/// Kills the leader's whole host, including its agent and tasks. The target is that all allocations run
/// elsewhere within 7 s.
#[test]
#[ignore = "measures time: tests/run --long timings"]
fn leader_host_failure_reschedule_time() {
    let (mut via_survivor, mut via_all, mut recovery_times) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds() {
        let mut cluster = Cluster::start_three();
        cluster.serve("web", tasks() as u32);
        let leader = cluster.leader();
        // One writer uses a surviving server. The other has all three addresses and must detect the dead one.
        let survivor_writer = Writer::start(cluster.user_on(cluster.others(leader)[0]));
        let any_writer = Writer::start(cluster.user());
        std::thread::sleep(Duration::from_secs(1));
        let died = kill_and_wait_for_replacements(&mut cluster, leader);
        recovery_times.push(died.elapsed());
        std::thread::sleep(Duration::from_secs(10));
        via_survivor.push(survivor_writer.finish().longest_gap(died));
        via_all.push(any_writer.finish().longest_gap(died));

        cluster.power_on(leader);
        cluster.start_server(leader);
        cluster.start_agent(leader);
        cluster.wait_for_servers(3);
        cluster.wait_for_nodes(3);
        cluster.wait_settled("web", &[0, 1, 2], tasks());
    }
    report("leader's host dies, gap in writes, via a surviving server", via_survivor);
    report("leader's host dies, gap in writes, via any of the three servers", via_all);
    let median =
        report("leader's host dies, until all its allocations run elsewhere", recovery_times.clone());
    assert!(median <= Duration::from_secs(7), "{recovery_times:?}");
}

/// Kills one agent-only host per round, and returns the time until all tasks ran again in each round.
fn node_deaths(settings: &[&str]) -> Vec<Duration> {
    let victim = 3;
    let mut durations = Vec::new();
    for _ in 0..rounds() {
        let mut cluster = Cluster::new(5, 3);
        cluster.bootstrap();
        for setting in settings {
            cluster.run_ok(&["operator", "settings", "set", setting]);
        }
        cluster.serve("web", tasks() as u32);

        let died = kill_and_wait_for_replacements(&mut cluster, victim);
        durations.push(died.elapsed());

        cluster.power_on(victim);
        cluster.start_agent(victim);
        cluster.wait_for_nodes(5);
        cluster.wait_settled("web", &[0, 1, 2, 3, 4], tasks());
    }
    durations
}

/// Returns the time of the kill. Each round needs a new cluster, because a node that keeps failing gets no more tasks.
fn kill_and_wait_for_replacements(cluster: &mut Cluster, host: usize) -> Instant {
    let lost = cluster.hosts[host].local_pids(&cluster.task_pids()).len();
    assert!(lost > 0, "the host runs at least one task");

    cluster.kill_host(host);
    let died = Instant::now();
    until(LONG_TIMEOUT, "all tasks are running again", || {
        let running = cluster.task_pids().len();
        if running == tasks() { Ok(()) } else { Err(format!("{running} of {}", tasks())) }
    });
    died
}

/// Stops the current leader once per round, and returns the longest gap between acknowledged writes in each
/// round.
fn leader_deaths(signal: Signal) -> Vec<Duration> {
    let mut cluster = Cluster::start_three();
    let mut durations = Vec::new();
    for _ in 0..rounds() {
        let writer = Writer::start(cluster.user());
        std::thread::sleep(Duration::from_secs(1));
        let leader = cluster.leader();
        let died = Instant::now();
        cluster.stop_server(leader, signal);
        std::thread::sleep(Duration::from_secs(4));
        let written = writer.finish();
        durations.push(written.longest_gap(died));
        written.assert_durable(&cluster);
        cluster.start_server(leader);
        cluster.wait_for_servers(3);
    }
    durations
}

/// Processes that keep cores busy.
struct Load(Vec<std::process::Child>);

impl Load {
    fn start(count: usize) -> Self {
        let spin = || std::process::Command::new("/bin/sh").args(["-c", "while :; do :; done"]).spawn();
        Self((0..count).map(|_| spin().expect("it starts")).collect())
    }

    fn stop(&mut self) {
        for mut child in self.0.drain(..) {
            child.kill().ok();
            child.wait().ok();
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop();
    }
}

/// The total number of allocations. The targets are defined for a release build with 50 allocations on the
/// failed host.
fn tasks() -> usize {
    env_number("MJ_FAULTS_TASKS", 50)
}

fn rounds() -> usize {
    env_number("MJ_FAULTS_ROUNDS", 5)
}

fn seconds() -> Duration {
    Duration::from_secs(env_number("MJ_FAULTS_SECONDS", 60) as u64)
}

fn env_number(variable: &str, default: usize) -> usize {
    std::env::var(variable).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// Prints the duration of each round in seconds and returns the median.
#[allow(clippy::print_stdout, reason = "prints the measurement results")]
fn report(description: &str, mut durations: Vec<Duration>) -> Duration {
    let all: Vec<_> = durations.iter().map(|one| format!("{:.3}", one.as_secs_f64())).collect();
    println!("\nfigure: {description} | s | {}", all.join(" "));
    durations.sort_unstable();
    durations[durations.len() / 2]
}

#[allow(clippy::print_stdout, reason = "prints the measurement results")]
fn report_count(description: &str, number: usize) {
    println!("\nfigure: {description} |  | {number}");
}
