//! Malformed and malicious input must be cheap to reject and must not affect other clients.

use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::rig::{Rig, TIMEOUT};
use crate::api::HTTP_BODY_BYTES;
use crate::api::serve::AUTH_TIMEOUT;
use crate::api::serve::UNAUTHENTICATED_CLOSE_TIMEOUT;
use crate::limits::MAX_UNAUTHENTICATED;
use crate::testing::flood::until;

async fn assert_still_serving(rig: &Rig) {
    assert_eq!(rig.request("GET /v1/jobs").await.status, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_input_does_not_affect_the_server() {
    let rig = Rig::leading().await;
    let noise: Vec<u8> = (0..100_000u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    let endless_head = format!("GET / HTTP/1.1\r\nX: {}", "x".repeat(1 << 20));
    let many = format!("GET / HTTP/1.1\r\n{}\r\n", "A: b\r\n".repeat(5000));
    let h2 = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".as_slice(), &noise].concat();
    let cases: [&[u8]; 7] = [
        &noise,
        b"\0\0\0\0",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
        endless_head.as_bytes(),
        many.as_bytes(),
        &h2,
        b"GET /v1/jobs HTTP/1.1\r\nHost: localhost\r\nContent-Length: -1\r\n\r\n",
    ];
    for (number, bytes) in cases.into_iter().enumerate() {
        let response = rig.raw(bytes).await;
        assert!(!response.contains(" 200 "), "case {number}: {response}");
    }
    assert_still_serving(&rig).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_body_is_rejected() {
    let rig = Rig::leading().await;
    let body = json!({ "job_file": "x".repeat(HTTP_BODY_BYTES) });
    let response = rig.post("/v1/jobs", &body).await;
    assert_eq!(
        (response.status, response.json()["kind"].as_str()),
        (413, Some("too_large")),
        "{}",
        response.head
    );
    assert_still_serving(&rig).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unauthenticated_connection_is_closed_after_timeout() {
    let rig = Rig::leading().await;
    let limit = AUTH_TIMEOUT + UNAUTHENTICATED_CLOSE_TIMEOUT + Duration::from_secs(4);
    let silence = |first: &'static [u8]| {
        let addr = rig.addr;
        async move {
            let mut stream = TcpStream::connect(addr).await.unwrap();
            stream.write_all(first).await.unwrap();
            let since = Instant::now();
            let mut rest = Vec::new();
            timeout(TIMEOUT, stream.read_to_end(&mut rest)).await.expect("an end").ok();
            since.elapsed()
        }
    };
    let health = b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let elapsed = tokio::join!(
        silence(b""),
        silence(b"G"),
        silence(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"),
        silence(health)
    );
    for elapsed in [elapsed.0, elapsed.1, elapsed.2, elapsed.3] {
        assert!(elapsed < limit, "{elapsed:?}");
    }
    assert_still_serving(&rig).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn authenticated_connection_survives_unauthenticated_flood() {
    // This process has both ends of every connection, which can exceed the usual soft limit of 1,024.
    let hard = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: hard, maximum: hard }).unwrap();

    let rig = Rig::leading().await;
    let mut authenticated = TcpStream::connect(rig.addr).await.unwrap();
    let revision = rig.cluster.snapshot().revision.0;
    let wait = (AUTH_TIMEOUT + UNAUTHENTICATED_CLOSE_TIMEOUT).as_secs() + 2;
    let head = format!(
        "GET /v1/jobs?wait={wait}s&revision={revision} HTTP/1.1\r\nHost: localhost\r\n{}\r\n\r\n",
        rig.bearer()
    );
    authenticated.write_all(head.as_bytes()).await.unwrap();
    until(|| rig.cluster.limits().clients.connections.used() == 1).await;
    let mut unauthenticated = Vec::new();
    for _ in 0..MAX_UNAUTHENTICATED / 2 + 1 {
        unauthenticated.push(TcpStream::connect(rig.addr).await.unwrap());
    }
    assert_still_serving(&rig).await;
    let mut response = [0; 15];
    timeout(TIMEOUT, authenticated.read_exact(&mut response)).await.expect("an answer").unwrap();
    assert_eq!(&response, b"HTTP/1.1 200 OK", "the blocking read outlasts the authentication timeout");
}
