//! Tests of one route with one copy. The client and the copy use in-memory streams, and the time is paused.

mod options;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use client_core::names::{LocalAlloc, LocalPort};
use hyper::Version;
use proto::catalog::{Change, CopyEntry, GroupEntry, GroupKey};
use proto::ids::{AllocId, JobKey, NodeId};
use proto::ingress::{Config, RouteEntry};
use proto::model::{Route, RouteTls};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep, timeout};

use super::backends::Sender;
use super::connection::{BUFFER_BYTES, Peer};
use super::{AccessLog, Ingress, Spool};
use crate::proxy::Proxy;
use crate::tables::Tables;

const NODE: NodeId = NodeId(1);
const COPY: AllocId = AllocId(7);
const PORT: &str = "http";
const SECOND: Duration = Duration::from_secs(1);
const ROUTE_TIMEOUT: Duration = Duration::from_secs(5);
/// Bounds every wait that is expected to end.
const WAIT_LIMIT: Duration = Duration::from_secs(300);

const GET: &str = "GET /cart?token=secret HTTP/1.1\r\nHost: shop.example\r\nConnection: close\r\n\r\n";
/// The header of a request with three bytes of body.
const POST: &str =
    "POST /cart HTTP/1.1\r\nHost: shop.example\r\nConnection: close\r\nContent-Length: 3\r\n\r\n";
const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

struct Fixture {
    ingress: Arc<Ingress>,
    log: Receiver<Vec<u8>>,
    _uploads: tempfile::TempDir,
}

impl Fixture {
    /// Starts an ingress whose copy is ready, but accepts no new connections.
    async fn start() -> Self {
        Self::with(|_| {}).await
    }

    async fn with(configure: impl FnOnce(&mut Route)) -> Self {
        let tables = Arc::new(Tables::new(NODE));
        tables.change_catalog(catalog(configure));
        let proxy = Proxy::new(tables.clone(), None);
        let (access_log, log) = AccessLog::in_memory();
        let uploads = tempfile::tempdir().unwrap();
        let spool = Spool::with_measure(uploads.path(), |_| Ok(1 << 20)).unwrap();
        let ingress = Arc::new(Ingress::new(tables, proxy, None, None, access_log, spool));

        let running = ingress.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = running.proxy.peers().run() => {}
                _ = running.follow_tables() => {}
            }
        });

        let fixture = Self { ingress, log, _uploads: uploads };
        fixture.set_copy(true, Vec::new());
        settle().await;
        fixture
    }

    fn set_copy(&self, is_ready: bool, addresses: Vec<SocketAddr>) {
        let alloc = LocalAlloc {
            group: group(),
            slot: 0,
            is_ready,
            is_slow: false,
            role: None,
            access: Default::default(),
            ports: [(80, LocalPort { addresses, is_published: false })].into(),
            port_numbers: [(PORT.to_owned(), 80)].into(),
            containers: vec![],
            sources: [].into(),
            name_servers: vec![],
            search_domains: [].into(),
        };
        self.ingress.tables.allocs.send_replace([(COPY, alloc)].into());
    }

    /// Returns the copy's end of the connection that the next request uses.
    async fn backend(&self) -> DuplexStream {
        let (near, far) = duplex(BUFFER_BYTES);
        let sender = Sender::open(near, Version::HTTP_11).await.unwrap();
        self.ingress.backends.add_idle(COPY, PORT, sender);
        settle().await;
        far
    }

    /// Returns the client's end of a new connection, on which it has sent `text`.
    async fn client(&self, text: &str) -> DuplexStream {
        let (near, mut far) = duplex(BUFFER_BYTES);
        let ingress = self.ingress.clone();
        let peer = Arc::new(Peer::new(IpAddr::from([192, 0, 2, 1]), false));
        tokio::spawn(async move { ingress.serve_http(near, peer).await });

        far.write_all(text.as_bytes()).await.unwrap();
        far
    }

    /// Sends a GET with a flow control window that never grows.
    async fn http2_client(&self, window: u8) -> DuplexStream {
        let mut client = self.client("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
        let initial_window_setting = [0, 0, 6, 4, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, window];
        let get = b"\0\0\x11\x01\x05\0\0\0\x01\x82\x86\x84\x01\x0cshop.example";
        client.write_all(&[&initial_window_setting[..], get].concat()).await.unwrap();
        client
    }

    #[track_caller]
    fn only_log_entry(&self) -> Value {
        let lines: Vec<Vec<u8>> = self.log.try_iter().collect();
        assert_eq!(lines.len(), 1);
        serde_json::from_slice(&lines[0]).unwrap()
    }
}

fn group() -> GroupKey {
    GroupKey { job: JobKey::new("default", "shop"), group: "web".to_owned() }
}

fn catalog(configure: impl FnOnce(&mut Route)) -> Vec<Change> {
    let copy = CopyEntry { node: NODE, slot: 0, is_eligible: true, fault: None, services: vec![] };
    let copies = GroupEntry { copies: [(COPY, copy)].into(), ..GroupEntry::default() };

    let mut route = Route {
        port: Some(PORT.to_owned()),
        tls: RouteTls::None,
        timeout: Some(ROUTE_TIMEOUT),
        ..Route::new("shop.example")
    };
    configure(&mut route);
    let key = group();
    let entry =
        RouteEntry { route, earlier_ports: vec![], group: Some((key.job, key.group)), is_stopped: false };
    let config = Config { access_log: true, routes: vec![entry], ..Config::default() };

    vec![Change::Group(group(), Some(copies)), Change::Ingress(Some(Arc::new(config)))]
}

/// Returns when all other tasks are idle, because paused time advances only then.
async fn settle() {
    sleep(Duration::from_millis(1)).await;
}

async fn read_header(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut header = Vec::new();
    while !header.ends_with(b"\r\n\r\n") {
        header.push(timeout(WAIT_LIMIT, stream.read_u8()).await.unwrap().unwrap());
    }
    String::from_utf8_lossy(&header).into_owned()
}

async fn read_until_closed(stream: &mut DuplexStream) -> String {
    let mut text = String::new();
    timeout(WAIT_LIMIT, stream.read_to_string(&mut text)).await.unwrap().unwrap();
    text
}

#[track_caller]
fn assert_status(response: &str, status: u16) {
    assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{response}");
}

#[track_caller]
fn assert_elapsed(since: Instant, expected: Duration) {
    let elapsed = since.elapsed();
    assert!(elapsed.abs_diff(expected) < SECOND / 4, "{elapsed:?} instead of {expected:?}");
}

#[tokio::test(start_paused = true)]
async fn hanging_backend_gives_504_after_the_timeout_and_a_log_entry() {
    let fixture = Fixture::start().await;
    let _backend = fixture.backend().await;

    let started = Instant::now();
    let mut client = fixture.client(GET).await;
    assert_status(&read_until_closed(&mut client).await, 504);
    assert_elapsed(started, ROUTE_TIMEOUT);

    let entry = fixture.only_log_entry();
    assert_eq!(entry["status"], 504);
    assert_eq!(entry["path"], "/cart");
    assert_eq!(entry["alloc"], COPY.to_string());
    assert_eq!(entry["error"], "got no response in 5s");
}

#[tokio::test(start_paused = true)]
async fn request_that_its_client_gives_up_is_logged() {
    let fixture = Fixture::start().await;
    let _backend = fixture.backend().await;

    let client = fixture.client(GET).await;
    sleep(3 * SECOND).await;
    drop(client);
    settle().await;

    let entry = fixture.only_log_entry();
    assert_eq!(entry["status"], 499);
    assert_eq!(entry["alloc"], COPY.to_string());
}

#[tokio::test(start_paused = true)]
async fn streamed_response_outlasts_the_route_timeout_and_the_idle_timeout() {
    let fixture = Fixture::start().await;
    let mut backend = fixture.backend().await;
    let mut client = fixture.client(GET).await;

    read_header(&mut backend).await;
    backend.write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n").await.unwrap();
    assert_status(&read_header(&mut client).await, 200);

    sleep(600 * SECOND).await;
    backend.write_all(b"4\r\nlast\r\n0\r\n\r\n").await.unwrap();
    assert_eq!(read_until_closed(&mut client).await, "5\r\nfirst\r\n4\r\nlast\r\n0\r\n\r\n");
}

#[tokio::test(start_paused = true)]
async fn slow_upload_does_not_count_against_the_route_timeout() {
    let fixture = Fixture::start().await;
    let mut backend = fixture.backend().await;
    let mut client = fixture.client(POST).await;

    read_header(&mut backend).await;
    for byte in *b"abc" {
        sleep(42 * SECOND).await;
        client.write_u8(byte).await.unwrap();
        assert_eq!(timeout(WAIT_LIMIT, backend.read_u8()).await.unwrap().unwrap(), byte);
    }
    backend.write_all(OK.as_bytes()).await.unwrap();

    assert_status(&read_header(&mut client).await, 200);
}

#[tokio::test(start_paused = true)]
async fn stalled_upload_gives_400_after_a_minute() {
    let fixture = Fixture::start().await;
    let _backend = fixture.backend().await;

    let started = Instant::now();
    let mut client = fixture.client(&format!("{POST}a")).await;
    assert_status(&read_header(&mut client).await, 400);
    assert_elapsed(started, 60 * SECOND);

    assert_eq!(fixture.only_log_entry()["error"], "the request's body is incomplete");
}

#[tokio::test(start_paused = true)]
async fn only_a_safe_request_is_repeated_after_its_connection_breaks() {
    // A repeated request finds no copy that accepts a connection, so it ends with 503.
    for (request, status) in [(format!("{POST}abc"), 502), (GET.to_owned(), 503)] {
        let fixture = Fixture::start().await;
        let mut backend = fixture.backend().await;
        let mut client = fixture.client(&request).await;

        read_header(&mut backend).await;
        settle().await;
        drop(backend);

        assert_status(&read_header(&mut client).await, status);
    }
}

#[tokio::test(start_paused = true)]
async fn request_is_held_through_a_restart() {
    let fixture = Fixture::start().await;
    fixture.set_copy(false, Vec::new());
    settle().await;

    let mut client = fixture.client(GET).await;
    sleep(2 * ROUTE_TIMEOUT).await;

    // The new connection needs a socket, and paused time would jump ahead while the kernel works.
    tokio::time::resume();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    fixture.set_copy(true, vec![listener.local_addr().unwrap()]);
    let (mut backend, _) = timeout(20 * SECOND, listener.accept()).await.unwrap().unwrap();
    read_header(&mut backend).await;
    backend.write_all(OK.as_bytes()).await.unwrap();

    assert_status(&read_header(&mut client).await, 200);
}

#[tokio::test(start_paused = true)]
async fn requests_are_held_for_only_the_first_30_seconds_of_an_outage() {
    let fixture = Fixture::start().await;
    let down_at = Instant::now();
    fixture.set_copy(false, Vec::new());
    sleep(10 * SECOND).await;

    let mut held = fixture.client(GET).await;
    assert_status(&read_header(&mut held).await, 503);
    assert_elapsed(down_at, 30 * SECOND);

    let started = Instant::now();
    let mut late = fixture.client(GET).await;
    assert_status(&read_header(&mut late).await, 503);
    assert_elapsed(started, Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn idle_connection_to_a_stopping_copy_is_closed_at_once() {
    let fixture = Fixture::start().await;
    let mut backend = fixture.backend().await;

    let started = Instant::now();
    fixture.set_copy(false, Vec::new());

    assert_eq!(read_until_closed(&mut backend).await, "");
    assert_elapsed(started, Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn client_without_a_complete_header_is_dropped() {
    let fixture = Fixture::start().await;
    for text in ["", "GET / HTTP/1.1\r\nHost: shop.exa"] {
        let started = Instant::now();
        let mut client = fixture.client(text).await;

        assert_eq!(read_until_closed(&mut client).await, "");
        let seconds = started.elapsed().as_secs();
        assert!((20..=30).contains(&seconds), "{text:?} was dropped after {seconds}s");
    }
}

#[tokio::test(start_paused = true)]
async fn client_cannot_forge_its_address() {
    let fixture = Fixture::start().await;
    let mut backend = fixture.backend().await;
    let forged = "X-Forwarded-For: 10.9.9.9\r\nX_Real_IP: 10.9.9.9\r\nForwarded: for=10.9.9.9";
    let _client = fixture.client(&format!("GET / HTTP/1.1\r\nHost: shop.example\r\n{forged}\r\n\r\n")).await;

    let header = read_header(&mut backend).await;
    assert!(header.contains("X-Forwarded-For: 192.0.2.1\r\n"), "{header}");
    assert!(!header.contains("10.9.9.9"), "{header}");
}

#[tokio::test(start_paused = true)]
async fn http2_stream_ends_if_its_client_takes_no_data_but_not_if_its_backend_is_silent() {
    for (window, open_requests) in [(0, 0), (100, 1)] {
        let fixture = Fixture::start().await;
        let mut backend = fixture.backend().await;

        let _client = fixture.http2_client(window).await;

        read_header(&mut backend).await;
        backend.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nfirst").await.unwrap();
        sleep(299 * SECOND).await;
        assert_eq!(fixture.ingress.requests_by_job.used(), 1);

        sleep(2 * SECOND).await;
        assert_eq!(fixture.ingress.requests_by_job.used(), open_requests, "a window of {window}");
    }
}

#[tokio::test(start_paused = true)]
async fn buffered_response_counts_against_its_client_until_the_connection_is_closed() {
    let fixture = Fixture::start().await;
    let mut backend = fixture.backend().await;
    let _client = fixture.http2_client(1).await;

    read_header(&mut backend).await;
    backend.write_all(OK.as_bytes()).await.unwrap();
    sleep(SECOND).await;
    assert_eq!(fixture.ingress.requests_by_client.used(), 1);

    sleep(300 * SECOND).await;
    assert_eq!(fixture.ingress.requests_by_client.used(), 0);
}
