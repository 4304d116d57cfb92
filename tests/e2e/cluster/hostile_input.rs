use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde_json::json;
use support::cluster::Cluster;
use support::process::{is_alive, raise_open_file_limit};
use support::wait::until;

use support::http;

/// Maximum growth of the server's memory in bytes under any hostile input.
const MAX_MEMORY_GROWTH: u64 = 64 << 20;

/// Maximum response time during an attack.
const MAX_LATENCY: Duration = Duration::from_secs(2);

/// Hostile input uses bounded memory, and the server keeps responding.
#[test]
fn garbage_input_does_not_affect_the_server() {
    with_monitored_server(|cluster| {
        let noise: Vec<u8> = (0..1u32 << 20).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".as_slice();
        let giant_frame = [preface, &[0xff, 0xff, 0xff, 0, 0, 0, 0, 0, 1], &noise].concat();
        let endless_header = [b"GET / HTTP/1.1\r\nX: ".as_slice(), &vec![b'x'; 4 << 20]].concat();
        let cases = [
            noise.clone(),
            [preface, &noise].concat(),
            giant_frame,
            endless_header,
            vec![0x16, 3, 1, 2, 0, 1, 0],
        ];
        for bytes in cases.iter().cycle().take(50) {
            let Ok(mut stream) = TcpStream::connect(cluster.addr()) else { continue };
            stream.set_write_timeout(Some(Duration::from_millis(200))).expect("a timeout");
            stream.write_all(bytes).ok();
        }
    });
}

/// A 1 GiB body is rejected once the size limit is reached, with or without `Content-Length` and with or
/// without a token.
#[test]
fn oversized_body_is_rejected_early() {
    with_monitored_server(|cluster| {
        let token = format!("Authorization: Bearer {}\r\n", cluster.token());
        for (bearer, length) in [(&*token, true), (&token, false), ("", true), ("", false)] {
            let (sent, answer) = send_gigabyte(cluster.addr(), bearer, length);
            let expected = if bearer.is_empty() { " 401 " } else { " 413 " };
            // Most of the bytes that were sent are still in the socket buffers.
            assert!(sent < 32 << 20, "{sent} bytes were accepted");
            assert!(answer.is_empty() || answer.contains(expected), "{answer}");
        }
    });
}

/// Sends up to 1 GiB. Returns the number of bytes sent and the start of the response.
fn send_gigabyte(addr: &str, bearer: &str, with_content_length: bool) -> (u64, String) {
    let mut stream = TcpStream::connect(addr).expect("the server is listening");
    stream.set_write_timeout(Some(Duration::from_secs(5))).expect("a timeout");
    stream.set_read_timeout(Some(Duration::from_secs(5))).expect("a timeout");
    let framing =
        if with_content_length { "Content-Length: 1073741824" } else { "Transfer-Encoding: chunked" };
    let head = format!(
        "POST /v1/jobs HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n{bearer}{framing}\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).expect("the headers are sent");
    let mut chunk = vec![b'x'; 64 << 10];
    if !with_content_length {
        chunk = [b"10000\r\n".as_slice(), &chunk, b"\r\n"].concat();
    }
    let mut sent = 0;
    while sent < 1 << 30 && stream.write_all(&chunk).is_ok() {
        sent += chunk.len() as u64;
    }
    let mut answer = [0; 200];
    let count = stream.read(&mut answer).unwrap_or(0);
    (sent, String::from_utf8_lossy(&answer[..count]).into_owned())
}

/// Idle connections are closed, and other clients are served in the meantime.
#[test]
fn idle_connections_do_not_block_clients() {
    with_monitored_server(|cluster| {
        raise_open_file_limit();

        // Connect in parallel, because each sequential connection would wait for the previous one.
        let connect = || {
            (0..50)
                .map(|_| TcpStream::connect(cluster.addr()).expect("the server is listening"))
                .collect::<Vec<_>>()
        };
        let idle: Vec<TcpStream> = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..30).map(|_| scope.spawn(connect)).collect();
            threads.into_iter().flat_map(|part| part.join().expect("the thread does not panic")).collect()
        });
        assert_eq!(idle.len(), 1_500);
        until(Duration::from_secs(30), "all connections are closed", || {
            let open = idle.iter().filter(|stream| is_open(stream)).count();
            if open == 0 { Ok(()) } else { Err(format!("{open} are open")) }
        });
    });
}

fn is_open(mut stream: &TcpStream) -> bool {
    stream.set_nonblocking(true).expect("a socket");
    matches!(stream.read(&mut [0]), Err(error) if error.kind() == std::io::ErrorKind::WouldBlock)
}

/// Connections that send their headers one byte at a time are closed too.
#[test]
fn slow_headers_do_not_block_clients() {
    with_monitored_server(|cluster| {
        let mut slow: Vec<TcpStream> =
            (0..300).filter_map(|_| TcpStream::connect(cluster.addr()).ok()).collect();
        let head =
            b"GET /health HTTP/1.1\r\nHost: localhost\r\nX-Slow: ".iter().chain(std::iter::repeat(&b'x'));
        let mut head = head.copied();
        until(Duration::from_secs(20), "all connections are closed", || {
            let byte = [head.next().expect("the iterator is infinite")];
            slow.retain(|mut stream| is_open(stream) && stream.write_all(&byte).is_ok());
            std::thread::sleep(Duration::from_millis(100));
            if slow.is_empty() { Ok(()) } else { Err(format!("{} are open", slow.len())) }
        });
    });
}

/// Job files that expand to billions of values and deeply nested documents are rejected quickly.
#[test]
fn yaml_and_json_bombs_are_rejected() {
    with_monitored_server(|cluster| {
        let mut bomb = "a0: &a0 [lol, lol, lol, lol, lol, lol, lol, lol, lol]\n".to_owned();
        for level in 1..40 {
            let before = format!("*a{}", level - 1);
            bomb += &format!("a{level}: &a{level} [{}]\n", [&*before; 9].join(", "));
        }
        let env: String = (0..40).map(|level| format!("  A{level}: *a{level}\n")).collect();
        let merged = (1..40).fold("x0: &x0 {a: b}\n".to_owned(), |text, level| {
            let before = format!("*x{}", level - 1);
            text + &format!(
                "x{level}: &x{level} {{<<: [{}], k{level}: {before}}}\n",
                [&*before; 9].join(", ")
            )
        });
        let files = [
            bomb.clone() + "name: bomb\ncommand: /bin/true\nargs: *a39\n",
            bomb + "name: bomb\ncommand: /bin/true\nenv:\n" + &env,
            merged + "name: bomb\ncommand: /bin/true\nmeta: *x39\n",
            "[".repeat(500_000),
            "{a: ".repeat(100_000),
            "- ".repeat(500_000),
            (0..1_000).map(|depth| " ".repeat(depth) + "a:\n").collect(),
            "name: &a [*a]\n".to_owned(),
            "&a ".repeat(300_000),
        ];
        let bodies = files.iter().map(|file| json!({ "job_file": file }).to_string());
        let nested = [
            "[".repeat(1_000_000),
            format!("{{\"job_file\":{}", "[".repeat(1_000_000)),
            "{\"a\":".repeat(300_000),
        ];
        for body in bodies.chain(nested) {
            let begin = Instant::now();
            let answer = http::request(
                cluster.addr(),
                "POST /v1/jobs",
                &cluster.token(),
                &body,
                Duration::from_secs(10),
            );
            let prefix: String = body.chars().take(60).collect();
            let answer = answer.unwrap_or_else(|error| panic!("{error}: {prefix}"));
            assert_eq!(
                (answer.status, &answer.json()["kind"]),
                (400, &json!("invalid")),
                "{prefix}: {answer:?}"
            );
            assert!(answer.body.len() < 64 << 10, "{prefix}: the response has {} bytes", answer.body.len());
            assert!(begin.elapsed() < MAX_LATENCY, "{prefix}: it took {:?}", begin.elapsed());
        }
    });
}

/// Runs `attack` against a server, and checks the server's health and memory use during the attack and
/// shortly after it.
fn with_monitored_server(attack: impl FnOnce(&Cluster)) {
    let cluster = Cluster::start(1);
    let (addr, pid) = (cluster.addr().to_owned(), cluster.server_pid());
    let before = support::process::anonymous_memory(pid).expect("the server is running");
    let (done, peak_memory, probes) = (AtomicBool::new(false), AtomicU64::new(0), AtomicU64::new(0));
    std::thread::scope(|scope| {
        let monitor = scope.spawn(|| {
            let mut failures = Vec::new();
            while !done.load(Ordering::Relaxed) {
                if let Err(error) = probe_health(&addr) {
                    failures.push(error);
                }
                probes.fetch_add(1, Ordering::Relaxed);
                peak_memory
                    .fetch_max(support::process::anonymous_memory(pid).unwrap_or(0), Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(10));
            }
            failures
        });
        let attacked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| attack(&cluster)));
        let probes_during_attack = probes.load(Ordering::Relaxed);
        until(Duration::from_secs(20), "more health probes have run", || {
            let more = probes.load(Ordering::Relaxed) - probes_during_attack;
            if more > 3 { Ok(()) } else { Err(format!("{more} probes")) }
        });
        done.store(true, Ordering::Relaxed);
        let failures = monitor.join().expect("the monitor does not panic");
        if let Err(panic) = attacked {
            std::panic::resume_unwind(panic);
        }
        assert!(failures.is_empty(), "{} of {probes:?} health probes failed: {failures:?}", failures.len());
    });
    assert!(is_alive(pid), "the server is dead");
    let grown = peak_memory.load(Ordering::Relaxed).saturating_sub(before);
    assert!(grown < MAX_MEMORY_GROWTH, "memory grew by {grown} bytes from {before}");
    cluster.wait_for_nodes(1);
}

fn probe_health(addr: &str) -> Result<(), String> {
    let begin = Instant::now();
    let answer = http::request(addr, "GET /health", "", "", Duration::from_secs(10));
    match (answer, begin.elapsed()) {
        (Ok(answer), elapsed) if answer.status == 200 && elapsed < MAX_LATENCY => Ok(()),
        (answer, elapsed) => Err(format!("after {elapsed:?}: {answer:?}")),
    }
}
