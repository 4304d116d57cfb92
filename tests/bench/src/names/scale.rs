//! The idle cost of a node, the delays of service names, and the recovery from overload, in a small and a large cluster.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use faults::cluster::Cluster;
use faults::net::run as run_program;
use faults::services::Caller;
use faults::services::jobs::{self, Driver, SMALL};
use nix::sys::signal::Signal;

use super::{first_time, millis};
use crate::report::{self, Row};
use crate::{Options, Result, wait};

const SMALL_CLUSTER: usize = 10;
/// Besides these, each node adds one service with two copies.
const IDLE_GROUPS_PER_NODE: usize = 9;
/// Busy threads per core during the starvation.
const STARVING_THREADS: usize = 100;

/// Longer than the interval of the check, so that it sees every change.
const CHANGE_INTERVAL: Duration = Duration::from_millis(1500);

pub(super) fn run(options: &Options) -> Result<()> {
    for nodes in BTreeSet::from([SMALL_CLUSTER, options.size(options.nodes).max(SMALL_CLUSTER)]) {
        let mut cluster = Cluster::for_names_with_servers(nodes, 3);
        pin_neighbors(&cluster);
        cluster.bootstrap();
        let callers = deploy(&cluster);
        let label = format!("{nodes} nodes");

        let mut rows = Vec::from(first_connections(&callers, &label)?);
        wait::sleep(options.duration(Duration::from_secs(20)))?;
        rows.extend(memory(&cluster, &label)?);
        rows.extend(idle_cost(&cluster, options, &label)?);
        rows.push(propagation(&cluster, &callers, options, &label)?);
        report::print(&rows);

        report::print(&recovery(&mut cluster, &format!("{label}, restart of all daemons"), restart_all)?);
        let starvation = |_: &mut Cluster| starve(options.duration(Duration::from_secs(60)));
        report::print(&recovery(&mut cluster, &format!("{label}, CPU starvation"), starvation)?);
    }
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
    for number in 0..cluster.hosts.len() {
        let service =
            jobs::unchecked(&format!("api{number}"), &format!("count: 2\n{}", jobs::version(1, "")));
        cluster.deploy(&[service, filler(number)]);
    }

    let callers: Vec<_> = (0..cluster.hosts.len()).map(|number| first.on(cluster, number)).collect();
    for caller in &callers {
        caller.reach("web:80");
    }
    callers
}

fn filler(number: usize) -> String {
    let group =
        |index| format!("  g{index}: {{tasks: {{idle: {{command: sleep, args: ['100000'], {SMALL}}}}}}}\n");
    format!(
        "name: filler{number}\nupdate: {{min_healthy_time: 500ms}}\ngroups:\n{}",
        (0..IDLE_GROUPS_PER_NODE).map(group).collect::<String>()
    )
}

/// Each node calls two more services, and each of them twice. The times include the start of the client.
fn first_connections(callers: &[Caller], label: &str) -> Result<[Row; 2]> {
    let mut rows = ["first connection (target: 50 ms more)", "later connection"]
        .map(|name| Row::new(format!("{label}: {name}"), "ms"));
    for (number, caller) in callers.iter().enumerate() {
        for service in [number, (number + callers.len() / 2) % callers.len()] {
            for row in &mut rows {
                let output =
                    caller.run(&format!("probe now; probe get api{service} 80 >/dev/null && probe now"))?;
                let (start, end) = output.split_once('\n').ok_or("expected two times")?;
                row.add(millis(start.parse()?, end.parse()?));
            }
        }
    }
    Ok(rows)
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

/// Measures all processes of the hosts, and the packets that the hosts send.
fn idle_cost(cluster: &Cluster, options: &Options, label: &str) -> Result<[Row; 3]> {
    let pids: Vec<u32> = cluster.hosts.iter().flat_map(|host| host.netns.pids()).collect();
    let per_host = network_pids(cluster);
    let packets = || per_host.iter().filter_map(|pid| sent_packets(*pid)).sum::<f64>();
    let nodes = cluster.hosts.len() as f64;

    let mut total = Row::new(format!("{label}: idle CPU time per second (target: 500 ms)"), "ms");
    let mut per_node = Row::new(format!("{label}: idle CPU time per node and second"), "ms");
    let mut sent = Row::new(format!("{label}: packets per node and second"), "packets");
    for _ in 0..options.rounds {
        let (start, packets_before, cpu_before) = (Instant::now(), packets(), cpu_millis(&pids));
        wait::sleep(options.duration(Duration::from_secs(10)))?;
        let seconds = start.elapsed().as_secs_f64();

        sent.add((packets() - packets_before) / seconds / nodes);
        let cpu = (cpu_millis(&pids) - cpu_before) / seconds;
        total.add(cpu);
        per_node.add(cpu / nodes);
    }
    Ok([total, per_node, sent])
}

fn sent_packets(pid: u32) -> Option<f64> {
    const COLUMN: usize = 9;
    let devices = fs::read_to_string(format!("/proc/{pid}/net/dev")).ok()?;
    devices.split_once("eth0:")?.1.split_whitespace().nth(COLUMN)?.parse().ok()
}

/// Counts the tasks that a disturbance has ended, and measures the time until all nodes and jobs stay healthy.
fn recovery(cluster: &mut Cluster, label: &str, disturb: impl FnOnce(&mut Cluster)) -> Result<[Row; 2]> {
    const STABLE_FOR: Duration = Duration::from_secs(40);
    const LIMIT: Duration = Duration::from_secs(300);

    let before = task_pids(cluster);
    disturb(cluster);

    let start = Instant::now();
    let mut settled_after = Duration::ZERO;
    while start.elapsed() < settled_after + STABLE_FOR {
        let unsettled = check_all(cluster, "node", ("liveness", "up"))
            .and_then(|()| check_all(cluster, "status", ("health", "healthy")));
        if let Err(reason) = unsettled {
            settled_after = start.elapsed();
            if settled_after > LIMIT {
                return Err(format!("{label}: the cluster has not settled: {reason}").into());
            }
        }
        wait::sleep(Duration::from_secs(1))?;
    }

    let mut time = Row::new(format!("{label}: time until it is healthy"), "s");
    time.add(settled_after.as_secs_f64());
    let mut ended = Row::new(format!("{label}: ended tasks of {} (target: 0)", before.len()), "tasks");
    ended.add(before.difference(&task_pids(cluster)).count() as f64);
    Ok([time, ended])
}

/// Checks that a field has this value in every item that the command lists. The error shows an item that differs.
fn check_all(cluster: &Cluster, command: &str, (key, value): (&str, &str)) -> Result<(), String> {
    let output = cluster.run(&[command, "--json"]);
    if output.code != 0 {
        return Err(format!("`minijob {command}` has failed: {}", output.stderr));
    }

    let list = output.json();
    let items = list["items"].as_array().ok_or("the list has no items")?;
    items.iter().find(|item| item[key] != value).map_or(Ok(()), |item| Err(item.to_string()))
}

fn task_pids(cluster: &Cluster) -> BTreeSet<u32> {
    let is_task = |pid: &u32| {
        let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        line.contains("sleep\x00100000") || line.contains("probe\0serve")
    };
    cluster.hosts.iter().flat_map(|host| host.netns.pids()).filter(is_task).collect()
}

fn restart_all(cluster: &mut Cluster) {
    let daemons = cluster.hosts.iter_mut().flat_map(|host| [host.server.take(), host.agent.take()]);
    daemons.flatten().for_each(|daemon| daemon.kill(Signal::SIGKILL));

    (0..3).for_each(|number| cluster.start_server(number));
    (0..cluster.hosts.len()).for_each(|number| cluster.start_agent(number));
}

fn starve(time: Duration) {
    let end = Instant::now() + time;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..cores * STARVING_THREADS {
            scope.spawn(|| while Instant::now() < end {});
        }
    });
}

/// Adds up the CPU clocks of processes, which include the threads that have ended.
fn cpu_millis(pids: &[u32]) -> f64 {
    let read =
        |pid: &u32| nix::time::clock_getcpuclockid(nix::unistd::Pid::from_raw(pid.cast_signed()))?.now();
    pids.iter().flat_map(read).map(Duration::from).sum::<Duration>().as_secs_f64() * 1e3
}
