//! Hostile clients.

use std::io::Read as _;
use std::net::TcpStream;

use faults::cluster::Cluster;
use support::process::raise_open_file_limit;

use super::{read_until, send, start_pair};

const HOST: &str = "Host: shop.example.com\r\n";

fn start() -> Cluster {
    let cluster = start_pair(|_| {});
    let routes = "{host: shop.example.com, tls: none}, {host: shop.example.com, path: /admin, allow_ips: [192.0.2.1], tls: none}";
    let other = cluster.web_job("other", "{host: other.example.com, tls: none}", "");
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

/// Returns an HTTP/2 connection preface, and requests that are each reset at once (CVE-2023-44487).
fn rapid_resets() -> Vec<u8> {
    let frame = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
        [&[0, 0, payload.len() as u8, kind, flags], &stream.to_be_bytes()[..], payload].concat()
    };
    let get = b"\x82\x86\x84\x01\x10shop.example.com";
    let streams =
        (1..20_000).step_by(2).flat_map(|id| [frame(1, 5, id, get), frame(3, 0, id, &[0, 0, 0, 8])]);
    [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), frame(4, 0, 0, &[])]
        .into_iter()
        .chain(streams)
        .flatten()
        .collect()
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
        assert_eq!(cluster.curl(0, &["-m", "10", "http://other.example.com/"]), Ok("0".to_owned()));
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
