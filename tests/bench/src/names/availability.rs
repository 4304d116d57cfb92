//! Failed connections while copies are replaced or lost, and the time until a moved copy is reachable.

use std::time::Duration;

use faults::cluster::Cluster;
use faults::services::jobs::{self, Driver, OFF_N0};
use faults::services::{Attempt, Caller};
use nix::sys::signal::Signal;

use super::{first_time, millis};
use crate::report::{self, Row, rounded};
use crate::{Options, Result, wait};

/// The client opens 100 connections per second, and uses each for 100 ms.
const PAUSE_MS: u32 = 10;
const HOLD_MS: u32 = 100;

/// How long the load continues after an event. A lost node's copies are replaced within that time.
const AFTERMATH: Duration = Duration::from_secs(8);

pub(super) fn failures(_: &Options) -> Result<()> {
    let mut cluster = Cluster::for_names(4);
    cluster.hosts.iter_mut().for_each(|host| host.install("old"));
    cluster.bootstrap();
    let job = |version| jobs::server("web", &format!("count: 3\n{OFF_N0}\n{}", jobs::version(version, "")));
    let caller = cluster.caller(0);
    cluster.deploy(&[job(1), caller.job("caller", Driver::Process, "")]);
    println!(
        "| event | connections | failed | start of the last failed one after the event | slowest | target |"
    );
    println!("|---|---|---|---|---|---|");
    let mut measure = |name: &str, allowed_ms: Option<f64>, event: &dyn Fn(&mut Cluster) -> u64| {
        under_load(&mut cluster, &caller, event)
            .map(|(at, attempts)| print_row(name, allowed_ms, at, &attempts))
    };
    measure("deployment", None, &|cluster| timed(cluster, |cluster| cluster.deploy(&[job(2)])))?;
    measure("drain", None, &|cluster| {
        timed(cluster, |cluster| {
            cluster.run_ok(&["node", "drain", "n1"]);
            cluster.run_ok(&["node", "uncordon", "n1"]);
        })
    })?;
    measure("upgrade of all agents", None, &|cluster| timed(cluster, upgrade))?;
    measure("a node dies", Some(1e3), &|cluster| timed(cluster, |cluster| cluster.kill_host(3)))?;
    measure("a node dies without servers", Some(1e3), &|cluster| {
        cluster.wait_settled_elsewhere("web", &[1, 2], 3);
        let copies = caller.reach_all("web:80", 3);
        assert!(["n1", "n2"].iter().all(|node| copies.iter().any(|copy| copy.node == *node)), "{copies:?}");
        cluster.kill_server(0);
        timed(cluster, |cluster| cluster.kill_host(2))
    })
}

/// Runs the event and returns the time at which it began.
fn timed(cluster: &mut Cluster, event: impl FnOnce(&mut Cluster)) -> u64 {
    let at = cluster.now();
    event(cluster);
    at
}

fn upgrade(cluster: &mut Cluster) {
    for number in 0..cluster.hosts.len() {
        let old = cluster.hosts[number].network_pids();
        cluster.hosts[number].install("new");
        cluster.stop_agent(number, Signal::SIGTERM);
        cluster.start_agent(number);
        support::wait::until(faults::cluster::LONG_TIMEOUT, "the network process is replaced", || {
            let pids = cluster.hosts[number].network_pids();
            if pids.is_empty() || pids.iter().any(|pid| old.contains(pid)) {
                Err(format!("{pids:?}"))
            } else {
                Ok(())
            }
        });
    }
}

fn under_load(
    cluster: &mut Cluster,
    caller: &Caller,
    event: &dyn Fn(&mut Cluster) -> u64,
) -> Result<(u64, Vec<Attempt>)> {
    caller.reach_all("web:80", 3);
    let load = caller.load("web:80", PAUSE_MS, HOLD_MS);
    let at = event(cluster);
    wait::sleep(AFTERMATH)?;
    Ok((at, load.finish()))
}

/// The target allows only those connections to fail that start within `allowed_ms` after the event, or before it.
fn print_row(name: &str, allowed_ms: Option<f64>, at: u64, attempts: &[Attempt]) {
    let (passed, failed): (Vec<_>, Vec<_>) = attempts.iter().partition(|attempt| attempt.result.is_ok());
    let last = failed.iter().map(|attempt| millis(at, attempt.start)).reduce(f64::max);
    let slowest =
        passed.iter().map(|one| millis(one.start, one.end) - f64::from(HOLD_MS)).fold(0.0, f64::max);
    let is_met = last.is_none_or(|last| allowed_ms.is_some_and(|allowed| last <= allowed));
    println!(
        "| {name} | {} | {} | {} | {} ms | {} |",
        attempts.len(),
        failed.len(),
        last.map(|last| format!("{} ms", rounded(last))).unwrap_or_default(),
        rounded(slowest),
        if is_met { "met" } else { "missed" }
    );
}

/// Drains the node of a single copy. Its check records when it first passes. The client tries every 20 ms.
pub(super) fn moves(options: &Options) -> Result<()> {
    let cluster = Cluster::start_for_names(3);
    let shared = cluster.shared_dir();
    let check = format!(
        "probe get 127.0.0.1 $MINIJOB_PORT_MAIN && probe now >>{}/$MINIJOB_ALLOC_ID",
        shared.display()
    );
    let job = jobs::checked_by("db", &check, &format!("{OFF_N0}\n{}", jobs::version(1, "order: stop_first")));
    let caller = cluster.caller(0);
    cluster.deploy(&[job, caller.job("caller", Driver::Process, "")]);
    let (client, load) = (cluster.pids_of("caller"), caller.load("db:80", 20, 0));
    let mut row =
        Row::new("first passed check until a client on another node is answered (target: 200 ms)", "ms");
    for _ in 0..options.rounds {
        let (old, since) = (caller.reach("db:80"), cluster.now());
        cluster.run_ok(&["node", "drain", &old.node]);
        let first = load.wait_answer("the moved copy", since, |peer| peer.node != old.node);
        row.add(millis(first_time(&shared.join(first.result?.alloc))?, first.end));
        cluster.run_ok(&["node", "uncordon", &old.node]);
        wait::sleep(Duration::from_secs(1))?;
    }
    load.finish();
    report::print(&[row]);
    println!(
        "\nThe client {}.",
        if cluster.pids_of("caller") == client { "did not restart" } else { "restarted" }
    );
    Ok(())
}
