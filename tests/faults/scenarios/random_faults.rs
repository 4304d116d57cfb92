use faults::cluster::{Cluster, LONG_TIMEOUT};
use support::linearizability::{Operation, check};
use support::register::{Register, Request, Response};
use support::wait::until;

use crate::chaos::{Chaos, schedule};
use crate::clients::{Clients, read_with, write};
use crate::slots::Slots;

/// Runs clients and fenced jobs under random faults: killed and suspended daemons, power loss, partitions,
/// packet delay and loss, and clock jumps. Checks that client histories are linearizable, that no fenced slot
/// ran twice at once, and that no duplicate allocations remain.
#[allow(clippy::print_stdout, reason = "the output is needed to reproduce a failed run")]
fn check_under_random_faults(seed: u64, rounds: usize) {
    let mut cluster = Cluster::new(3, 3);
    let mut chaos = Chaos::prepare(&mut cluster);
    cluster.bootstrap();
    cluster.serve("web", 3);
    let once = run_fenced_job(&cluster, "once", 1, false, "singleton: true");
    let stubborn = run_fenced_job(&cluster, "obstinate", 2, true, "disconnect: {stop_after: 3s}");
    let mut users: Vec<_> = (0..3).map(|number| cluster.user_via(number)).collect();
    users.push(cluster.user());

    println!("fault seed {seed}; set MJ_FAULTS_SEED={seed} to reproduce");
    let clients = Clients::start(users, seed);
    for round in schedule(seed, rounds) {
        chaos.play(&mut cluster, &round);
    }

    // A slow host needs more rounds for a history of the same length.
    let min_answered = rounds * 30;
    for round in schedule(seed, rounds) {
        if clients.answered() > min_answered {
            break;
        }
        chaos.play(&mut cluster, &round);
    }

    cluster.wait_for_servers(3);
    cluster.wait_for_nodes(3);
    let record = clients.finish(cluster.user());
    let (answered, open) = record.counts();
    println!("{answered} operations got a response; {open} writes have an unknown outcome");

    assert_eq!(record.unexpected, [""; 0]);
    assert!(answered > min_answered, "the clients completed too few operations");
    record.check_linearizable().unwrap_or_else(|violation| panic!("{violation}"));
    cluster.wait_settled("web", &[0, 1, 2], 3);
    for (slots, name, count) in [(&once, "once", 1), (&stubborn, "obstinate", 2)] {
        cluster.wait_job(name, "the job is healthy", |status| status["healthy"] == count);
        let started = slots.check_no_overlap().unwrap_or_else(|fault| panic!("{fault}"));
        println!("{name} started {started} times, on {:?}", slots.nodes());
    }
    assert!(stubborn.nodes().len() > 1, "the job must have been rescheduled at least once");
}

/// Runs a fenced job and waits until it is healthy.
fn run_fenced_job(cluster: &Cluster, name: &str, count: u32, ignores_sigterm: bool, keys: &str) -> Slots {
    let slots = Slots::create(cluster.net.dir(), name, count);
    let keys = format!("restart: {{attempts: -1, delay: 100ms, backoff: constant, jitter: 0%}}\n{keys}");
    cluster.submit(&support::job::with(name, "service", count, &slots.script(ignores_sigterm), &keys));
    cluster.wait_job(name, "the job is healthy", |status| status["healthy"] == count);
    slots
}

fn seed_or(default: u64) -> u64 {
    std::env::var("MJ_FAULTS_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

#[test]
fn random_faults_preserve_linearizability_and_fencing() {
    // Seed 7 covers all four faults that disable an agent, and two of them hit the leader's host.
    check_under_random_faults(seed_or(7), 4);
}

#[test]
#[ignore = "minutes: tests/run --long faults"]
fn long_random_faults_preserve_linearizability_and_fencing() {
    check_under_random_faults(seed_or(std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()), 30);
}

/// Verifies the checker itself: it must detect a `--stale` read from a partitioned follower.
#[test]
fn checker_detects_stale_reads_from_partitioned_follower() {
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    let cut_off = cluster.others(leader)[0];
    let (near, far) = (cluster.user_via(leader), cluster.user_via(cut_off));
    let mut history = Vec::new();
    let mut record = |request, output| {
        let invoked_at = 2 * history.len() as u64;
        history.push(Operation { client: 0, invoked_at, request, response: Some((invoked_at + 1, output)) });
    };
    let write_value = |value| {
        write(&near, "register", value, None)
            .expect("the response is valid")
            .expect("the write is acknowledged")
    };
    record(Request::Put { value: 1, expected: None }, write_value(1));
    let seen = until(LONG_TIMEOUT, "the write has reached the follower", || {
        match read_with(&far, "register", &["--stale"])? {
            Some(Response::Read(None)) | None => Err("nothing".to_owned()),
            Some(seen) => Ok(seen),
        }
    });
    record(Request::Get, seen);
    cluster.isolate(cut_off);
    record(Request::Put { value: 2, expected: None }, write_value(2));
    assert_eq!(
        read_with(&far, "register", &[]),
        Ok(None),
        "a partitioned follower must reject consistent reads"
    );
    let stale = read_with(&far, "register", &["--stale"])
        .expect("the response is valid")
        .expect("the stale read succeeds");
    record(Request::Get, stale);
    assert!(check::<Register>(&history[..3]).is_ok(), "{history:?}");
    let violation = check::<Register>(&history).expect_err("an old value after a newer one was acknowledged");
    assert_eq!(violation.linearized, 3, "{violation:?}");
}
