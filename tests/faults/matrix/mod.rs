//! Each part of a realistic stack fails in each way, for a short and a long time. The cells are judged only by what the
//! clients and the on-call engineer see. `docs/design/health.md` has the results.

mod inject;
mod probes;
mod rules;
mod stack;

use std::thread::sleep;
use std::time::{Duration, Instant};

use faults::services::jobs::FIRST_ON_N1;

use self::probes::Prober;
use self::rules::{Outcome, Seen};
use self::stack::{SLOW_START, Stack};

/// The service `new` is submitted during the fault.
const SERVICES: [&str; 6] = ["web", "api", "slow", "cache", "db", "new"];
const SHORT: u64 = 8;
const LONG: u64 = 70;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    /// The copies of `web`, `api` and `slow`.
    Tasks,
    /// The requests of `api`, whose check passes. If they are dead, 40% of them fail.
    Requests,
    /// The check of `api`, whose requests succeed.
    Check,
    Database,
    Agent,
    Executor,
    NetworkProcess,
    IngressProcess,
    Dockerd,
    Containerd,
    Disk,
    Dns,
    Registry,
    ControlLink,
    LeaderLink,
    TunnelLink,
    LinkIn,
    LinkOut,
    Leader,
    Host,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Dead,
    Frozen,
    Slow,
    Full,
    Flapping,
}

#[derive(Clone, Copy, Debug)]
struct Cell {
    part: Part,
    way: Way,
    seconds: u64,
}

fn run(cell: Cell) -> Outcome {
    let mut stack = Stack::start(cell.part);
    let system = inject::tasks(&stack.cluster, &["system"])[0];
    let switch = inject::switch(&stack.cluster, cell.part, cell.way);
    let mut probers: Vec<Prober> =
        SERVICES[..5].iter().map(|service| Prober::start(&stack, service)).collect();
    sleep(Duration::from_secs(3));

    let began = Instant::now();
    let at = |seconds: u64| began + Duration::from_secs(seconds);
    switch(&mut stack.cluster, true);
    let user = stack.cluster.user();
    let submission = std::thread::spawn(move || user.submit(&stack::site("new", 0, FIRST_ON_N1)));
    probers.push(Prober::start(&stack, "new"));
    inject::sustain(&mut stack.cluster, &switch, cell.way, at(cell.seconds.min(60)));

    let early = stack.notifications();
    inject::sustain(&mut stack.cluster, &switch, cell.way, at(cell.seconds));
    let jobs =
        if cell.seconds < 60 { Default::default() } else { stack.cluster.run(&["status", "--json"]).json() };
    switch(&mut stack.cluster, false);
    let ended = began.elapsed().as_secs_f64();
    sleep(Duration::from_secs(if cell.kills_tasks() { SLOW_START + 20 } else { 15 }));

    let submission = submission.join().expect("no panic");
    assert_eq!(submission.code, 0, "{submission:?}");
    assert!(cell.kills_tasks() || support::process::is_alive(system), "the system container was stopped");
    let seen = |(service, prober): (&'static str, Prober)| {
        let failures = prober.finish();
        let starts = || failures.iter().map(|it| it.start.saturating_duration_since(began).as_secs_f64());
        let mut jobs = jobs["items"].as_array().into_iter().flatten();
        Seen {
            service,
            error_seconds: failures.iter().map(|it| (it.end - it.start).as_secs_f64()).sum(),
            failed: starts().next().zip(starts().next_back()),
            is_healthy: jobs.any(|job| job["name"] == service && job["health"] == "healthy"),
        }
    };
    let services = SERVICES.into_iter().zip(probers).map(seen).collect();
    let outcome = Outcome { cell, ended, services, early, notifications: stack.notifications() };

    eprintln!("{outcome}\n{}", outcome.notifications.join("\n"));
    let violations = outcome.violations();
    assert!(
        violations.is_empty(),
        "{violations:?}\n{:?}\n{}",
        outcome.services,
        stack.cluster.run(&["events"]).stdout
    );
    outcome
}

#[test]
fn short_partition_stops_no_slow_starter() {
    run(Cell { part: Part::LinkIn, way: Way::Dead, seconds: SHORT });
}

#[test]
fn lost_host_is_one_notification() {
    let Outcome { early, .. } = run(Cell { part: Part::Host, way: Way::Dead, seconds: LONG });
    let [only] = &early[..] else { panic!("{early:#?}") };
    assert!(
        ["node n1 is lost", "still down: db.0", "server s1"].iter().all(|text| only.contains(text)),
        "{only}"
    );
}

macro_rules! cells {
    ($($row:ident = $part:ident: $($column:ident = $way:ident),+;)+) => {$(
        mod $row {$(
            mod $column {
                use crate::matrix::{Cell, LONG, Part, SHORT, Way, run};

                #[test]
                #[ignore = "tests/run --long matrix"]
                fn short() {
                    run(Cell { part: Part::$part, way: Way::$way, seconds: SHORT });
                }

                #[test]
                #[ignore = "tests/run --long matrix"]
                fn long() {
                    run(Cell { part: Part::$part, way: Way::$way, seconds: LONG });
                }
            }
        )+}
    )+};
}

cells! {
    tasks = Tasks: dead = Dead, frozen = Frozen, slow = Slow, flapping = Flapping;
    requests = Requests: dead = Dead, frozen = Frozen;
    check = Check: dead = Dead, frozen = Frozen;
    database = Database: dead = Dead, frozen = Frozen;
    agent = Agent: dead = Dead, frozen = Frozen, slow = Slow, flapping = Flapping;
    executor = Executor: dead = Dead, frozen = Frozen;
    network_process = NetworkProcess: dead = Dead, frozen = Frozen, slow = Slow;
    ingress_process = IngressProcess: dead = Dead, frozen = Frozen;
    dockerd = Dockerd: dead = Dead, frozen = Frozen, flapping = Flapping;
    containerd = Containerd: dead = Dead, frozen = Frozen;
    disk = Disk: frozen = Frozen, slow = Slow, full = Full;
    dns = Dns: dead = Dead, frozen = Frozen;
    registry = Registry: dead = Dead, frozen = Frozen;
    control_link = ControlLink: dead = Dead, flapping = Flapping;
    leader_link = LeaderLink: dead = Dead;
    tunnel_link = TunnelLink: dead = Dead, flapping = Flapping;
    link_in = LinkIn: dead = Dead, slow = Slow, flapping = Flapping;
    link_out = LinkOut: dead = Dead;
    leader = Leader: dead = Dead, frozen = Frozen, flapping = Flapping;
    host = Host: dead = Dead;
}
