//! Accepts connections. At most 1,000 may be unauthenticated at a time, and each has five seconds to
//! authenticate.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::response::Response;
use axum::routing::future::RouteFuture;
use bytes::Bytes;
use http::Request;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use pki::tls::{Acceptor, Peer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tonic::transport::server::TcpConnectInfo;
use tower::Service;

use super::audit::record_denied_handshake;
use crate::cluster::Cluster;

/// Time for open requests to finish when the server stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Time for a connection to authenticate, and for the headers of a request to arrive.
pub(crate) const AUTH_TIMEOUT: Duration = Duration::from_secs(5);
/// Time to authenticate once half of the slots for unauthenticated connections are taken: a slow round trip
/// and one retransmission.
const AUTH_TIMEOUT_UNDER_LOAD: Duration = Duration::from_millis(500);
/// Time for a connection to close after it failed to authenticate.
pub(crate) const UNAUTHENTICATED_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum connections that have not authenticated yet.
pub(crate) const MAX_UNAUTHENTICATED: usize = 1_000;
/// Connections that the kernel queues until a slot is free.
const LISTEN_BACKLOG: i32 = 1_000;
/// Buffer per HTTP/1 connection. The headers of a request must fit.
const HTTP1_BUFFER_BYTES: usize = 64 << 10;
/// Maximum size of the headers of an HTTP/2 request.
const HTTP2_HEADER_BYTES: u32 = 16 << 10;
/// Maximum concurrent requests per HTTP/2 connection. A CLI or an agent needs only a few.
const STREAMS_PER_CONNECTION: u32 = 256;
/// Delay after a failed accept, which usually means that file descriptors are exhausted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Time between HTTP/2 pings on an idle connection. Agents send heartbeats more often than this.
const PING_INTERVAL: Duration = Duration::from_secs(15);
const PING_TIMEOUT: Duration = Duration::from_secs(5);

/// Tracks whether a connection has authenticated. Until it does, it holds one of a limited number of slots
/// and has a deadline.
#[derive(Debug)]
pub(super) struct Gate {
    permit: Mutex<Option<OwnedSemaphorePermit>>,
    admitted: Notify,
    deadline: Instant,
}

impl Gate {
    fn new(permit: OwnedSemaphorePermit, auth_time: Duration) -> Self {
        Self {
            permit: Mutex::new(Some(permit)),
            admitted: Notify::new(),
            deadline: Instant::now() + auth_time,
        }
    }

    /// Marks the connection as authenticated and frees its slot. Later calls do nothing.
    pub(super) fn admit(&self) {
        let permit = self.permit.lock().unwrap_or_else(PoisonError::into_inner).take();
        if permit.is_some() {
            self.admitted.notify_one();
        }
    }

    /// Returns when the deadline passes without authentication. Never returns for an authenticated
    /// connection.
    async fn timed_out(&self) {
        if timeout_at(self.deadline, self.admitted.notified()).await.is_ok() {
            std::future::pending::<()>().await;
        }
    }
}

/// Serves connections until `stop` is canceled, then gives open requests `SHUTDOWN_TIMEOUT` to finish.
///
/// With `tls`, every request has its [`Peer`] in its extensions. The handshake occupies a slot for
/// unauthenticated connections and counts toward the authentication timeout. A member certificate
/// authenticates the connection.
pub async fn serve(
    listener: TcpListener,
    router: axum::Router,
    tls: Option<Acceptor>,
    cluster: Cluster,
    stop: CancellationToken,
) {
    let permits = Arc::new(Semaphore::new(MAX_UNAUTHENTICATED));
    let connections = tokio_util::task::TaskTracker::new();
    // The default backlog of 128 fills up in a burst, and the kernel then drops connection attempts, which
    // are only retried after one and three seconds. Failing to raise it is harmless.
    rustix::net::listen(&listener, LISTEN_BACKLOG).ok();
    loop {
        // While no slot is free, new connections wait in the kernel's bounded backlog.
        let permit = tokio::select! {
            permit = permits.clone().acquire_owned() => permit,
            () = stop.cancelled() => break,
        };
        let Ok(permit) = permit else { break };
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = stop.cancelled() => break,
        };
        match accepted {
            Ok((stream, peer)) => {
                let gate = Arc::new(Gate::new(permit, auth_timeout(permits.available_permits())));
                let accepted = Connection { peer, gate, router: router.clone(), stop: stop.clone() };
                connections.spawn(accepted.serve(stream, tls.clone(), cluster.clone()));
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
    connections.close();
    connections.wait().await;
}

/// Returns the time that a new connection has to authenticate. It is short once half of the slots are taken,
/// so that idle connections only briefly delay those queued behind them.
fn auth_timeout(free_slots: usize) -> Duration {
    let crowded = free_slots < MAX_UNAUTHENTICATED / 2;
    if crowded { AUTH_TIMEOUT_UNDER_LOAD } else { AUTH_TIMEOUT }
}

/// Returns when the member is revoked. Never returns if `id` is `None`.
async fn revoked(tls: &Acceptor, id: Option<u64>) {
    match id {
        Some(id) => tls.wait_revoked(id).await,
        None => std::future::pending().await,
    }
}

/// An accepted connection that holds a slot.
struct Connection {
    peer: SocketAddr,
    gate: Arc<Gate>,
    router: axum::Router,
    stop: CancellationToken,
}

impl Connection {
    async fn serve(self, stream: TcpStream, tls: Option<Acceptor>, cluster: Cluster) {
        // Responses are small and latency matters. If the option cannot be set, they are only delayed.
        stream.set_nodelay(true).ok();
        let info = TcpConnectInfo { local_addr: stream.local_addr().ok(), remote_addr: Some(self.peer) };
        let Some(tls) = tls else { return self.serve_http(stream, info, None).await };
        let handshake = tokio::select! {
            handshake = tls.accept(stream) => handshake,
            () = self.gate.timed_out() => return,
            () = self.stop.cancelled() => return,
        };
        match handshake {
            Ok((stream, tls_peer)) => {
                let id = tls_peer.identity.as_ref().map(|identity| identity.member.id);
                if id.is_some() || tls_peer.has_cluster_key {
                    self.gate.admit();
                }
                let peer = self.peer;
                tokio::select! {
                    () = self.serve_http(stream, info, Some(tls_peer)) => {}
                    // Dropping the connection also ends all of the member's open streams.
                    () = revoked(&tls, id) => tracing::info!(%peer, "closing the connection of a revoked member"),
                }
            }
            // Log at debug level, because anyone can trigger this repeatedly.
            Err(error) => {
                record_denied_handshake(&cluster, self.peer.ip(), &error);
                let reason = pki::tls::explain(&error).unwrap_or_else(|| error.to_string());
                tracing::debug!(peer = %self.peer, reason, "TLS handshake failed");
            }
        }
    }

    async fn serve_http<S>(self, stream: S, info: TcpConnectInfo, tls_peer: Option<Peer>)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let Self { peer, gate, router, stop } = self;
        let stream = TokioIo::new(stream);
        let service = ConnectionService { router, gate: gate.clone(), info, tls_peer };
        let builder = builder();
        let mut serving = pin!(builder.serve_connection(stream, TowerToHyperService::new(service)));
        let grace = tokio::select! {
            ended = serving.as_mut() => {
                if let Err(error) = ended {
                    tracing::debug!(%peer, error, "connection failed");
                }
                return;
            }
            () = gate.timed_out() => UNAUTHENTICATED_CLOSE_TIMEOUT,
            () = stop.cancelled() => SHUTDOWN_TIMEOUT,
        };
        serving.as_mut().graceful_shutdown();
        if timeout(grace, serving).await.is_err() {
            tracing::debug!(%peer, "connection closed after the grace period expired");
        }
    }
}

/// Adds information about the connection to the extensions of each request.
#[derive(Clone)]
struct ConnectionService {
    router: axum::Router,
    gate: Arc<Gate>,
    info: TcpConnectInfo,
    tls_peer: Option<Peer>,
}

impl<B> Service<Request<B>> for ConnectionService
where
    B: HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<axum::BoxError>,
{
    type Response = Response;
    type Error = Infallible;
    type Future = RouteFuture<Infallible>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Service::<Request<Body>>::poll_ready(&mut self.router, context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let mut request = request.map(Body::new);
        request.extensions_mut().insert(self.gate.clone());
        request.extensions_mut().insert(self.info.clone());
        if let Some(tls_peer) = &self.tls_peer {
            request.extensions_mut().insert(tls_peer.clone());
        }
        self.router.call(request)
    }
}

/// Configures header timeouts, header sizes and stream limits for HTTP/1 and HTTP/2.
///
/// The flow control window stays at its default of 1 MiB per stream. An adaptive window would cost a ping
/// whenever an idle connection becomes active, which is typical for agents.
fn builder() -> auto::Builder<TokioExecutor> {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(AUTH_TIMEOUT)
        .max_buf_size(HTTP1_BUFFER_BYTES);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_PER_CONNECTION)
        .max_header_list_size(HTTP2_HEADER_BYTES)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT);
    builder
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auth_timeout_shrinks_when_half_of_slots_are_taken() {
        let half = MAX_UNAUTHENTICATED / 2;
        assert_eq!(auth_timeout(MAX_UNAUTHENTICATED - 1), AUTH_TIMEOUT);
        assert_eq!(auth_timeout(half), AUTH_TIMEOUT);
        assert_eq!(auth_timeout(half - 1), AUTH_TIMEOUT_UNDER_LOAD);
        assert_eq!(auth_timeout(0), AUTH_TIMEOUT_UNDER_LOAD);
    }
}
