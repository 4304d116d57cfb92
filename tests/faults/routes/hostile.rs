//! Hostile clients.

use std::io::Read as _;
use std::net::{TcpListener, TcpStream};
use std::time::Instant;

use faults::cluster::Cluster;
use faults::services::jobs::{Driver, SMALL};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::BindToDevice;
use support::process::raise_open_file_limit;

use super::{read_until, send, start_pair};

const HOST: &str = "Host: shop.example.com\r\n";

fn start() -> Cluster {
    let cluster = start_pair(|_| {});
    let routes = "{host: shop.example.com, tls: none}, {host: shop.example.com, path: /admin, allow_ips: [192.0.2.1], tls: none}";
    let other = cluster.web_job("other", "{host: other.example.com, tls: none}", "node: n1");
    cluster.deploy(&[cluster.web_job("shop", routes, "node: n0"), other]);
    cluster
}

#[test]
fn malformed_requests_get_past_no_rule() {
    let cluster = start();
    let hidden = format!("GET /admin HTTP/1.1\r\n{HOST}\r\n");
    let post =
        |headers: &str, body: &str| format!("POST /echo HTTP/1.1\r\n{HOST}{headers}\r\n\r\n{body}{hidden}");
    let length = format!("Content-Length: {}", hidden.len());
    for (request, status) in [
        (post(&format!("{length}\r\nTransfer-Encoding: chunked"), "0\r\n\r\n"), "200"),
        (post(&format!("{length}\r\nConnection: content-length"), ""), "200"),
        (post(&format!("{length}\r\nContent-Length: 0"), ""), "400"),
        (post("Transfer-Encoding: gzip, chunked", "0\r\n\r\n"), "400"),
        (post("Transfer-Encoding : chunked", "0\r\n\r\n"), "400"),
        (post("Transfer-Encoding: chunked", "x\r\n"), "400"),
        (post("Connection: Upgrade\r\nUpgrade: h2c", ""), "200"),
        (post("Host: other.example.com", ""), "400"),
        (post(&format!("Cookie: {}", "a".repeat(200_000)), ""), "431"),
        ("GET http://shop.example.com/admin HTTP/1.1\r\nHost: other.example.com\r\n\r\n".to_owned(), "403"),
        (format!("CONNECT shop.example.com:80 HTTP/1.1\r\n{HOST}\r\n"), "400"),
    ] {
        let line = read_until(&mut send(&cluster, &request), "\r\n");
        assert!(line.contains(status), "{request:.200}: {line}");
    }
    cluster.curl(0, &["http://shop.example.com/last"]).expect("the route works");
    let log = cluster.wait_output(&["logs", "shop"], &["GET /last"]);
    assert!(!log.contains("/admin"), "{log}");
}

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&[0, 0, payload.len() as u8, kind, flags], &stream.to_be_bytes()[..], payload].concat()
}

/// Returns the start of an HTTP/2 connection with requests that are each reset at once (CVE-2023-44487).
fn rapid_resets() -> Vec<u8> {
    let get = b"\x82\x86\x84\x01\x10shop.example.com";
    let streams =
        (1..20_000).step_by(2).flat_map(|id| [frame(1, 5, id, get), frame(3, 0, id, &[0, 0, 0, 8])]);
    [PREFACE.to_vec(), frame(4, 0, 0, &[])].into_iter().chain(streams).flatten().collect()
}

/// Returns the start of an HTTP/2 connection with a window of 0, and 128 requests for an endless response.
fn stalled_streams() -> Vec<u8> {
    let get = b"\x82\x86\x04\x07/events\x01\x11other.example.com";
    let streams = (1..256).step_by(2).map(|id| frame(1, 5, id, get));
    [PREFACE.to_vec(), frame(4, 0, 0, &[0, 4, 0, 0, 0, 0])].into_iter().chain(streams).flatten().collect()
}

/// Returns the body of a page, as a client with the address of `n1` gets it.
fn visit_from_elsewhere(cluster: &Cluster, host: &str) -> String {
    let ingress = cluster.hosts[0].address();
    cluster.hosts[1].netns.sh(&format!("curl -sS --noproxy '*' -m 60 -H 'Host: {host}' http://{ingress}/"))
}

#[test]
fn client_with_stalled_streams_leaves_room_for_other_visitors_and_for_service_names() {
    let cluster = start();
    let caller = cluster.caller(0);
    cluster.deploy(&[caller.job("client", Driver::Process, "")]);
    let port = cluster.status("other").expect("the status")["allocs"][0]["ports"]["http"].clone();

    let _stalled: Vec<TcpStream> = (0..20).map(|_| send(&cluster, stalled_streams())).collect();
    cluster.wait_output(&["node", "status", "n0"], &["ingress requests by client"]);

    assert_eq!(visit_from_elsewhere(&cluster, "other.example.com"), "0");
    assert_eq!(visit_from_elsewhere(&cluster, "shop.example.com"), "0");
    assert_eq!(caller.run(&format!("curl -sS -m 60 -w '\\n' http://other:{port}/")).as_deref(), Ok("0"));
}

#[test]
#[ignore = "opens 10,000 connections, and waits for their timeouts"]
fn floods_of_slow_clients_and_resets_starve_no_route() {
    let cluster = start();
    raise_open_file_limit();
    let pids = cluster.hosts[0].ingress_pids();
    let upload = format!("POST /echo HTTP/1.1\r\n{HOST}Content-Length: 100\r\n\r\na");
    let start_of = |number| match number % 20 {
        0 => upload.as_str(),
        1..10 => "GET / HTTP/1.1\r\nHo",
        _ => "",
    };
    let slow: Vec<TcpStream> = (0..10_000).map(|number| send(&cluster, start_of(number))).collect();
    for _ in 0..20 {
        let _resets = send(&cluster, rapid_resets());
        let started = Instant::now();
        assert_eq!(visit_from_elsewhere(&cluster, "other.example.com"), "0");
        assert!(started.elapsed().as_secs() < 10);
    }
    let memory = support::process::anonymous_memory(pids[0]).expect("the process runs");
    assert!(memory < 300 << 20, "{memory} bytes");
    for mut socket in slow {
        let ended = socket.read_to_end(&mut Vec::new());
        assert!(
            !ended.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock),
            "a slow client stays"
        );
    }
    assert_eq!(cluster.hosts[0].ingress_pids(), pids);
}

#[test]
fn program_on_loopback_gets_no_request_for_the_same_port_of_a_task() {
    let cluster = start_pair(|_| {});

    // The ingress process connects to the first copy itself, and the network process to the second.
    for host in &cluster.hosts {
        let (name, address) = (host.node(), host.address());
        let route = format!("{{host: {name}.example.com, tls: none}}");
        cluster.deploy(&[cluster.web_job(
            &name,
            &route,
            &format!("node: {name}\nenv: {{ADDRESS: {address}}}"),
        )]);

        // This listener never answers.
        let port = cluster.status(&name).expect("the status")["allocs"][0]["ports"]["http"].clone();
        let thief =
            host.netns.within(|| TcpListener::bind(format!("127.0.0.1:{port}"))).expect("a free port");
        let visit = || cluster.curl(0, &["-m", "20", &format!("http://{name}.example.com/too-large")]);
        assert_eq!(visit(), Err("413".to_owned()));

        // That page closes its connection, so the ingress must open another.
        setsockopt(&thief, BindToDevice, &"lo".into()).expect("the interface exists");
        assert_eq!(visit(), Err("413".to_owned()));
    }
}

#[test]
fn response_arrives_although_the_application_refuses_the_rest_of_an_upload() {
    let cluster = start();
    let file = cluster.file("upload");
    std::fs::write(&file, vec![0; 4 << 20]).expect("writable");

    for host in ["shop", "other"].repeat(60) {
        let url = format!("http://{host}.example.com/too-large");
        assert_eq!(cluster.curl(0, &["-H", "Expect:", "-T", &file, &url]), Err("413".to_owned()), "{host}");
    }
}

#[test]
fn job_gets_the_port_of_the_ingress_only_after_that_is_disabled() {
    let cluster = start_pair(|_| {});
    let file = cluster.file("thief.yml");
    let job = format!(
        "name: thief\ncommand: sleep\nargs: [1000]\nnode: n0\nports: {{http: {{static: 80}}}}\n{SMALL}"
    );
    std::fs::write(&file, job).expect("writable");

    cluster.run_ok(&["run", "--detach", &file]);
    cluster.wait_output(&["why", "thief"], &["the ingress on n0 has port 80"]);

    cluster.run_ok(&["ingress", "disable", "n0"]);
    cluster.wait_job("thief", "it runs", |status| status["allocs"][0]["state"] == "running");
}
