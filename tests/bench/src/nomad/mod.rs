//! Compares minijob with Nomad: three servers and three agents of each on loopback, with default settings, driven through each CLI.

mod cluster;
pub(crate) mod deployments;
mod products;

use std::time::{Duration, Instant};

use crate::report::{median, rounded, summary};
use crate::task::time_to_last;
use crate::{Options, Result, wait};
use cluster::{Cluster, HOSTS, Product};
use products::{Minijob, Nomad};

/// Time for the daemons to become idle before a measurement.
const SETTLE: Duration = Duration::from_secs(10);
/// Nomad needs five minutes to reschedule the allocations of its leader's host.
const TIMEOUT: Duration = Duration::from_secs(600);
/// A ratio holds if it is at least this fraction of the recorded one.
const TOLERANCE: f64 = 2.0 / 3.0;

/// One row of the table: its label, its unit, and the ratio of Nomad to minijob that was recorded with Nomad 1.11.3 on two cores.
struct Row(&'static str, &'static str, f64);

/// A measurement on a new cluster. It returns one value for each of its rows.
struct Scenario {
    name: &'static str,
    rows: &'static [Row],
    /// Whether it is repeated `--rounds` times on the same cluster.
    repeated: bool,
    measure: fn(&mut Cluster, &Options) -> Result<Vec<f64>>,
}

const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "start",
        rows: &[Row("`run` until the task's first instruction", "ms", 13.0)],
        repeated: true,
        measure: start_one,
    },
    Scenario {
        name: "tasks",
        rows: &[Row("start 150 tasks", "s", 80.0), Row("memory per task (PSS)", "kB", 900.0)],
        repeated: false,
        measure: start_many,
    },
    Scenario {
        name: "node-lost",
        rows: &[Row("node lost until its tasks run elsewhere", "s", 4.5)],
        repeated: false,
        measure: |cluster, options| fail_over(cluster, options, false),
    },
    Scenario {
        name: "leader-lost",
        rows: &[Row("leader's host lost until its tasks run elsewhere", "s", 65.0)],
        repeated: false,
        measure: |cluster, options| fail_over(cluster, options, true),
    },
    Scenario { name: "status", rows: &[Row("`status`", "ms", 6.4)], repeated: true, measure: status },
    Scenario {
        name: "size",
        rows: &[
            Row("idle leader (RSS)", "MB", 2.3),
            Row("idle agent (RSS)", "MB", 5.3),
            Row("binary", "MB", 4.2),
        ],
        repeated: false,
        measure: size,
    },
];

/// Returns the values of `--only`.
pub(crate) fn scenario_names() -> Vec<&'static str> {
    SCENARIOS.iter().map(|scenario| scenario.name).collect()
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let (minijob, nomad) = (Minijob::find()?, Nomad::find());
    println!("{} against {}\n", minijob.program().display(), nomad.version()?);
    println!("| | minijob | Nomad | ratio | recorded | within a third |\n|---|---|---|---|---|---|");
    let selected = |scenario: &&Scenario| {
        options.only.is_empty() || options.only.iter().any(|name| name == scenario.name)
    };
    for scenario in SCENARIOS.iter().filter(selected) {
        let mut clusters = [Cluster::start(&minijob, None)?, Cluster::start(&nomad, None)?];
        wait::sleep(options.duration(SETTLE))?;
        let mut values = vec![[Vec::new(), Vec::new()]; scenario.rows.len()];
        for _ in 0..if scenario.repeated { options.rounds } else { 1 } {
            for (product, cluster) in clusters.iter_mut().enumerate() {
                let measured =
                    (scenario.measure)(cluster, options).map_err(|error| cluster.with_logs(&*error))?;
                values.iter_mut().zip(measured).for_each(|(row, value)| row[product].push(value));
            }
        }
        for (Row(label, unit, recorded), [minijob, nomad]) in scenario.rows.iter().zip(values) {
            let ratio = median(&nomad) / median(&minijob);
            let holds = if ratio >= recorded * TOLERANCE { "yes" } else { "**no**" };
            let (minijob, nomad) = (summary(&minijob, unit), summary(&nomad, unit));
            println!("| {label} | {minijob} | {nomad} | {} x | {recorded} x | {holds} |", rounded(ratio));
        }
    }
    Ok(())
}

fn start_one(cluster: &mut Cluster, _: &Options) -> Result<Vec<f64>> {
    let submitted = cluster.submit(1)?;
    let elapsed = time_to_last(submitted, &cluster.task.starts(1, TIMEOUT)?);
    // The status updates that follow the start must not slow down the next measurement.
    wait::sleep(Duration::from_secs(1))?;
    Ok(vec![elapsed.as_secs_f64() * 1e3])
}

/// The memory per task is the growth of all processes other than the tasks themselves.
fn start_many(cluster: &mut Cluster, options: &Options) -> Result<Vec<f64>> {
    let count = options.size(150);
    let before = memory("Pss", cluster.processes());
    let submitted = cluster.submit(count)?;
    let starts = cluster.task.starts(count, TIMEOUT)?;
    wait::sleep(options.duration(SETTLE))?;
    let mut processes = cluster.processes();
    processes.retain(|pid| starts.iter().all(|start| start.pid != *pid));
    let per_task = (memory("Pss", processes) - before) / count as f64;
    Ok(vec![time_to_last(submitted, &starts).as_secs_f64(), per_task / 1e3])
}

/// Kills the agent and the tasks on a follower's host. With `kill_leader`, it uses the leader's host and
/// kills the leader too.
fn fail_over(cluster: &mut Cluster, options: &Options, kill_leader: bool) -> Result<Vec<f64>> {
    cluster.submit(2 * HOSTS)?;
    let starts = cluster.task.starts(2 * HOSTS, TIMEOUT)?;
    // Nomad does not replace allocations promptly while their deployment is in progress, which takes at least 10 s.
    wait::sleep(Duration::from_secs(10) + options.duration(SETTLE))?;
    let leader = cluster.leader()?;
    let victim = if kill_leader { leader } else { (leader + 1) % HOSTS };
    let processes = cluster.node_processes(victim);
    let lost = starts.iter().filter(|start| processes.contains(&start.pid)).count();
    if lost == 0 {
        return Err(format!("no task was placed on node {victim}").into());
    }
    let killed = Instant::now();
    if kill_leader {
        cluster.kill_server(victim);
    }
    cluster.kill_node(victim);
    Ok(vec![time_to_last(killed, &cluster.task.starts(lost, TIMEOUT)?).as_secs_f64()])
}

/// Lists the jobs. Each round adds one.
fn status(cluster: &mut Cluster, options: &Options) -> Result<Vec<f64>> {
    start_one(cluster, options)?;
    let start = Instant::now();
    cluster.cli(&["status"])?;
    Ok(vec![start.elapsed().as_secs_f64() * 1e3])
}

fn size(cluster: &mut Cluster, _: &Options) -> Result<Vec<f64>> {
    let leader = memory("Rss", [cluster.server_pid(cluster.leader()?)]);
    let agents: Vec<f64> = (0..HOSTS).map(|host| memory("Rss", [cluster.agent_pid(host)])).collect();
    let binary = cluster.product.program().metadata()?.len() as f64;
    Ok(vec![leader / 1e6, median(&agents) / 1e6, binary / 1e6])
}

/// Returns the sum of a field of `/proc/PID/smaps_rollup`, in bytes. Processes that have exited count as zero.
fn memory(field: &str, pids: impl IntoIterator<Item = u32>) -> f64 {
    let kibibytes = |pid: u32| {
        let text = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
        let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
        value.split_whitespace().next()?.parse::<f64>().ok()
    };
    pids.into_iter().filter_map(kibibytes).sum::<f64>() * 1024.0
}
