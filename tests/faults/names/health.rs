//! Which copy gets a connection.

use std::fs;
use std::time::{Duration, Instant};

use faults::cluster::{Cluster, LONG_TIMEOUT};
use faults::services::TUNNEL_PORT;
use faults::services::jobs::{self, OFF_N0, SMALL};
use nix::sys::signal::Signal;
use support::process::signal;
use support::wait::until;

use super::{assert_no_failure, deploy_with_caller, sample};

/// Returns a job with one copy on `n1` and one on `n2`. [`set_healthy`] controls their checks.
fn switchable(cluster: &Cluster) -> String {
    let script = format!("test ! -e {}/sick-$MINIJOB_NODE_NAME", cluster.shared_dir().display());
    jobs::checked_by("web", &script, &format!("count: 2\ndistinct: node\n{OFF_N0}"))
}

fn set_healthy(cluster: &Cluster, node: &str, is_healthy: bool) {
    let file = cluster.shared_dir().join(format!("sick-{node}"));
    if is_healthy { fs::remove_file(file) } else { fs::write(file, "") }.expect("writable");
}

/// The nodes decide about health, so the test runs without servers.
#[test]
fn only_healthy_copies_get_connections() {
    let mut cluster = Cluster::start_for_names(3);
    let script = "test $MINIJOB_NODE_NAME != n2 || exec probe serve $MINIJOB_PORT_MAIN; exec sleep 100000";
    let deaf = format!(
        "name: deaf\ntype: system\ncommand: /bin/sh\nargs: [-c, '{script}']\nports: {{main: {{to: 80}}}}\n{SMALL}"
    );
    let caller = deploy_with_caller(&cluster, &[switchable(&cluster), deaf]);
    caller.reach("deaf:80");
    assert_eq!(
        sample(&caller, "deaf:80", |peer| peer.node == "n2"),
        Ok(()),
        "a failed connect tries the next copy"
    );
    caller.reach_all("web:80", 2);
    let mut open = caller.open("web:80", |peer| peer.node == "n1");

    cluster.kill_server(0);
    set_healthy(&cluster, "n1", false);
    until(LONG_TIMEOUT, "only n2 gets connections", || sample(&caller, "web:80", |peer| peer.node == "n2"));
    set_healthy(&cluster, "n2", false);
    caller.wait_refused("web:80");
    assert_eq!(open.echo(), Ok(()), "a failing check closes no connection");
    set_healthy(&cluster, "n1", true);
    assert_eq!(caller.reach("web:80").node, "n1");
    set_healthy(&cluster, "n2", true);
    caller.reach_all("web:80", 2);
}

/// moby/moby#35548. The benchmark `names` measures how soon the node is skipped.
#[test]
fn dead_node_is_skipped_without_servers_and_its_connections_are_reset() {
    let mut cluster = Cluster::start_for_names(3);
    let caller =
        deploy_with_caller(&cluster, &[jobs::server("web", &format!("count: 2\ndistinct: node\n{OFF_N0}"))]);
    let (doomed, mut other) =
        (caller.open("web:80", |peer| peer.node == "n2"), caller.open("web:80", |peer| peer.node == "n1"));
    let load = caller.load("web:80", 50, 0);
    cluster.kill_server(0);
    cluster.kill_host(2);
    let (died_at, clock) = (cluster.now(), Instant::now());

    assert_eq!(doomed.wait_closed(), "Connection reset by peer");
    assert!(clock.elapsed() < Duration::from_secs(20), "the reset took {:?}", clock.elapsed());
    load.wait_answer("the other copy", cluster.now() + 1_000_000, |_| true);
    assert_no_failure(load.finish().iter().filter(|attempt| attempt.start > died_at));
    assert_eq!(other.echo(), Ok(()));
}

/// In a small cluster, all nodes are neighbors, and so have links before any task needs one.
#[test]
fn first_connection_without_servers_finds_the_last_copy_among_distant_nodes() {
    const HOSTS: usize = 8;
    let mut cluster = Cluster::start_for_names(HOSTS);
    let mut all = vec![jobs::server("web", &format!("type: system\n{OFF_N0}"))];
    all.extend((1..HOSTS).map(|host| jobs::server(&format!("only{host}"), &format!("node: n{host}"))));
    let caller = deploy_with_caller(&cluster, &all);

    let links = cluster.hosts[0].netns.sh(&format!("ss -Hnt state established dport {TUNNEL_PORT}"));
    let is_distant = |host: &usize| !links.contains(&format!("{}:", cluster.hosts[*host].address()));
    let distant: Vec<usize> = (1..HOSTS).filter(is_distant).collect();
    let [last, doomed, frozen, ..] = distant[..] else { panic!("too many links: {links}") };

    cluster.kill_server(0);
    cluster.hosts[frozen].freeze_agent(true);
    cluster.hosts[frozen].network_pids().into_iter().for_each(|pid| signal(pid, Signal::SIGSTOP));
    for host in (1..HOSTS).filter(|host| ![last, doomed, frozen].contains(host)) {
        cluster.kill_host(host);
    }
    assert_eq!(sample(&caller, "web:80", |_| true), Ok(()));

    cluster.kill_host(doomed);
    assert_eq!(sample(&caller, "web:80", |peer| peer.node == format!("n{last}")), Ok(()));
    caller.get(&format!("only{last}:80")).expect("another group on that node is reachable");
    cluster.kill_host(frozen);
}

#[test]
fn copy_that_cannot_move_stays_reachable_while_its_agent_is_down() {
    let mut cluster = Cluster::start_for_names(2);
    let caller = deploy_with_caller(&cluster, &[jobs::server("db", "node: n1")]);
    caller.reach("db:80");
    cluster.kill_agent(1);
    cluster.wait_job("db", "its allocation is lost", |status| status["healthy"] == 0);
    std::thread::sleep(Duration::from_secs(2));
    for target in ["db:80", "db-0:80"] {
        assert_eq!(sample(&caller, target, |peer| peer.node == "n1"), Ok(()));
    }
}

/// moby/moby#42833
#[test]
fn client_that_resolved_once_follows_a_deployment_a_reboot_and_a_failover() {
    let mut cluster = Cluster::start_for_names(3);
    let job = |version| jobs::server("db", &format!("{}\n{}", jobs::FIRST_ON_N1, jobs::version(version, "")));
    let caller = deploy_with_caller(&cluster, &[job(1)]);
    let load = caller.load("db:80", 100, 0);
    cluster.deploy(&[job(2)]);
    load.wait_answer("version 2", 0, |peer| peer.version == 2 && peer.node == "n1");

    // The node returns before it is lost, so the copy stays on it.
    cluster.run_ok(&["operator", "settings", "set", "node_timeout=2m"]);
    cluster.run_ok(&["node", "cordon", "n2"]);
    cluster.kill_host(1);
    cluster.power_on(1);
    cluster.start_agent(1);
    load.wait_answer("the rebooted node", cluster.now(), |peer| peer.node == "n1");

    cluster.run_ok(&["node", "uncordon", "n2"]);
    cluster.run_ok(&["operator", "settings", "set", "node_timeout=default"]);
    // An agent gets the setting with a heartbeat, or when it registers.
    cluster.kill_agent(1);
    cluster.start_agent(1);
    cluster.wait_output(&["exec", "db", "--", "echo", "connected"], &["connected\n"]);
    cluster.kill_host(1);
    load.wait_answer("the replacement", cluster.now(), |peer| peer.node == "n2");
    load.finish();
}
