//! An in-process test server that listens on loopback.

use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;

use pki::tls::Acceptor;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tonic::service::Routes;
use tonic::transport::Channel;

use crate::api::{Context, Token, router, serve};
use crate::testing::client::Client;
pub(super) use crate::testing::live::{LiveCluster, TIMEOUT};

/// Paths that have a handler in the test server but no row in the route table.
pub(super) const UNLISTED: [&str; 2] = ["/minijob.v1.Unlisted/Call", "/v1/unlisted"];

pub(super) struct Rig {
    pub(super) addr: SocketAddr,
    pub(super) token: String,
    live: LiveCluster,
}

impl Deref for Rig {
    type Target = LiveCluster;
    fn deref(&self) -> &LiveCluster {
        &self.live
    }
}

/// A parsed HTTP response.
#[derive(Debug)]
pub(super) struct HttpResponse {
    pub(super) status: u16,
    pub(super) head: String,
    pub(super) body: String,
}

impl HttpResponse {
    pub(super) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

impl Rig {
    /// Starts a server that is the leader.
    pub(super) async fn leading() -> Self {
        Self::serving(LiveCluster::leading().await).await
    }

    /// Starts listening without TLS.
    pub(super) async fn serving(live: LiveCluster) -> Self {
        Self::serving_with(live, None).await
    }

    /// Starts listening, with TLS if `tls` is given.
    pub(super) async fn serving_with(live: LiveCluster, tls: Option<Acceptor>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let addr = listener.local_addr().expect("an address");
        let token = Token::random();
        let shown = token.reveal().to_owned();
        let context = Context { token: Arc::new(token), address: addr.to_string().into(), ..live.context() };
        let mut services = Routes::new(live.hub.service()).into_axum_router();
        for path in UNLISTED {
            services = services.route(path, axum::routing::any(async || "an unlisted handler ran"));
        }
        let router = router(context, services.into());
        tokio::spawn(serve(listener, router, tls, live.cluster.clone(), live.stopping()));
        Self { addr, token: shown, live }
    }

    /// Sends bytes on a new connection and returns everything received until the server closes it.
    pub(super) async fn raw(&self, bytes: &[u8]) -> String {
        let mut stream = TcpStream::connect(self.addr).await.expect("a connection");
        stream.write_all(bytes).await.ok();
        let mut all = Vec::new();
        // A connection reset after the response also ends the read.
        timeout(TIMEOUT, stream.read_to_end(&mut all)).await.expect("an end in time").ok();
        String::from_utf8_lossy(&all).into_owned()
    }

    /// Sends one HTTP/1.1 request with the given header lines.
    pub(super) async fn send(&self, request: &str, head: &[&str], body: &str) -> HttpResponse {
        let lines: String = head.iter().map(|line| format!("{line}\r\n")).collect();
        let length =
            if body.is_empty() { String::new() } else { format!("Content-Length: {}\r\n", body.len()) };
        let text = format!("{request} HTTP/1.1\r\nConnection: close\r\n{lines}{length}\r\n{body}");
        let all = self.raw(text.as_bytes()).await;
        let (head, body) = all.split_once("\r\n\r\n").unwrap_or_else(|| panic!("no answer: {all:?}"));
        let status = head.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status");
        let chunked = head.to_ascii_lowercase().contains("transfer-encoding: chunked");
        let body = if chunked { unchunked(body) } else { body.to_owned() };
        HttpResponse { status, head: head.to_owned(), body }
    }

    /// Sends a request with the admin token.
    pub(super) async fn request(&self, request: &str) -> HttpResponse {
        self.send(request, &["Host: localhost", &self.bearer()], "").await
    }

    /// Posts JSON with the admin token.
    pub(super) async fn post(&self, path: &str, body: &Value) -> HttpResponse {
        let head = ["Host: localhost", &self.bearer(), "Content-Type: application/json"];
        self.send(&format!("POST {path}"), &head, &body.to_string()).await
    }

    /// Returns a gRPC client with the admin token.
    pub(super) async fn client(&self) -> Client {
        let channel = Channel::from_shared(format!("http://{}", self.addr)).unwrap().connect().await.unwrap();
        Client::new(channel).with_token(&self.token)
    }

    pub(super) fn bearer(&self) -> String {
        format!("Authorization: Bearer {}", self.token)
    }
}

fn unchunked(mut body: &str) -> String {
    let mut whole = String::new();
    while let Some((size, rest)) = body.split_once("\r\n") {
        let size = usize::from_str_radix(size, 16).expect("a chunk's size");
        if size == 0 {
            break;
        }
        whole.push_str(&rest[..size]);
        body = &rest[size + 2..];
    }
    whole
}
