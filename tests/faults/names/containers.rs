//! Processes and containers on two hosts with Docker. Starting Docker is slow, so each test makes several checks.

use std::fs;
use std::path::Path;
use std::time::Duration;

use faults::cluster::Cluster;
use faults::host::PORT;
use faults::net::address;
use faults::services::jobs::{self, Driver, SMALL};
use faults::services::{Caller, IMAGE, TUNNEL_PORT, copy_with_libraries};
use serde_json::json;
use support::paths::peer;

use super::resolution::{assert_resolvers_work, assert_search_finds};
use super::{assert_unreachable, deny_incoming, deploy_with_caller};

/// The jobs that answer on port 80.
const SERVERS: [&str; 5] = ["process-n0", "process-n1", "container-n0", "container-n1", "mapped"];

#[test]
fn processes_and_containers_reach_each_other_on_any_node() {
    let mut cluster = Cluster::for_names(2);
    for host in &cluster.hosts {
        // The bridges of Docker keep 1,500 bytes.
        host.netns.sh("ip link set eth0 mtu 1280");
        deny_incoming(host, &[PORT, TUNNEL_PORT]);
    }
    cluster.start_docker(&[0, 1]);
    cluster.hosts[0].environment.push(("MINIJOB_ALLOW_ROOT".into(), "true".into()));
    cluster.bootstrap();
    let (container, on_host_network) = (cluster.caller(0), cluster.caller(0));
    let process = deploy_with_caller(
        &cluster,
        &[
            container.job("container", Driver::Container, ""),
            on_host_network.job("host-network", Driver::Container, "docker: {network: host}"),
            jobs::server("process-n0", "node: n0"),
            jobs::server("process-n1", "node: n1"),
            jobs::container("container-n0", "node: n0"),
            jobs::container("container-n1", "node: n1"),
            jobs::container("mapped", "node: n1\nports: {main: {to: 80}}"),
        ],
    );
    for caller in [&process, &container, &on_host_network] {
        assert_survives_invalid_packets(&cluster, caller);
        for job in SERVERS {
            assert_eq!(caller.reach(&format!("{job}:80")).group, format!("default/{job}/{job}"));
            assert_unreachable(caller, &format!("{job}:81"));
        }
        assert_resolvers_work(caller, "container-n1");
        assert_search_finds(caller, "192.0.2.10");
    }
    let docker = cluster.hosts[1].docker().call("GET /containers/json", &json!(null)).expect("a list");
    let is_published = |one: &&serde_json::Value| one["Ports"].to_string().contains("PublicPort");
    assert_eq!(docker.as_array().expect("a list").iter().filter(is_published).count(), 1, "only `mapped`");

    // moby/libnetwork#2661: large packets vanish on a link with a small MTU.
    container.run("probe bulk container-n1 80 100000000").expect("100 MB pass in both directions");
    first_connection_of_a_task_succeeds(&cluster);
    super::outages::crash_of_the_network_process_stops_no_task(&cluster, &[&process, &container], "mapped");

    // psviderski/uncloud#134. Docker does not change the search domains of a running container.
    cluster.hosts[0].set_resolver(&address(0), "lab.example");
    let later = cluster.caller(0);
    cluster.deploy(&[later.job("later", Driver::Container, "")]);
    assert_search_finds(&later, "192.0.2.11");

    // This check comes last, because Docker cannot publish a port after it has lost its own rules.
    super::outages::firewall_reload_is_repaired(&cluster, &[&process, &container], "container-n1:80");
}

/// Many programs exit if their database is not reachable in their first moment.
fn first_connection_of_a_task_succeeds(cluster: &Cluster) {
    let job = |(name, driver)| {
        let task = jobs::probe(driver, "get, container-n1, '80'");
        format!(
            "name: {name}\ntype: batch\ncount: 2\n{task}\nrestart: {{attempts: 0}}\nreschedule: {{attempts: 0}}"
        )
    };
    cluster.deploy(&[("first-process", Driver::Process), ("first-container", Driver::Container)].map(job));
    for name in ["first-process", "first-container"] {
        let status =
            cluster.wait_job(name, "it has ended", |status| support::cluster::live(status).count() == 0);
        let mut allocs = status["allocs"].as_array().expect("a list").iter();
        assert!(allocs.all(|alloc| alloc["state"] == "complete"), "{:?}", cluster.run(&["logs", name]));
    }
}

/// The client is Consul's CLI with Go's own resolver, and the server is a web server with one key.
#[test]
fn go_programs_resolve_names() {
    let mut cluster = Cluster::for_names(1);
    cluster.start_docker(&[0]);
    let consul = peer("consul");
    fs::copy(&consul, cluster.bin_dir().join("consul")).expect("copy Consul");
    cluster.hosts[0].docker().image_with("names/go:1", &json!({}), |root: &Path| {
        copy_with_libraries(root, &[&consul.to_string_lossy()]);
        std::os::unix::fs::symlink(&consul, root.join("bin/consul")).expect("writable");
        fs::copy(cluster.bin_dir().join("probe"), root.join("bin/probe")).expect("copy the probe");
    });
    cluster.bootstrap();
    let script = r#"mkdir -p /tmp/v1/kv; echo '[\"found\"]' >/tmp/v1/kv/key; exec httpd -f -h /tmp -p 80"#;
    let web = format!("name: web\nimage: {IMAGE}\nargs: [sh, -c, \"{script}\"]\n{SMALL}");
    let container = cluster.caller(0);
    let job = container.job("container", Driver::Container, "").replace(IMAGE, "names/go:1");
    let process = deploy_with_caller(&cluster, &[web, job]);
    for caller in [&process, &container] {
        for name in ["web", "web.default.internal", "web-0"] {
            wait_for_key(caller, name);
        }
    }
}

/// Checks the simulation of a power cut, which must leave nothing of a container that still had an open connection.
#[test]
#[ignore = "one minute: tests/run --long faults"]
fn download_after_a_power_cut_is_not_disturbed_by_the_previous_container() {
    let mut cluster = Cluster::for_names(2);
    cluster.start_docker(&[1]);
    cluster.bootstrap();
    let (source, container) = (cluster.caller(0), cluster.caller(1));
    cluster.deploy(&[
        source.job("source", Driver::Process, ""),
        container.job("container", Driver::Container, ""),
    ]);

    let mut direct = container.start(&format!(
        "(echo 'echo open'; sleep 1000) | busybox nc {} {}",
        cluster.hosts[0].address(),
        source.port
    ));
    assert_eq!(direct.line().as_deref(), Ok("open"));

    // The killed container would retransmit after 13 seconds, and again after 26, which is during the download.
    cluster.cut_power(&[1]);
    std::thread::sleep(Duration::from_secs(15));
    cluster.power_on(1);
    cluster.hosts[1].docker().ensure_running();
    cluster.start_agent(1);

    let request = "timeout 20 sh -c \"while echo; do sleep 0.005; done\"; echo end; exit";
    let download = format!("echo '{request}' | timeout 40 busybox nc source {} | tail -n 1", source.port);
    container.wait_for("busybox nslookup source >/dev/null", Ok(""));
    assert_eq!(container.run(&download).as_deref(), Ok("end"));
}

fn wait_for_key(caller: &Caller, name: &str) {
    caller.wait_for(&format!("GODEBUG=netdns=go consul kv get -http-addr={name}:80 -keys key"), Ok("found"));
}

/// Lets conntrack find one packet invalid in each direction, as it does with a packet outside the TCP window.
fn assert_survives_invalid_packets(cluster: &Cluster, caller: &Caller) {
    const TCP_FLAGS: &str = "@th,104,8";
    const SYN_FIN: u8 = 0x03;
    const PSH_ACK: u8 = 0x18;
    // The line of `echo` has five bytes, after 52 bytes of headers.
    const FIRST_ECHO: &str = "meta l4proto tcp meta length 57 numgen inc mod 1000 0";

    let netns = &cluster.hosts[0].netns;
    let mut connection = caller.open("process-n1:80", |_| true);
    for direction in ["tcp dport 80", "tcp sport 4654"] {
        // Only conntrack, which has the priority -200, sees the wrong flags.
        for hook in ["prerouting", "output"] {
            netns.sh(&format!(
                "nft 'add table ip spoil
                 add chain ip spoil before_{hook} {{ type filter hook {hook} priority -250; }}
                 add chain ip spoil after_{hook} {{ type filter hook {hook} priority -150; }}
                 add rule ip spoil before_{hook} {direction} {FIRST_ECHO} {TCP_FLAGS} set {SYN_FIN}
                 add rule ip spoil after_{hook} {direction} {TCP_FLAGS} {SYN_FIN} counter {TCP_FLAGS} set {PSH_ACK}'"
            ));
        }

        assert_eq!(connection.echo(), Ok(()), "{direction}");
        let rules = netns.sh("nft list table ip spoil && nft delete table ip spoil");
        assert!(rules.contains("packets 1 "), "{rules}");
    }
}
