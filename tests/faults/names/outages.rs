//! Names and connections while parts of minijob or of the host fail.

use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::MetadataExt as _;
use std::process::Stdio;
use std::time::Duration;

use faults::cluster::{Cluster, LONG_TIMEOUT};
use faults::host::Host;
use faults::services::{Caller, TUNNEL_PORT, jobs};
use nix::sys::signal::Signal;
use support::process::signal;
use support::wait::until;

use super::{assert_no_failure, deploy_with_caller};

const EXTERNAL: (&str, &str) = ("www.example.org", "192.0.2.13");

/// Starts two hosts with a caller on `n0` and the job `web` on `n1`. A slow restart of an agent loses no node.
fn start_pair(prepare: impl Fn(&mut Host)) -> (Cluster, Caller) {
    let mut cluster = Cluster::for_names(2);
    cluster.hosts.iter_mut().for_each(prepare);
    cluster.bootstrap();
    cluster.run_ok(&["operator", "settings", "set", "node_timeout=2m"]);
    let caller = deploy_with_caller(&cluster, &[jobs::server("web", "node: n1")]);
    caller.reach("web:80");
    (cluster, caller)
}

/// Returns whether each network process of the host runs the installed binary, rather than a replaced one.
fn runs_installed_binary(host: &Host) -> Vec<bool> {
    let inode = |path: String| std::fs::metadata(path).map(|file| file.ino()).ok();
    let installed = inode(host.dir().join("minijob").display().to_string());
    host.network_pids().iter().map(|pid| inode(format!("/proc/{pid}/exe")) == installed).collect()
}

#[test]
fn connections_survive_a_crash_and_an_upgrade_of_the_agent() {
    let (mut cluster, caller) = start_pair(|host| host.install("old"));
    let mut open = caller.open("web:80", |_| true);
    let load = caller.load("web:80", 50, 200);
    for number in 0..2 {
        cluster.kill_agent(number);
    }
    assert_eq!(open.echo(), Ok(()));
    caller.get("web:80").expect("names work without agents");
    for number in 0..2 {
        cluster.start_agent(number);
    }
    for job in ["caller", "web"] {
        cluster.wait_output(&["exec", job, "--", "echo", "connected"], &["connected\n"]);
    }

    for number in 0..2 {
        cluster.hosts[number].install("new");
        cluster.stop_agent(number, Signal::SIGTERM);
        cluster.start_agent(number);
        until(LONG_TIMEOUT, "the network process is upgraded", || {
            let versions = runs_installed_binary(&cluster.hosts[number]);
            if versions.contains(&true) { Ok(()) } else { Err(format!("{versions:?}")) }
        });
        load.wait_answer("the copy", cluster.now() + 2_000_000, |_| true);
        assert_eq!(open.echo(), Ok(()));
    }
    // The old processes must not mistake each other for dead nodes.
    load.wait_answer("the copy", cluster.now() + 10_000_000, |_| true);
    assert_eq!(open.echo(), Ok(()));
    assert_no_failure(&load.finish());
    drop(open);
    until(LONG_TIMEOUT, "the old processes exit after their last connection", || {
        let versions: Vec<_> = cluster.hosts.iter().flat_map(runs_installed_binary).collect();
        if versions == [true, true] { Ok(()) } else { Err(format!("{versions:?}")) }
    });
}

/// Each node restores the catalog from its disk.
#[test]
fn names_return_after_agents_and_network_processes_restart_without_servers() {
    let (mut cluster, caller) = start_pair(|_| {});
    // An agent may delay the write of a changed catalog.
    std::thread::sleep(Duration::from_secs(3));
    cluster.kill_server(0);
    for number in 0..2 {
        cluster.kill_agent(number);
        kill_network_process(&cluster.hosts[number]);
    }
    caller.wait_for(&format!("probe resolve {}", EXTERNAL.0), Ok(EXTERNAL.1));
    for number in 0..2 {
        cluster.start_agent(number);
    }
    caller.reach("web:80");
}

fn kill_network_process(host: &Host) {
    let pids = host.network_pids();
    assert!(!pids.is_empty(), "{} has a network process", host.node());
    pids.into_iter().for_each(|pid| signal(pid, Signal::SIGKILL));
}

pub(super) fn crash_of_the_network_process_stops_no_task(cluster: &Cluster, callers: &[&Caller], job: &str) {
    let tasks = || [job, "caller", "container"].map(|job| cluster.pids_of(job));
    let before = tasks();
    for caller in callers {
        cluster.hosts.iter().for_each(kill_network_process);
        assert_eq!(caller.resolve(EXTERNAL.0).as_deref(), Ok(EXTERNAL.1));
        caller.reach(&format!("{job}:80"));
    }
    assert_eq!(tasks(), before, "no task may restart");
}

/// moby/moby#12294. `nft flush ruleset` is the first command of Debian's `nftables.service`.
pub(super) fn firewall_reload_is_repaired(cluster: &Cluster, callers: &[&Caller], target: &str) {
    let clients: Vec<_> =
        callers.iter().map(|caller| (caller.load(target, 200, 0), caller.open(target, |_| true))).collect();
    for host in &cluster.hosts {
        host.netns.sh("nft flush ruleset");
    }
    let flushed_at = cluster.now();
    for ((load, mut open), caller) in clients.into_iter().zip(callers) {
        let delay = Duration::from_micros(load.wait_answer(target, flushed_at, |_| true).start - flushed_at);
        assert!(delay < Duration::from_secs(5), "the rules returned after {delay:?}");
        caller.get(target).expect("names resolve again");
        assert_eq!(open.echo(), Ok(()));
        load.finish();
    }
}

/// Operators save their firewall with `nft list ruleset`. A file that does not load would leave the host without one.
#[test]
fn saved_ruleset_loads_before_any_cgroup_exists() {
    let (cluster, caller) = start_pair(|_| {});
    let boot = "mount -t tmpfs tmpfs /sys/fs/cgroup && nft -f - && nft list tables";
    let tables =
        cluster.hosts[0].netns.sh(&format!("nft list ruleset | unshare --net --mount sh -c '{boot}'"));
    assert!(tables.contains("table inet minijob"), "{tables}");

    let saved = "nft list ruleset | sed '/^table .* minijob-[0-9]/,/^}/d'";
    cluster.hosts[0].netns.sh(&format!("(echo flush ruleset; {saved}) | nft -f -"));
    caller.reach("web:80");
}

/// Debian's `/etc/nftables.conf` has such a table, to which `iptables` cannot add an exception.
#[test]
fn names_work_behind_an_nftables_firewall_that_drops_by_default() {
    let (_cluster, caller) = start_pair(|host| {
        host.netns.sh("nft 'add table inet filter
                  add chain inet filter input { type filter hook input priority 0; policy drop; }
                  add rule inet filter input ct state established,related accept
                  add rule inet filter input ct status ! dnat accept'");
    });
    caller.reach("web:80");
}

/// moby/moby#31208
#[test]
fn idle_connection_stays_open_and_its_tunnel_has_keepalives() {
    let (cluster, caller) = start_pair(|_| {});
    let with_keepalive = || {
        let sockets = cluster.hosts[0].netns.sh(&format!("ss -Hnto state established dport {TUNNEL_PORT}"));
        sockets.matches("keepalive").count()
    };
    let mut connections: Vec<_> = (0..10).map(|_| caller.open("web:80", |_| true)).collect();
    std::thread::sleep(Duration::from_secs(15));
    assert!(with_keepalive() >= connections.len());
    for open in &mut connections {
        assert_eq!(open.echo(), Ok(()));
    }
}

/// moby/moby#31208. The firewall forgets a connection after 45 idle seconds, except for the test's own connections.
#[test]
#[ignore = "takes more than a minute"]
fn idle_connection_outlives_the_timeout_of_a_stateful_firewall() {
    let (_cluster, caller) = start_pair(|host| {
        host.netns.sh(&format!(
            "iptables -A INPUT -i eth0 ! -s {} -m conntrack --ctstate INVALID -j DROP
             sysctl net.netfilter.nf_conntrack_tcp_loose=0 net.netfilter.nf_conntrack_tcp_timeout_established=45",
            faults::net::address(0)
        ));
    });
    let mut open = caller.open("web:80", |_| true);
    std::thread::sleep(Duration::from_secs(70));
    assert_eq!(open.echo(), Ok(()));
}

#[test]
#[ignore = "replaces the server"]
fn names_work_while_a_backup_is_restored_onto_a_new_server() {
    let (mut cluster, caller) = start_pair(|_| {});
    let (backup, load) = (cluster.file("backup"), caller.load("web:80", 50, 0));
    cluster.run_ok(&["operator", "snapshot", "save", &backup]);
    // Like a worker, this node gets no certificate from the new server.
    cluster.kill_agent(1);
    cluster.kill_server(0);
    std::fs::remove_dir_all(cluster.hosts[0].server_dir()).expect("remove the data directory");
    cluster.credentials.clear_cache();
    cluster.start_server(0);
    let wait_for_enrollments = |count| {
        until(LONG_TIMEOUT, "the agent enrolls", || {
            let logs = cluster.hosts[0].logs();
            if logs.matches("client::enrollment: enrolled").count() == count { Ok(()) } else { Err(logs) }
        });
        load.wait_answer("the copy", cluster.now() + 3_000_000, |_| true);
    };
    wait_for_enrollments(2);
    cluster.run_ok(&["operator", "snapshot", "restore", "--yes", &backup]);
    assert_no_failure(&load.finish());
}

#[test]
fn one_off_task_reaches_other_nodes_after_an_election() {
    let mut cluster = Cluster::for_names_with_servers(3, 3);
    cluster.bootstrap();
    cluster.run_ok(&["operator", "settings", "set", "node_timeout=2m"]);
    cluster.deploy(&[jobs::server("web", "node: n1"), jobs::unchecked("migrate", "node: n0")]);
    cluster.run_ok(&["stop", "--wait", "migrate"]);

    // A follower would end the stream when the leader changes.
    let leader = cluster.leader();
    let script = "echo started; read line; probe get web 80";
    let mut command =
        cluster.user_via(leader).command(&["exec", "--new", "-i", "migrate", "--", "sh", "-c", script]);
    let mut task = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("the CLI starts");
    let mut lines = BufReader::new(task.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
    assert_eq!(lines.next().as_deref(), Some("started"));

    let other = cluster.user_via(cluster.others(leader)[0]);
    cluster.hosts[leader].freeze_server(true);
    let changed = other.run(&["operator", "settings", "set", "node_timeout=3m"]);
    cluster.hosts[leader].freeze_server(false);
    assert_eq!(changed.code, 0, "{changed:?}");

    // Only a node that is connected to the new leader checks its callers.
    cluster.deploy(&[jobs::server("later", "node: n1")]);

    drop(task.stdin.take());
    let greeting = lines.next().unwrap_or_default();
    assert!(task.wait().expect("it has run").success() && greeting.starts_with("default/web/"), "{greeting}");
}
