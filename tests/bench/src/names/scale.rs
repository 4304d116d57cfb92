//! Memory, and the delay and CPU time of a change of health, with few and with many groups.

use std::fs;
use std::time::{Duration, Instant};

use faults::cluster::Cluster;
use faults::net::run as run_program;
use faults::services::Caller;
use faults::services::jobs::{self, Driver, SMALL};

use super::{first_time, millis};
use crate::report::{self, Row};
use crate::{Options, Result, wait};

const GROUPS_PER_JOB: usize = 100;

/// Longer than the interval of the check, so that it sees every change.
const CHANGE_INTERVAL: Duration = Duration::from_millis(1500);

pub(super) fn run(options: &Options) -> Result<()> {
    let mut rows = Vec::new();
    {
        let cluster = Cluster::start_for_names(2);
        deploy(&cluster);
        wait::sleep(Duration::from_secs(3))?;
        rows.extend(memory(&cluster, "2 nodes, 2 groups (target: 10 MB)")?);
    }
    let (nodes, groups) = (options.size(options.nodes), options.size(1000));
    let mut cluster = Cluster::for_names(nodes);
    pin_neighbors(&cluster);
    cluster.start_server(0);
    cluster.wait_for_servers(1);
    // All nodes share this machine's cores.
    cluster.run_ok(&["operator", "settings", "set", "node_timeout=2m"]);
    (0..nodes).for_each(|number| cluster.start_agent(number));
    cluster.wait_for_nodes(nodes);
    let callers = deploy(&cluster);
    for (jobs, label) in [
        (0, format!("{nodes} nodes, 2 groups")),
        (groups / GROUPS_PER_JOB, format!("{nodes} nodes, {groups} groups")),
    ] {
        (0..jobs).for_each(|number| cluster.deploy(&[filler(number)]));
        wait::sleep(options.duration(Duration::from_secs(20)))?;
        rows.extend(memory(&cluster, &label)?);
        rows.push(propagation(&cluster, &callers, options, &label)?);
        rows.extend(cost(&cluster, options, &label)?);
    }
    report::print(&rows);
    Ok(())
}

/// The kernel's limit of 1,024 learned neighbors applies to all namespaces together. Permanent entries do not count.
fn pin_neighbors(cluster: &Cluster) {
    let mac = |number: usize| format!("02:00:00:00:00:{number:02x}");
    let entry = |(number, host): (usize, &faults::host::Host)| {
        format!("neighbor replace {} lladdr {} dev eth0 nud permanent\n", host.address(), mac(number))
    };
    let entries: String = cluster.hosts.iter().enumerate().map(entry).collect();
    for (number, host) in cluster.hosts.iter().enumerate() {
        let batch = format!("link set eth0 address {}\n{entries}", mac(number));
        run_program(&mut host.netns.enter(std::process::Command::new("ip").args(["-batch", "-"])), &batch);
    }
}

/// Runs a caller on every node, and a job `web` that is unhealthy while the file `sick` exists.
fn deploy(cluster: &Cluster) -> Vec<Caller> {
    let first = cluster.caller(0);
    let callers = first.job("caller", Driver::Process, "").replace("node: n0", "type: system");
    let check = format!("cd {}; test ! -e sick && probe now >>passed", cluster.shared_dir().display());
    cluster.deploy(&[callers, jobs::checked_by("web", &check, "node: n1")]);
    let callers: Vec<_> = (0..cluster.hosts.len()).map(|number| first.on(cluster, number)).collect();
    for caller in &callers {
        caller.reach("web:80");
    }
    callers
}

fn filler(number: usize) -> String {
    let group =
        |index| format!("  g{index}: {{tasks: {{idle: {{command: sleep, args: ['100000'], {SMALL}}}}}}}\n");
    format!("name: filler{number}\ngroups:\n{}", (0..GROUPS_PER_JOB).map(group).collect::<String>())
}

fn network_pids(cluster: &Cluster) -> Vec<u32> {
    cluster.hosts.iter().flat_map(|host| host.network_pids()).collect()
}

/// The resident size includes the pages of the binary, which the process shares with the agent.
fn memory(cluster: &Cluster, label: &str) -> Result<[Row; 2]> {
    let mut rows =
        ["resident", "heap and stacks"].map(|part| Row::new(format!("{label}: idle process, {part}"), "MB"));
    for pid in network_pids(cluster) {
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        for (row, key) in rows.iter_mut().zip(["VmRSS:", "RssAnon:"]) {
            let kib = status.lines().find_map(|line| line.strip_prefix(key)?.split_whitespace().next());
            row.add(kib.ok_or("a process has exited")?.parse::<f64>()? * 1024.0 / 1e6);
        }
    }
    Ok(rows)
}

/// Every node tries to connect each 25 ms. A refused attempt stays in the node's kernel.
fn propagation(cluster: &Cluster, callers: &[Caller], options: &Options, label: &str) -> Result<Row> {
    let (sick, passed) = (cluster.shared_dir().join("sick"), cluster.shared_dir().join("passed"));
    let mut row =
        Row::new(format!("{label}: passed check until the last node connects (target: 1000 ms)"), "ms");
    for _ in 0..options.rounds {
        fs::write(&sick, "")?;
        wait::sleep(CHANGE_INTERVAL)?;
        callers.iter().for_each(|caller| caller.wait_refused("web:80"));
        fs::remove_file(&passed)?;
        let mut sessions: Vec<_> = callers.iter().map(|caller| caller.start("probe await web 80")).collect();
        sessions.iter_mut().try_for_each(|session| session.line().map(drop))?;
        fs::remove_file(&sick)?;
        let mut last = 0;
        for session in &mut sessions {
            last = last.max(session.line()?.parse()?);
        }
        row.add(millis(first_time(&passed)?, last));
    }
    Ok(row)
}

/// Compares the CPU time of all servers, agents and network processes in periods with and without changes.
fn cost(cluster: &Cluster, options: &Options, label: &str) -> Result<[Row; 2]> {
    const CHANGES: u32 = 4;
    let daemons = cluster.hosts.iter().flat_map(|host| [&host.server, &host.agent]).flatten();
    let pids: Vec<u32> = daemons.map(|daemon| daemon.pid()).chain(network_pids(cluster)).collect();
    let sick = cluster.shared_dir().join("sick");
    let cpu_per_second = |is_changing: bool| -> Result<f64> {
        let (before, start) = (cpu_millis(&pids), Instant::now());
        for change in 0..CHANGES {
            if is_changing {
                if change % 2 == 0 { fs::write(&sick, "") } else { fs::remove_file(&sick) }?;
            }
            wait::sleep(CHANGE_INTERVAL)?;
        }
        Ok((cpu_millis(&pids) - before) / start.elapsed().as_secs_f64())
    };
    let nodes = cluster.hosts.len() as f64;
    let mut idle = Row::new(format!("{label}: idle CPU time per node and second"), "ms");
    let mut change = Row::new(format!("{label}: CPU time per node and change of health"), "ms");
    for _ in 0..options.rounds {
        wait::sleep(CHANGE_INTERVAL)?;
        let baseline = cpu_per_second(false)?;
        idle.add(baseline / nodes);
        change.add((cpu_per_second(true)? - baseline) * CHANGE_INTERVAL.as_secs_f64() / nodes);
    }
    Ok([idle, change])
}

/// Adds up the scheduler's statistics of all threads, which are exact to the nanosecond.
fn cpu_millis(pids: &[u32]) -> f64 {
    let threads = pids.iter().flat_map(|pid| fs::read_dir(format!("/proc/{pid}/task"))).flatten().flatten();
    let nanos = |thread: fs::DirEntry| -> Option<f64> {
        fs::read_to_string(thread.path().join("schedstat")).ok()?.split(' ').next()?.parse().ok()
    };
    threads.filter_map(nanos).sum::<f64>() / 1e6
}
