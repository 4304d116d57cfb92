//! Accepts connections. Each has five seconds to authenticate, and then counts against its token or agent.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::body::Body;
use http::Request;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use pki::Role;
use pki::tls::{Acceptor, Peer};
use pool::{Exhausted, Owner, Permit, Pool};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tonic::transport::server::TcpConnectInfo;
use tower::{Service, service_fn};

use super::audit::record_denied_handshake;
use crate::cluster::Cluster;
use crate::raft::CONNECTION_WINDOW_BYTES;
use crate::sessions::CloseConnection;

/// Time for open requests to finish when the server stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Time for a connection to authenticate, and for the headers of a request to arrive.
pub(crate) const AUTH_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for a connection to close after it failed to authenticate.
pub(crate) const UNAUTHENTICATED_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Connections that the kernel queues until they are accepted.
const LISTEN_BACKLOG: i32 = 1_000;
/// Buffer per HTTP/1 connection. The headers of a request must fit.
const HTTP1_BUFFER_BYTES: usize = 64 << 10;
/// Maximum size of the headers of an HTTP/2 request.
const HTTP2_HEADER_BYTES: u32 = 16 << 10;
/// Maximum concurrent requests per HTTP/2 connection. A CLI or an agent needs only a few.
const STREAMS_PER_CONNECTION: u32 = 256;
/// The response data that an HTTP/2 stream queues before it waits for its client.
const SEND_BUFFER_BYTES: usize = 32 << 10;
/// Delay after a failed accept, which usually means that file descriptors are exhausted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Time between HTTP/2 pings on an idle connection. Agents send heartbeats more often than this.
const PING_INTERVAL: Duration = Duration::from_secs(15);
/// Time for the answer to a ping. A short outage of a client's network must not end its `exec` command.
const PING_TIMEOUT: Duration = Duration::from_secs(15);

/// Tracks whether a connection has authenticated. Until it does, it counts against its address and has a deadline.
#[derive(Debug)]
pub(super) struct Gate {
    address: Owner,
    slot: Mutex<Slot>,
    admitted: Notify,
    closed: CancellationToken,
    deadline: Instant,
}

#[derive(Debug)]
struct Slot {
    is_authenticated: bool,
    /// `None` for a server, and after an eviction.
    permit: Option<Permit>,
}

/// The unauthenticated connections, oldest first.
struct Unauthenticated {
    pool: Pool,
    gates: VecDeque<Weak<Gate>>,
}

impl Unauthenticated {
    /// Adds a connection. At the limit, closes the oldest one of the same address, or else the oldest of all. Refusing
    /// the new one would let idle connections lock out an admin behind the same proxy.
    fn add(&mut self, address: Owner) -> Option<Arc<Gate>> {
        self.gates.retain(|gate| gate.upgrade().is_some_and(|gate| !gate.slot.lock().is_authenticated));
        let permit = loop {
            if let Ok(permit) = self.pool.try_acquire(&address, 1) {
                break permit;
            }
            let is_own = |gate: &Weak<Gate>| gate.upgrade().is_some_and(|gate| gate.address == address);
            let oldest = self.gates.remove(self.gates.iter().position(is_own).unwrap_or(0))?;
            oldest.upgrade().inspect(|gate| gate.evict());
        };
        let gate = Arc::new(Gate {
            address,
            slot: Mutex::new(Slot { is_authenticated: false, permit: Some(permit) }),
            admitted: Notify::new(),
            closed: CancellationToken::new(),
            deadline: Instant::now() + AUTH_TIMEOUT,
        });
        self.gates.push_back(Arc::downgrade(&gate));
        Some(gate)
    }
}

impl Gate {
    /// Marks the connection as authenticated, and counts it against `owner` from now on. Later calls do nothing.
    ///
    /// # Errors
    /// When the owner has too many connections. The connection then stays unauthenticated.
    pub(super) fn admit(&self, pool: &Pool, owner: &Owner) -> Result<(), Exhausted> {
        if !self.slot.lock().is_authenticated {
            self.authenticate(Some(pool.try_acquire(owner, 1)?));
        }
        Ok(())
    }

    fn authenticate(&self, permit: Option<Permit>) {
        *self.slot.lock() = Slot { is_authenticated: true, permit };
        self.admitted.notify_one();
    }

    fn evict(&self) {
        let mut slot = self.slot.lock();
        if !slot.is_authenticated {
            slot.permit.take();
            self.closed.cancel();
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
    let pool = cluster.limits().unauthenticated.connections.clone();
    let mut unauthenticated = Unauthenticated { pool, gates: VecDeque::new() };
    let connections = tokio_util::task::TaskTracker::new();
    // The default backlog of 128 fills up in a burst, and the kernel then drops connection attempts, which
    // are only retried after one and three seconds. Failing to raise it is harmless.
    rustix::net::listen(&listener, LISTEN_BACKLOG).ok();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = stop.cancelled() => break,
        };
        match accepted {
            Ok((stream, peer)) => {
                let Some(gate) = unauthenticated.add(Owner::Address(peer.ip().to_canonical())) else {
                    continue;
                };
                let closed = gate.closed.clone();
                let accepted = Connection { peer, gate, router: router.clone(), stop: stop.clone() };
                let serving = accepted.serve(stream, tls.clone(), cluster.clone());
                connections.spawn(closed.run_until_cancelled_owned(Box::pin(serving)));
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

/// Returns whether a peer is a server, or has the key with which it can become one.
fn is_server(peer: &Peer) -> bool {
    peer.has_role(Role::Server) || peer.has_cluster_key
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
                if is_server(&tls_peer) {
                    self.gate.authenticate(None);
                } else if let Some(identity) = &tls_peer.identity {
                    // If the agent has too many connections, its first request gets the error.
                    let agent = Owner::Node(identity.member.name.clone());
                    self.gate.admit(&cluster.limits().agents.connections, &agent).ok();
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
        let builder = builder(tls_peer.as_ref().is_some_and(is_server));
        let request_gate = gate.clone();
        // Gives each request the facts about its connection.
        let service = service_fn(move |mut request: Request<_>| {
            request.extensions_mut().insert(request_gate.clone());
            request.extensions_mut().insert(CloseConnection(request_gate.closed.clone()));
            request.extensions_mut().insert(info.clone());
            if let Some(tls_peer) = &tls_peer {
                request.extensions_mut().insert(tls_peer.clone());
            }
            router.clone().call(request.map(Body::new))
        });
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

/// Configures header timeouts, header sizes and stream limits for HTTP/1 and HTTP/2.
///
/// The flow control window stays at its default of 1 MiB per stream. An adaptive window would cost a ping
/// whenever an idle connection becomes active, which is typical for agents.
fn builder(is_server: bool) -> auto::Builder<TokioExecutor> {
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
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT);
    if is_server {
        // A follower forwards most requests of its clients on one connection. One client must not be able to use
        // up a limit of that connection or to get it closed, so only the limits of its token apply.
        builder
            .http2()
            .max_concurrent_streams(None)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_header_list_size(4 * HTTP1_BUFFER_BYTES as u32)
            .max_pending_accept_reset_streams(usize::MAX)
            .max_local_error_reset_streams(None);
    }
    builder
}
