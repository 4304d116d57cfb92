//! Moves PostgreSQL under `pgbench`, while a party of the move dies.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::Duration;

use faults::cluster::{Cluster, LONG_TIMEOUT};
use faults::services::jobs::Driver;
use faults::storage::POSTGRES_BIN;
use support::wait::until;

use super::{listed, start};

/// The progress lines that announce the steps of a move.
const STEPS: [&str; 6] =
    ["moving the", "iB to n", "what has changed", "stopping the job", "verifying", "volumes moved"];

#[derive(Clone, Copy, Debug)]
enum Party {
    Source,
    Target,
    Leader,
    Link,
    Client,
}

#[test]
fn postgres_keeps_every_acknowledged_transaction() {
    move_with_faults([(Party::Target, 3), (Party::Leader, 1)]);
}

#[test]
#[ignore = "makes 30 moves"]
fn each_party_dies_at_each_step() {
    let parties = [Party::Source, Party::Target, Party::Leader, Party::Link, Party::Client];
    move_with_faults(parties.into_iter().flat_map(|party| (0..STEPS.len()).map(move |step| (party, step))));
}

fn move_with_faults(faults: impl IntoIterator<Item = (Party, usize)>) {
    let mut cluster = start(3, |_| {});
    let (caller, shared) = (cluster.caller(0), cluster.shared_dir().display().to_string());
    cluster.deploy(&[
        cluster.postgres_on_disk(),
        caller.job("caller", Driver::Process, "env: {PGUSER: postgres}"),
    ]);
    let [psql, pgbench] =
        ["psql -At", "pgbench"].map(|program| format!("{POSTGRES_BIN}/{program} -h db -U postgres"));
    caller.wait_for(&format!("{psql} -c 'select 1'"), Ok("1"));
    caller
        .run(&format!("{pgbench} --initialize --quiet && {psql} -c 'create table orders (id int)'"))
        .expect("tables");
    // Each transaction is written to a file after its commit.
    let script = format!(
        "\\set id random(1, 2000000000)\ninsert into orders values (:id);\n\\shell echo :id >>{shared}/acknowledged\n"
    );
    std::fs::write(format!("{shared}/order.sql"), script).expect("writable");
    let _load = caller.start(&format!("while :; do {pgbench} -n -R 50 -T 3600 -b tpcb-like -f {shared}/order.sql; sleep 0.1; done >/dev/null 2>&1"));
    let acknowledged = || std::fs::read_to_string(format!("{shared}/acknowledged")).unwrap_or_default();

    for ((party, step), (from, to)) in faults.into_iter().zip([(1, 2), (2, 1)].into_iter().cycle()) {
        let args = ["volume", "move", "db", &format!("n{to}"), "--yes"];
        interrupt(&mut cluster, &args, (party, step), (from, to));
        let count = acknowledged().len();
        until(LONG_TIMEOUT, "the database accepts writes again", || {
            (acknowledged().len() > count).then_some(()).ok_or(format!("{party:?} at step {step}"))
        });
        until(LONG_TIMEOUT, "the repeated move succeeds", || {
            let output = cluster.run(&args);
            if output.code == 0 { Ok(()) } else { Err(format!("{output:?}")) }
        });
        assert_eq!(listed(&cluster), [format!("db.0 n{to} used"), format!("db.0 n{from} old copy")]);
        assert!(!cluster.disk(from).join("pg/postmaster.pid").exists(), "{party:?} at step {step}");
        caller.wait_for(&format!("{psql} -c 'select 1'"), Ok("1"));
        let (expected, stored) =
            (acknowledged(), caller.run(&format!("{psql} -c 'table orders'")).expect("the orders"));
        let stored = std::collections::HashSet::<&str>::from_iter(stored.lines());
        assert!(expected.lines().all(|id| stored.contains(id)), "{party:?} at step {step}");
    }
}

/// Starts a move, and kills a party at the step. The CLI can miss a short step, and the next one then takes its place.
fn interrupt(
    cluster: &mut Cluster,
    args: &[&str],
    (party, step): (Party, usize),
    (from, to): (usize, usize),
) {
    let mut client = cluster.user().command(args).stdout(Stdio::piped()).spawn().expect("it starts");
    let mut lines = BufReader::new(client.stdout.take().expect("piped")).lines().map_while(Result::ok);
    assert!(
        lines.any(|line| STEPS[step..].iter().any(|text| line.contains(text))),
        "the move reaches step {step}"
    );
    match party {
        Party::Source | Party::Target => {
            let host = if matches!(party, Party::Source) { from } else { to };
            cluster.kill_agent(host);
            cluster.start_agent(host);
        }
        Party::Leader => {
            cluster.kill_server(0);
            cluster.start_server(0);
        }
        Party::Link => {
            cluster.cut(from, to);
            std::thread::sleep(Duration::from_secs(8));
            cluster.heal();
        }
        Party::Client => {
            client.kill().expect("it can be killed");
            cluster.wait_settled_elsewhere("db", &[to], 1);
        }
    }
    lines.for_each(drop);
    if client.wait().expect("it ends").success() {
        assert_eq!(listed(cluster)[0], format!("db.0 n{to} used"));
    }
}
