//! Requests and WebSockets while jobs are deployed and parts of minijob fail.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use faults::cluster::{Cluster, LONG_TIMEOUT};
use faults::ingress::WILDCARD_TLS;
use faults::services::jobs;
use nix::sys::signal::Signal;
use support::load::Load;
use support::process::signal;
use support::wait::until;

use super::{read_until, send, start_pair};

fn open_websocket(cluster: &Cluster, host: &str) -> TcpStream {
    let headers = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: a";
    let mut socket = send(cluster, format!("GET /socket HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n\r\n"));
    assert!(read_until(&mut socket, "\x02hi").starts_with("HTTP/1.1 101"));
    socket
}

fn assert_echoes(socket: &mut TcpStream) {
    socket.write_all(b"ping").expect("the connection is open");
    read_until(socket, "ping");
}

/// caddyserver/caddy#7222
#[test]
fn no_request_fails_during_a_stop_first_deployment_and_an_upgrade() {
    let mut cluster = start_pair(|cluster| cluster.hosts[0].install("old"));
    let [first, second] = [1, 2].map(|version| {
        let more = format!("node: n1\n{}", jobs::version(version, ""));
        cluster
            .web_job("shop", "{host: shop.example.com, tls: none}", &more)
            .replace("{}}", "{static: 8080}}")
    });
    let routes = format!("{{host: chat.example.com, tls: none}}, {{host: tls.example.com, {WILDCARD_TLS}}}");
    cluster.deploy(&[first, cluster.web_job("chat", &routes, "node: n1")]);
    let mut socket = open_websocket(&cluster, "chat.example.com");
    let ingress = format!("{}:80", cluster.hosts[0].address());
    let load = cluster.net.admin_netns().within(|| Load::start(&ingress, "shop.example.com"));
    cluster.deploy(&[second]);
    assert_echoes(&mut socket);

    let old = cluster.hosts[0].ingress_pids()[0];
    let status = std::fs::read_to_string(format!("/proc/{old}/status")).expect("readable");
    assert!(!status.contains("Uid:\t0") && status.contains("CapPrm:\t0000000000000000"), "{status}");
    cluster.hosts[0].install("new");
    cluster.stop_agent(0, Signal::SIGTERM);
    cluster.start_agent(0);
    until(LONG_TIMEOUT, "the ingress is upgraded", || {
        let log =
            std::fs::read_to_string(cluster.hosts[0].dir().join("agent/ingress/log")).expect("readable");
        if log.contains("a new process has taken over") { Ok(()) } else { Err(log) }
    });
    cluster.kill_server(0);
    cluster.kill_agent(0);
    assert_echoes(&mut socket);
    drop(socket);
    until(LONG_TIMEOUT, "the old process exits", || match cluster.hosts[0].ingress_pids()[..] {
        [new] if new != old => Ok(()),
        ref all => Err(format!("{all:?}")),
    });
    std::thread::sleep(Duration::from_secs(2));
    let report = load.finish();
    assert!(report.failed == 0 && report.pages.keys().eq(["1", "2"]), "{report:?}");

    // HTTPS returns after a reboot and after a crash, although no server runs.
    cluster.kill_host(0);
    cluster.power_on(0);
    cluster.start_agent(0);
    cluster.wait_page(0, &["https://tls.example.com/"]);
    signal(cluster.hosts[0].ingress_pids()[0], Signal::SIGKILL);
    cluster.wait_page(0, &["https://tls.example.com/"]);
}

#[test]
fn old_copy_serves_while_a_version_with_a_renamed_port_fails() {
    let cluster = start_pair(|_| {});
    let job = |version| {
        cluster.web_job(
            "shop",
            "{host: shop.example.com, tls: none}",
            &jobs::version(version, "canary: 1, auto_revert: false"),
        )
    };
    cluster.deploy(&[job(1)]);
    // The second route shows when the ingress has the new version.
    let broken = job(2).replace("http", "web").replace("backend.py", "missing.py");
    let broken = broken.replace(
        "routes: [",
        "routes: [{host: www.example.com, tls: none, redirect: 'http://shop.example.com'}, ",
    );
    std::fs::write(cluster.file("broken.yml"), broken).expect("writable");
    cluster.run_ok(&["run", "--detach", &cluster.file("broken.yml")]);
    assert_eq!(cluster.wait_page(0, &["-L", "-m", "5", "http://www.example.com/"]), "1");
}

#[test]
fn purged_ingress_node_stops_serving() {
    let mut cluster = faults::cluster::Cluster::start_for_names(2);
    cluster.run_ok(&["ingress", "enable", "n1"]);
    cluster.kill_agent(1);
    until(LONG_TIMEOUT, "n1 is purged", || {
        let output = cluster.run(&["node", "purge", "n1"]);
        if output.code == 0 { Ok(()) } else { Err(output.stderr) }
    });
    assert_eq!(cluster.hosts[1].ingress_pids().len(), 1);
    cluster.start_agent(1);
    until(LONG_TIMEOUT, "the ingress process exits", || match cluster.hosts[1].ingress_pids()[..] {
        [] => Ok(()),
        ref all => Err(format!("{all:?}")),
    });
}

#[test]
#[ignore = "waits until requests are no longer held"]
fn dead_node_is_skipped_and_a_long_outage_is_answered_at_once() {
    let mut cluster = start_pair(|_| {});
    let jobs = [("shop", "type: system"), ("chat", "node: n1")];
    cluster.deploy(&jobs.map(|(name, more)| {
        cluster.web_job(name, &format!("{{host: {name}.example.com, tls: none}}"), more)
    }));
    let mut socket = open_websocket(&cluster, "chat.example.com");
    let shop = |cluster: &Cluster| {
        (0..6).for_each(|_| assert_eq!(cluster.curl(0, &["http://shop.example.com/"]), Ok("0".into())))
    };
    shop(&cluster);
    cluster.kill_server(0);
    cluster.kill_host(1);
    shop(&cluster);
    assert_eq!(std::io::copy(&mut socket, &mut std::io::sink()).ok(), Some(0), "the WebSocket is closed");
    let [first, second] = [(); 2].map(|()| {
        let started = Instant::now();
        assert_eq!(cluster.curl(0, &["http://chat.example.com/"]), Err("503".to_owned()));
        started.elapsed().as_secs()
    });
    assert!(first > 10 && second < 5, "{first} s, {second} s");
}
