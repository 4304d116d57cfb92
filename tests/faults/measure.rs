//! P7 and P8 of the promises about speed, as a distribution over rounds: `MJ_FAULTS_ROUNDS` says how many, 5 unless it does. What is
//! asserted is the promise, of the median: single rounds belong to whoever else is on this machine.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use support::rng::Rng;
use support::wait::until;

use crate::cluster::{Cluster, LONG};
use crate::writer::Writer;

/// P7: a machine's power is cut, tasks and all; the time until the last of its work runs elsewhere. Promised within 5 s.
#[test]
#[ignore = "measures time: tests/run --long timings"]
fn p7_from_the_death_of_a_node_until_its_work_runs_elsewhere() {
    let took = node_deaths(&[]);
    let median = report("node dies, until the last replacement runs", took.clone());
    assert!(median <= Duration::from_secs(5), "{took:?}");
}

/// The same where nodes may be silent for a second only. Promised within 1.5 s.
#[test]
#[ignore = "measures time: tests/run --long timings"]
fn p7_the_same_with_a_node_timeout_of_a_second() {
    let took = node_deaths(&[("MINIJOB_NODE_TIMEOUT", "1s"), ("MINIJOB_HEARTBEAT", "250ms")]);
    let median = report("node dies, `node_timeout: 1s`, until the last replacement runs", took.clone());
    assert!(median <= Duration::from_millis(1500), "{took:?}");
}

/// P7, the other side: servers and agents stand still for 400 ms, again and again, while the machine has twice the work that it has cores
/// for. Promised: no node is taken for lost. `MJ_FAULTS_SECONDS` says for how long, 60 unless it does; the promise speaks of 1800.
#[test]
#[ignore = "measures time: tests/run --long timings"]
fn p7_pauses_are_not_taken_for_the_death_of_a_node() {
    let mut cluster = Cluster::bare(5, 3);
    cluster.form();
    cluster.serve("web", tasks() as u32);
    let (lost, elections) = (cluster.nodes_lost(), cluster.elections());
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let mut load = Load::start(2 * cores);
    let (mut rng, begun) = (Rng::new(7, "pauses"), Instant::now());
    let mut pauses = 0;
    while begun.elapsed() < seconds() {
        let machine = &cluster.machines[rng.below(5) as usize];
        let freeze = |is_frozen: bool| match &machine.server {
            Some(_) if pauses % 2 == 0 => machine.freeze_server(is_frozen),
            _ => machine.freeze_agent(is_frozen),
        };
        freeze(true);
        std::thread::sleep(Duration::from_millis(400));
        freeze(false);
        pauses += 1;
        std::thread::sleep(Duration::from_millis(rng.below(1000)));
    }
    load.end();
    let (lost, elections) = (cluster.nodes_lost() - lost, cluster.elections() - elections);
    count(&format!("{pauses} pauses of 400 ms in {} s: nodes taken for lost", seconds().as_secs()), lost);
    count(&format!("{pauses} pauses of 400 ms in {} s: elections", seconds().as_secs()), elections);
    assert_eq!(lost, 0, "of {pauses} pauses");
}

/// P8: the leader's server is killed; the longest time in which no write was acknowledged. Promised within 1.5 s.
#[test]
#[ignore = "measures time: tests/run --long timings"]
fn p8_from_the_death_of_the_leader_until_writes_are_acknowledged() {
    let took = leader_deaths(Signal::SIGKILL);
    let median = report("leader killed, gap in writes", took.clone());
    assert!(median <= Duration::from_millis(1500), "{took:?}");
}

/// P8 with a leader that is told to end, and hands over. Promised within 0.3 s.
#[test]
#[ignore = "measures time: tests/run --long timings"]
fn p8_from_the_end_of_the_leader_until_writes_are_acknowledged() {
    let took = leader_deaths(Signal::SIGTERM);
    let median = report("leader ended by SIGTERM, gap in writes", took.clone());
    assert!(median <= Duration::from_millis(300), "{took:?}");
}

/// P8 with a leader that no machine reaches any more; people still do. Promised within 1.5 s, wherever they ask.
#[test]
#[ignore = "measures time: tests/run --long timings"]
fn p8_from_the_partition_of_the_leader_until_writes_are_acknowledged() {
    let mut cluster = Cluster::of_three();
    let (mut near, mut far) = (Vec::new(), Vec::new());
    for _ in 0..rounds() {
        let leader = cluster.leader();
        let at_one = Writer::start(cluster.person_on(cluster.others(leader)[0]));
        let at_all = Writer::start(cluster.person());
        std::thread::sleep(Duration::from_secs(1));
        let cut = Instant::now();
        cluster.isolate(leader);
        std::thread::sleep(Duration::from_secs(8));
        near.push(at_one.finish().longest_gap(cut));
        far.push(at_all.finish().longest_gap(cut));
        cluster.heal();
        cluster.wait_for_servers(3);
        cluster.wait_for_nodes(3);
    }
    for (whom, took) in [("any of three", far), ("a server that is left", near)] {
        let median = report(&format!("leader cut off, gap in writes, asking {whom}"), took.clone());
        assert!(median <= Duration::from_millis(1500), "{whom}: {took:?}");
    }
}

/// P8 with the leader's machine: server, agent and tasks. Promised: everything runs elsewhere within 7 s.
#[test]
#[ignore = "measures time: tests/run --long timings"]
fn p8_from_the_death_of_the_leaders_machine_until_its_work_runs_elsewhere() {
    let mut cluster = Cluster::of_three();
    cluster.serve("web", tasks() as u32);
    let (mut near, mut far, mut ran) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds() {
        let leader = cluster.leader();
        // One asks a server that is left; one knows all three, and has to find out that one does not answer.
        let at_one = Writer::start(cluster.person_on(cluster.others(leader)[0]));
        let at_all = Writer::start(cluster.person());
        std::thread::sleep(Duration::from_secs(1));
        cluster.kill_machine(leader);
        let died = Instant::now();
        until(LONG, "all of it runs again", || {
            let running = cluster.sleepers().len();
            if running == tasks() { Ok(()) } else { Err(format!("{running} of {}", tasks())) }
        });
        ran.push(died.elapsed());
        std::thread::sleep(Duration::from_secs(10));
        near.push(at_one.finish().longest_gap(died));
        far.push(at_all.finish().longest_gap(died));
        cluster.power_on(leader);
        cluster.start_server(leader);
        cluster.start_agent(leader);
        cluster.wait_for_servers(3);
        cluster.wait_for_nodes(3);
        cluster.wait_settled("web", &[0, 1, 2], tasks());
    }
    report("leader's machine dies, gap in writes, asking a server that is left", near);
    report("leader's machine dies, gap in writes, asking any of three", far);
    let median = report("leader's machine dies, until all of its work runs elsewhere", ran.clone());
    assert!(median <= Duration::from_secs(7), "{ran:?}");
}

/// Kills machines that have no server, one after another, and returns how long it took each time until all work ran elsewhere.
fn node_deaths(environment: &[(&str, &str)]) -> Vec<Duration> {
    let mut cluster = Cluster::bare(5, 3);
    let environment: Vec<_> =
        environment.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
    for machine in &mut cluster.machines {
        machine.environment.clone_from(&environment);
    }
    cluster.form();
    cluster.serve("web", tasks() as u32);
    let mut took = Vec::new();
    // What has moved does not come back, so two that have no server take turns.
    for victim in [3, 4].into_iter().cycle().take(rounds()) {
        let lost = cluster.machines[victim].of_these(&cluster.sleepers()).len();
        assert!(lost > 0, "it has work");
        cluster.kill_machine(victim);
        let died = Instant::now();
        until(LONG, "all of it runs again", || {
            let running = cluster.sleepers().len();
            if running == tasks() { Ok(()) } else { Err(format!("{running} of {}", tasks())) }
        });
        took.push(died.elapsed());
        cluster.power_on(victim);
        cluster.start_agent(victim);
        cluster.wait_for_nodes(5);
        cluster.wait_settled("web", &[0, 1, 2, 3, 4], tasks());
    }
    took
}

/// Ends whoever leads, one after another, and returns for how long no write was acknowledged each time.
fn leader_deaths(how: Signal) -> Vec<Duration> {
    let mut cluster = Cluster::of_three();
    let mut took = Vec::new();
    for _ in 0..rounds() {
        let writer = Writer::start(cluster.person());
        std::thread::sleep(Duration::from_secs(1));
        let leader = cluster.leader();
        let died = Instant::now();
        cluster.end_server(leader, how);
        std::thread::sleep(Duration::from_secs(4));
        let written = writer.finish();
        took.push(written.longest_gap(died));
        written.is_kept_by(&cluster);
        cluster.start_server(leader);
        cluster.wait_for_servers(3);
    }
    took
}

/// Processes that keep cores busy.
struct Load(Vec<std::process::Child>);

impl Load {
    fn start(count: usize) -> Self {
        let spin = || std::process::Command::new("/bin/sh").args(["-c", "while :; do :; done"]).spawn();
        Self((0..count).map(|_| spin().expect("it starts")).collect())
    }

    fn end(&mut self) {
        for mut child in self.0.drain(..) {
            child.kill().ok();
            child.wait().ok();
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.end();
    }
}

/// Allocations on all machines together. The promises speak of 50 on the one that dies, and of the program as it is shipped.
fn tasks() -> usize {
    number("MJ_FAULTS_TASKS", 50)
}

fn rounds() -> usize {
    number("MJ_FAULTS_ROUNDS", 5)
}

fn seconds() -> Duration {
    Duration::from_secs(number("MJ_FAULTS_SECONDS", 60) as u64)
}

fn number(variable: &str, otherwise: usize) -> usize {
    std::env::var(variable).ok().and_then(|text| text.parse().ok()).unwrap_or(otherwise)
}

/// Prints the seconds of all rounds and returns their median.
#[allow(clippy::print_stdout, reason = "it is what the measurement is for")]
fn report(what: &str, mut took: Vec<Duration>) -> Duration {
    let all: Vec<_> = took.iter().map(|one| format!("{:.3}", one.as_secs_f64())).collect();
    println!("\nfigure: {what} | s | {}", all.join(" "));
    took.sort_unstable();
    took[took.len() / 2]
}

/// Prints a number.
#[allow(clippy::print_stdout, reason = "it is what the measurement is for")]
fn count(what: &str, number: usize) {
    println!("\nfigure: {what} |  | {number}");
}
