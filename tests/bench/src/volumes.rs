//! Moves a quiet PostgreSQL database between two hosts.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::{Duration, Instant};

use faults::cluster::Cluster;
use faults::services::Caller;
use faults::services::jobs::Driver;
use faults::storage::POSTGRES_BIN;
use support::process::anonymous_memory;

use crate::report::{self, Row};
use crate::{Options, Result, wait};

/// Each unit of `pgbench --scale` has 15 MB.
const SCALE: usize = 134;

pub(crate) fn run(options: &Options) -> Result<()> {
    let mut cluster = Cluster::for_names(3);
    cluster.add_disks();
    cluster.bootstrap();
    cluster.run_ok(&["operator", "settings", "set", "node_timeout=1m"]);
    let (caller, db) = (cluster.caller(0), cluster.postgres_on_disk());
    cluster
        .on_disk(1, "printf '%s\\n' wal_level=minimal max_wal_senders=0 autovacuum=off >>pg/postgresql.conf");
    cluster.deploy(&[db, caller.job("caller", Driver::Process, "env: {PGUSER: postgres}")]);
    let client = |program: &str| format!("{POSTGRES_BIN}/{program} -h db -U postgres");
    caller.wait_for(&client("pg_isready -q"), Ok(""));
    let (mut rows, mut hosts) = (Vec::new(), [1, 2]);
    for scale in [SCALE / 10, SCALE].map(|scale| options.size(scale)) {
        caller.run(&format!(
            "{} -iq -I dtGp -s {scale} && {} -c checkpoint",
            client("pgbench"),
            client("psql")
        ))?;
        let size = cluster.on_disk(hosts[0], "du -sh --si pg | cut -f1");
        let [mut copy, mut outage, mut memory] = [
            ("first copy, and `rsync -a`", "ms"),
            ("outage of a move, and of a restart", "ms"),
            ("memory of both agents during the copy", "MB"),
        ]
        .map(|(name, unit)| Row::new(format!("{}: {name}", size.trim()), unit));
        for _ in 0..options.rounds {
            let (_, restart) = with_outage(&cluster, &caller, || cluster.run_ok(&["restart", "db"]))?;
            let rsync = rsync(&cluster, hosts);
            let (moved, gap) = with_outage(&cluster, &caller, || move_db(&cluster, hosts))?;
            let (millis, bytes) = moved?;
            copy.add_with(millis, rsync);
            outage.add_with(gap, restart);
            memory.add(bytes as f64 / 1e6);
            cluster.run_ok(&["volume", "rm", "/srv/pg"]);
            hosts.reverse();
        }
        rows.extend([copy, outage, memory]);
    }
    report::print(&rows);
    Ok(())
}

/// Copies the database to an rsync daemon, which encrypts nothing. Returns the milliseconds.
fn rsync(cluster: &Cluster, [from, to]: [usize; 2]) -> f64 {
    let (source, target) = (&cluster.hosts[from], &cluster.hosts[to]);
    target.netns.sh(&format!(
        "cd {}; printf '%s\\n' \"pid file=$PWD/pid\" 'reverse lookup=no' [disk] path=$PWD uid=0 gid=0 'read only=no' >rsyncd.conf
         rsync --daemon --config=$PWD/rsyncd.conf </dev/null; sync; sleep 1",
        cluster.disk(to).display()
    ));
    let start = Instant::now();
    source.netns.sh(&format!(
        "rsync -a {}/pg/ {}::disk/copy",
        cluster.disk(from).display(),
        target.address()
    ));
    let millis = start.elapsed().as_secs_f64() * 1e3;
    cluster.on_disk(to, "kill $(cat pid); rm -r copy; sync");
    millis
}

/// Returns the milliseconds until the first copy has ended, and the most memory at any line of progress.
fn move_db(cluster: &Cluster, hosts: [usize; 2]) -> Result<(f64, u64)> {
    let (start, mut first_copy, mut memory) = (Instant::now(), None, 0);
    let mut child = cluster
        .user()
        .command(&["volume", "move", "db", &format!("n{}", hosts[1])])
        .stdout(Stdio::piped())
        .spawn()?;
    for line in BufReader::new(child.stdout.take().ok_or("no output")?).lines() {
        if !line?.ends_with(&format!(" to n{}", hosts[1])) {
            first_copy.get_or_insert(start.elapsed().as_secs_f64() * 1e3);
        }
        memory = memory.max(
            hosts.iter().filter_map(|it| anonymous_memory(cluster.hosts[*it].agent.as_ref()?.pid())).sum(),
        );
    }
    let has_succeeded = child.wait()?.success();
    Ok((first_copy.filter(|_| has_succeeded).ok_or("the move has failed")?, memory))
}

/// Returns the result of `work`, and the longest time in which a client could not connect, in milliseconds.
fn with_outage<T>(cluster: &Cluster, caller: &Caller, work: impl FnOnce() -> T) -> Result<(T, f64)> {
    let file = cluster.shared_dir().join("times").display().to_string();
    let _client = caller.start(&format!("while test -e {file}; do {POSTGRES_BIN}/pg_isready -qh db -U postgres && date +%s%3N; sleep 0.1; done >{file}"));
    wait::sleep(Duration::from_secs(1))?;
    let result = work();
    wait::sleep(Duration::from_secs(2))?;
    let times =
        Vec::from_iter(std::fs::read_to_string(&file)?.lines().filter_map(|line| line.parse::<u64>().ok()));
    std::fs::remove_file(file)?;
    wait::sleep(Duration::from_secs(1))?;
    Ok((
        result,
        times.windows(2).map(|pair| pair[1] - pair[0]).max().ok_or("the client never connected")? as f64,
    ))
}
