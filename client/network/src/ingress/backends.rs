//! Sends a request to a ready copy, waits for one if necessary, and keeps the idle connections.
//!
//! A general HTTP client would keep its idle connections to a stopping copy open, and so delay every deployment.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use client_core::ingress::health::SUSPECT_AFTER;
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::{TrySendError, http1, http2};
use hyper::{Request, Response, StatusCode, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use pki::tls::site::BackendTls;
use pki::tls::{Credentials, ExpectedServer, Trust};
use proto::catalog::GroupKey;
use proto::ids::{AllocId, random_u64};
use proto::model::Route;
use proto::time::boottime;
use proto::units::show_duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::body::{Upload, UploadError};
use super::connection::BUFFER_BYTES;
use super::outcome::{Delivery, Outcome};
use super::routes::{ActiveRoute, Routes};
use crate::peers::{HOLD_TIMEOUT, Order};
use crate::proxy::limits::Throttle;
use crate::proxy::{Proxy, Upstream, UpstreamStream};
use crate::tunnel::{self, SETUP_TIMEOUT, within};

const RETRY_DELAY: Duration = Duration::from_millis(100);
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// A backend may close an idle connection just when a request arrives, and gunicorn does so after two seconds. A
/// request that cannot be repeated therefore takes only a connection that has been idle for less than this.
const SAFE_IDLE_TIME: Duration = Duration::from_secs(1);
const MAX_IDLE_PER_COPY: usize = 1024;

pub(super) struct Backends {
    proxy: Proxy,
    /// `None` in a cluster without TLS.
    credentials: Option<Credentials>,
    state: Mutex<State>,
    tls: BackendTls,
    failures: Throttle,
}

#[derive(Default)]
struct State {
    /// The idle connections, oldest first, for each ready copy. The key `None` is the web UI.
    idle: BTreeMap<Option<AllocId>, Vec<IdleConnection>>,
    /// The groups without a ready copy, and the time since when they have had none.
    down_since: BTreeMap<GroupKey, Instant>,
    servers: Vec<String>,
}

struct IdleConnection {
    since: Instant,
    connection: Connection,
}

/// A connection carries one request at a time, even with HTTP/2.
struct Connection {
    sender: Sender,
    alloc: Option<AllocId>,
    port: Option<String>,
    is_tls: bool,
}

pub(super) enum Sender {
    Http1(http1::SendRequest<Upload>),
    Http2(http2::SendRequest<Upload>),
}

/// The error contains the request if no part of it was written.
type Sent = Result<Response<Incoming>, Box<TrySendError<Request<Upload>>>>;

/// A connection in use. Dropping the lease returns it to the idle connections, if it can be reused.
pub(super) struct Lease {
    backends: Arc<Backends>,
    /// `None` only while the lease is dropped.
    connection: Option<Connection>,
}

impl Backends {
    pub(super) fn new(proxy: Proxy, credentials: Option<Credentials>) -> Self {
        Self {
            proxy,
            credentials,
            state: Mutex::default(),
            tls: BackendTls::default(),
            failures: Throttle::default(),
        }
    }

    /// Closes the idle connections that are old or lead to a copy that is no longer ready. Also updates the groups that
    /// are down, and the addresses of the servers.
    pub(super) fn sweep(&self, routes: &Routes) {
        // The web UI always counts as ready.
        let mut ready = BTreeSet::from([None]);
        let mut down = BTreeSet::new();
        let running = routes.iter().filter(|route| !route.is_stopped);
        for target in running.filter_map(|route| route.target.as_ref()) {
            let candidates = self.proxy.peers().candidates(target);
            if candidates.is_empty() {
                down.insert(&target.group);
            }
            ready.extend(candidates.iter().map(|candidate| Some(candidate.alloc)));
        }

        let mut state = self.state.lock();
        let now = Instant::now();
        let since = |group: &GroupKey| (group.clone(), state.down_since.get(group).copied().unwrap_or(now));
        state.down_since = down.into_iter().map(since).collect();

        // Only a copy with an entry can get idle connections, so each ready copy needs one.
        state.idle.retain(|alloc, _| ready.contains(alloc));
        for alloc in ready {
            state.idle.entry(alloc).or_default().retain(|idle| now - idle.since < IDLE_TIMEOUT);
        }

        state.servers.clone_from(&routes.config.servers);
    }

    /// Returns the header of the response. A request is sent again only if it has not left the ingress, or if it is a
    /// safe request without a body whose reused connection has ended.
    ///
    /// # Errors
    /// 503 without a ready copy, 502 if the connection breaks, 504 after the route's timeout, or the status of an
    /// [`UploadError`].
    pub(super) async fn send(
        self: &Arc<Self>,
        route: &ActiveRoute,
        mut request: Request<Upload>,
        preferred: &[AllocId],
        outcome: &mut Outcome<'_>,
    ) -> Result<(Response<Incoming>, Lease), StatusCode> {
        let version = request.version();
        let is_repeatable = request.method().is_safe() && request.body().is_end_stream();
        let mut max_idle = if is_repeatable { IDLE_TIMEOUT } else { SAFE_IDLE_TIME };

        loop {
            let turn = match &route.target {
                Some(target) if preferred.is_empty() => self.proxy.peers().next_turn(target),
                // Only new clients take turns. If all requests did, every new client could get the same copy.
                _ => random_u64() as usize,
            };
            let ejected = Some(route.health().ejected(boottime()));
            let order = Order { turn, ejected, preferred: preferred.to_vec() };
            let reused = self.take_idle(route, version, &order, max_idle);
            // Sending consumes the request. Keep a duplicate in case the backend has just closed the idle
            // connection.
            let may_need_repeat = is_repeatable && reused.is_some();
            let duplicate = may_need_repeat.then(|| without_body(&request));
            let mut connection = match reused {
                Some(connection) => connection,
                None => {
                    Box::pin(self.wait_for_copy(route, outcome, || self.connect(route, version, &order)))
                        .await?
                }
            };

            outcome.delivery = connection.alloc.map(Delivery::to);
            let mut failure = match self.exchange(route, &mut connection.sender, request, outcome).await? {
                Ok(response) => {
                    return Ok((response, Lease { backends: self.clone(), connection: Some(connection) }));
                }
                Err(failure) => failure,
            };
            let Some(next_request) = failure.take_message().or(duplicate) else {
                return Err(self.report_failure(route, &failure.into_error(), outcome));
            };

            // Retries use new connections. The first one starts at once, because an idle connection may just have ended.
            let has_retried = max_idle.is_zero();
            if has_retried {
                sleep(RETRY_DELAY).await;
            }
            outcome.delivery = None;
            request = next_request;
            max_idle = Duration::ZERO;
        }
    }

    /// Records why a request has failed after its last attempt, and returns the status for its client.
    fn report_failure(
        &self,
        route: &ActiveRoute,
        error: &hyper::Error,
        outcome: &mut Outcome<'_>,
    ) -> StatusCode {
        if let Some(error) = error.source().and_then(|cause| cause.downcast_ref::<UploadError>()) {
            return outcome.fail_upload(error);
        }

        self.report(route, format!("got no response: {error}"), outcome);
        StatusCode::BAD_GATEWAY
    }

    /// Sends a request, and waits for the header of its response until the route's timeout.
    async fn exchange(
        &self,
        route: &ActiveRoute,
        sender: &mut Sender,
        request: Request<Upload>,
        outcome: &mut Outcome<'_>,
    ) -> Result<Sent, StatusCode> {
        let sent_at = Instant::now();
        let progress = request.body().progress.clone();
        let default_limit = if request.body().may_pause { None } else { Some(Route::DEFAULT_TIMEOUT) };
        let limit = route.spec.timeout.or(default_limit);

        let mut response = pin!(sender.send(request));
        if let Ok(result) = timeout_at(sent_at + SUSPECT_AFTER, &mut response).await {
            return Ok(result);
        }

        outcome.suspect();
        let Some(limit) = limit else { return Ok(response.await) };

        // The time in which the backend waits for the client's body does not count.
        let waited = || match &progress {
            Some(progress) => progress.delivered_at().max(sent_at).elapsed(),
            None => sent_at.elapsed(),
        };
        while let Some(left) = limit.checked_sub(waited())
            && !left.is_zero()
        {
            if let Ok(result) = timeout(left, &mut response).await {
                return Ok(result);
            }
        }

        self.report(route, format!("got no response in {}", show_duration(limit)), outcome);
        Err(StatusCode::GATEWAY_TIMEOUT)
    }

    fn report(&self, route: &ActiveRoute, problem: String, outcome: &mut Outcome<'_>) {
        self.failures.warn(format_args!("route {} {problem}", route.spec.name()));
        outcome.error = Some(problem);
    }

    /// Returns the newest suitable connection to the copy whose turn it is, unless it has been idle for `max_idle`.
    fn take_idle(
        &self,
        route: &ActiveRoute,
        version: Version,
        order: &Order,
        max_idle: Duration,
    ) -> Option<Connection> {
        let alloc = match &route.target {
            Some(target) => Some(self.proxy.peers().choose(target, &[], order)?.0.alloc),
            None => None,
        };

        let mut state = self.state.lock();
        let connections = state.idle.get_mut(&alloc)?;
        let index = connections.iter().rposition(|idle| {
            let Connection { port, is_tls, sender, .. } = &idle.connection;
            *port == route.spec.port && *is_tls == route.spec.backend_tls && sender.accepts(version)
        })?;
        if connections[index].since.elapsed() >= max_idle {
            return None;
        }
        Some(connections.remove(index).connection)
    }

    /// Keeps a connection for later requests, or closes it if its copy is no longer ready or has enough.
    fn put_idle(&self, connection: Connection) {
        let mut state = self.state.lock();
        if let Some(connections) = state.idle.get_mut(&connection.alloc)
            && connections.len() < MAX_IDLE_PER_COPY
        {
            connections.push(IdleConnection { since: Instant::now(), connection });
        }
    }

    /// Adds an idle connection to a ready copy, so that the next request needs no socket.
    #[cfg(test)]
    pub(super) fn add_idle(&self, alloc: AllocId, port: &str, sender: Sender) {
        self.put_idle(Connection { sender, alloc: Some(alloc), port: Some(port.to_owned()), is_tls: false });
    }

    /// Tries to connect until [`HOLD_TIMEOUT`] after the request's first attempt or the start of the group's outage, whichever
    /// is earlier. During a long outage, requests therefore fail at once.
    pub(super) async fn wait_for_copy<T, F: Future<Output = io::Result<T>>>(
        &self,
        route: &ActiveRoute,
        outcome: &mut Outcome<'_>,
        connect: impl Fn() -> F,
    ) -> Result<T, StatusCode> {
        let started = *outcome.held_since.get_or_insert_with(Instant::now);
        let down_since =
            route.target.as_ref().and_then(|target| self.state.lock().down_since.get(&target.group).copied());
        let deadline = down_since.unwrap_or(started).min(started) + HOLD_TIMEOUT;

        let mut cause = io::Error::other("no copy is ready");
        while Instant::now() < deadline {
            match timeout_at(deadline, connect()).await {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(error)) => cause = error,
                Err(_) => break,
            }
            outcome.suspect();
            sleep(RETRY_DELAY).await;
        }

        self.report(route, format!("is unavailable: {cause}"), outcome);
        Err(StatusCode::SERVICE_UNAVAILABLE)
    }

    async fn connect(&self, route: &ActiveRoute, version: Version, order: &Order) -> io::Result<Connection> {
        let (alloc, sender) = match &route.target {
            Some(target) => {
                let upstream = self.proxy.connect_route(target, &route.ports, order).await?;
                (Some(upstream.alloc), self.open(&route.spec, upstream, version).await?)
            }
            None => (None, self.connect_to_server().await?),
        };
        Ok(Connection { sender, alloc, port: route.spec.port.clone(), is_tls: route.spec.backend_tls })
    }

    /// Begins HTTP or HTTPS on a connection to a copy.
    pub(super) async fn open(
        &self,
        route: &Route,
        upstream: Upstream,
        version: Version,
    ) -> io::Result<Sender> {
        let stream = UpstreamStream::new(upstream);
        if !route.backend_tls {
            return Sender::open(stream, version).await;
        }

        let [(_, host), _] = route.check_headers();
        let handshake = self.tls.connect(&host, version == Version::HTTP_2, stream);
        Sender::open(within(SETUP_TIMEOUT, Box::pin(handshake)).await?, version).await
    }

    /// Connects to the server that answers first.
    async fn connect_to_server(&self) -> io::Result<Sender> {
        let dials: Vec<_> = self
            .state
            .lock()
            .servers
            .iter()
            .map(|server| Box::pin(TcpStream::connect(server.clone())))
            .collect();
        if dials.is_empty() {
            return Err(io::Error::other("no server is known"));
        }

        let (socket, _) = within(SETUP_TIMEOUT, futures::future::select_ok(dials)).await?;
        tunnel::prepare(&socket)?;

        let Some(credentials) = &self.credentials else {
            return Sender::open(socket, Version::HTTP_2).await;
        };
        // With the node's certificate, every visitor would have the rights of the node.
        let trust = Trust::from_pem(&credentials.trust_pem()).map_err(io::Error::other)?;
        let anonymous = Credentials::for_client(trust);
        let stream = anonymous.connector(ExpectedServer::default()).connect(socket).await?;
        Sender::open(stream, Version::HTTP_2).await
    }
}

impl Sender {
    pub(super) async fn open(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        version: Version,
    ) -> io::Result<Self> {
        let stream = TokioIo::new(stream);
        if version == Version::HTTP_2 {
            let (sender, driver) =
                http2::handshake(TokioExecutor::new(), stream).await.map_err(io::Error::other)?;
            tokio::spawn(driver);
            return Ok(Self::Http2(sender));
        }

        let handshake =
            http1::Builder::new().max_buf_size(BUFFER_BYTES).title_case_headers(true).handshake(stream).await;
        let (sender, driver) = handshake.map_err(io::Error::other)?;
        tokio::spawn(driver.with_upgrades());
        Ok(Self::Http1(sender))
    }

    fn accepts(&self, version: Version) -> bool {
        match self {
            Self::Http1(sender) => version != Version::HTTP_2 && sender.is_ready(),
            Self::Http2(sender) => version == Version::HTTP_2 && sender.is_ready(),
        }
    }

    pub(super) async fn send(&mut self, request: Request<Upload>) -> Sent {
        match self {
            Self::Http1(sender) => Ok(sender.try_send_request(request).await?),
            Self::Http2(sender) => Ok(sender.try_send_request(request).await?),
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let Some(mut connection) = self.connection.take() else { return };
        let is_busy = matches!(&connection.sender, Sender::Http1(sender) if !sender.is_ready());
        if !is_busy {
            self.backends.put_idle(connection);
            return;
        }

        // An HTTP/1.1 connection is reusable only after its task has finished the exchange.
        let backends = self.backends.clone();
        tokio::spawn(async move {
            if let Sender::Http1(sender) = &mut connection.sender
                && sender.ready().await.is_ok()
            {
                backends.put_idle(connection);
            }
        });
    }
}

fn without_body(request: &Request<Upload>) -> Request<Upload> {
    let mut duplicate = Request::new(Upload::default());
    *duplicate.method_mut() = request.method().clone();
    *duplicate.uri_mut() = request.uri().clone();
    *duplicate.version_mut() = request.version();
    *duplicate.headers_mut() = request.headers().clone();
    duplicate
}
