//! A rolling upgrade under load, from the binary under test to `MINIJOB_NEXT_BIN`, which `build-next` builds.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use faults::cluster::{Cluster, LONG_TIMEOUT};
use faults::host::Host;
use faults::services::jobs::{self, Driver};
use nix::sys::signal::Signal;
use serde_json::Value;
use support::command::{CommandOutput, program};
use support::load::Load;
use support::wait::until;

use crate::writer::Writer;

const SERVERS: usize = 3;
/// The host without a server. It has no task at its first upgrade, so it gets the newer executor.
const WORKER: usize = 3;
const JOBS: [&str; 5] = ["shop", "api", "boxed", "caller", "late"];
/// More than two of the leader's checks of the cluster version.
const RAISE_DELAY: Duration = Duration::from_secs(12);

struct Build {
    path: PathBuf,
    version: Value,
}

impl Build {
    fn at(path: PathBuf) -> Self {
        let output = Command::new(&path).args(["version", "--json"]).output().expect("the binary runs");
        Self { path, version: CommandOutput::from(output).json() }
    }
}

fn runs_installed_binary(host: &Host, pid: u32) -> bool {
    let inode = |path: &Path| path.metadata().map(|file| file.ino()).ok();
    inode(format!("/proc/{pid}/exe").as_ref()) == host.program.as_deref().and_then(inode)
}

fn executor(host: &Host) -> u32 {
    let is_executor =
        |pid: &u32| std::fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name == b"minijob executo\n");
    host.netns.pids().into_iter().find(is_executor).expect("the host has an executor")
}

/// Returns the process IDs of the long-running tasks and of the executors.
fn processes(cluster: &Cluster) -> ([Vec<u64>; JOBS.len()], Vec<u32>) {
    (JOBS.map(|job| cluster.pids_of(job)), cluster.hosts.iter().map(executor).collect())
}

fn is_raised(cluster: &Cluster) -> bool {
    cluster.run_ok(&["events", "--kind", "cluster_version_raised"]).contains("cluster version raised to")
}

/// Starts a task on a host, reads its output and stops it. The template needs a helper process of the agent.
fn run_new_task(cluster: &Cluster, number: usize) {
    let name = format!("new{}", cluster.now());
    let template = "templates: [{to: local/note, content: \"started on {{ node.name }}\\n\"}]";
    let task = "command: sh\nargs: [-c, 'cat local/note; echo; exec sleep 1000']";
    cluster.deploy(&[format!("name: {name}\nnode: n{number}\n{task}\n{template}\n{}", jobs::SMALL)]);
    cluster.wait_output(&["logs", &name], &[&format!("started on n{number}")]);
    cluster.run_ok(&["stop", &name, "--wait"]);
}

/// Restarts the daemons of a host as the packages do, and waits until the build has taken over.
fn restart(cluster: &mut Cluster, number: usize, build: &Build) {
    if number < SERVERS {
        cluster.stop_server(number, Signal::SIGTERM);
        cluster.start_server(number);
        cluster.wait_for_servers(SERVERS);
    }
    cluster.stop_agent(number, Signal::SIGTERM);
    cluster.start_agent(number);
    let host = &cluster.hosts[number];
    until(LONG_TIMEOUT, "the agent and the network processes run the build", || {
        let nodes = cluster.run(&["node", "--json"]).json();
        let is_registered =
            |node: &Value| node["name"] == host.node() && node["version"] == build.version["version"];
        let installed =
            host.network_pids().into_iter().filter(|pid| runs_installed_binary(host, *pid)).count();
        let is_replaced =
            installed > 0 && host.ingress_pids().iter().all(|pid| runs_installed_binary(host, *pid));
        if is_replaced && nodes["items"].as_array().into_iter().flatten().any(is_registered) {
            Ok(())
        } else {
            Err(format!("{installed} new network processes; {nodes}"))
        }
    });
    run_new_task(cluster, number);
    eprintln!("n{number} runs {}, and s{} leads", build.version, cluster.leader());
}

fn install(cluster: &mut Cluster, numbers: &[usize], build: &Build) {
    for &number in numbers {
        cluster.hosts[number].install_from(&build.path, "");
        // The running daemons must work although their binary has been replaced.
        run_new_task(cluster, number);
        restart(cluster, number, build);
    }
}

/// Upgrades all hosts except `n2`, and then rolls them back.
fn upgrade_and_roll_back(cluster: &mut Cluster, old: &Build, new: &Build) {
    install(cluster, &[0, 1], new);
    // The old server is replaced with an empty one, so an upgraded server leads and sends it all data.
    cluster.stop_server(2, Signal::SIGTERM);
    std::fs::remove_dir_all(cluster.hosts[2].server_dir()).expect("remove the data directory");
    cluster.start_server(2);
    cluster.wait_for_servers(SERVERS);
    run_new_task(cluster, 2);
    std::thread::sleep(RAISE_DELAY);
    assert_ne!(cluster.leader(), 2);
    assert!(!is_raised(cluster), "one server still has the old build");
    install(cluster, &[WORKER, 1, 0], old);
}

/// After the raise, the old build refuses a server's data directory and leaves it usable.
fn roll_back_too_late(cluster: &mut Cluster, old: &Build, new: &Build) {
    cluster.hosts[1].install_from(&old.path, "");
    cluster.stop_server(1, Signal::SIGTERM);
    cluster.start_server(1);
    let server = cluster.hosts[1].server.as_ref().expect("it was started");
    until(LONG_TIMEOUT, "the old server exits and names the cluster version", || {
        let has_exited = !support::process::is_alive(server.pid());
        let is_explained = server.logs().contains(&format!("state version {}", new.version["state"]));
        if has_exited && is_explained { Ok(()) } else { Err(server.logs()) }
    });
    cluster.hosts[1].install_from(&new.path, "");
    restart(cluster, 1, new);
}

#[test]
#[ignore = "needs a second build: tests/run --long upgrade"]
fn upgrade_and_rollback_fail_no_request_and_restart_no_task() {
    let old = Build::at(program());
    let new = Build::at(std::env::var_os("MINIJOB_NEXT_BIN").expect("MINIJOB_NEXT_BIN is set").into());
    assert!(
        new.version["state"].as_u64() > old.version["state"].as_u64(),
        "the cluster versions must differ"
    );
    assert_ne!(new.version["version"], old.version["version"], "a node's version must identify its build");

    let mut cluster = Cluster::for_names_with_servers(4, SERVERS);
    cluster.hosts.iter_mut().for_each(|host| host.install(""));
    cluster.start_docker(&[1]);
    cluster.bootstrap();
    cluster.run_ok(&["ingress", "enable", "n0"]);
    let caller = cluster.caller(2);
    let on_servers = "type: system\nconstraints: ['node.name != \"n3\"']";
    cluster.deploy(&[
        cluster.web_job("shop", "{host: shop.example.com, tls: none}", on_servers),
        jobs::server("api", on_servers),
        jobs::container("boxed", "node: n1"),
        caller.job("caller", Driver::Process, ""),
    ]);
    cluster.hosts[WORKER].install_from(&new.path, "");
    restart(&mut cluster, WORKER, &new);
    assert!(runs_installed_binary(&cluster.hosts[WORKER], executor(&cluster.hosts[WORKER])));
    cluster.deploy(&[jobs::server("late", "node: n3")]);
    let before = processes(&cluster);
    assert_eq!(before.0.each_ref().map(Vec::len), [3, 3, 1, 1, 1]);

    cluster.wait_page(0, &["http://shop.example.com/"]);
    let ingress = format!("{}:80", cluster.hosts[0].address());
    let route = cluster.net.admin_netns().within(|| Load::start(&ingress, "shop.example.com"));
    let names = ["api:80", "boxed:80", "late:80"].map(|target| caller.load(target, 150, 300));
    let mut open = caller.open("api:80", |peer| peer.node == "n1");
    let (start, writer) = (Instant::now(), Writer::start(cluster.user()));

    upgrade_and_roll_back(&mut cluster, &old, &new);
    install(&mut cluster, &[0, 1, 2], &new);
    until(LONG_TIMEOUT, "the cluster version is raised", || {
        is_raised(&cluster).then_some(()).ok_or_else(String::new)
    });
    install(&mut cluster, &[WORKER], &new);
    roll_back_too_late(&mut cluster, &old, &new);

    let (writes, requests) = (writer.finish(), route.finish());
    let connections = names.map(|load| load.finish()).concat();
    println!("{:?}: {} requests, {} connections", start.elapsed(), requests.sent, connections.len());
    println!("{} writes, the longest pause {:?}", writes.acknowledged.len(), writes.longest_gap(start));
    let failed: Vec<_> = connections.iter().filter(|attempt| attempt.result.is_err()).collect();
    assert!(requests.failed == 0 && failed.is_empty(), "{requests:?} {failed:?}");
    assert_eq!(open.echo(), Ok(()));
    assert_eq!(writes.refused, [""; 0]);
    writes.assert_durable(&cluster);
    assert_eq!(processes(&cluster), before, "no task or executor may restart");

    let losses = cluster.run_ok(&["events", "--json", "--kind", "node_lost"]);
    assert!(!losses.contains("node_lost"), "no node may be marked as lost: {losses}");
}
