//! Accepts the connections of clients, and closes the idle ones.

use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use client_core::ingress::client::{contains, limit_key};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto::Builder;
use pki::tls::TlsAcceptor;
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::stall::{STALL_TIMEOUT, StreamExecutor};
use super::{Ingress, proxy_protocol};
use crate::proxy::ACCEPT_BACKOFF;
use crate::proxy::limits::Ticket;
use crate::tunnel::{self, within};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for the header of the first request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// A connection is closed after one to two such periods without a request. Most load balancers close theirs earlier.
const IDLE_PERIOD: Duration = Duration::from_secs(90);
/// The time for the last bytes of an idle connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
/// The limit on the header of a request, and on the buffer of an HTTP/1.1 connection or an HTTP/2 stream.
pub(super) const BUFFER_BYTES: usize = 64 << 10;
const MAX_STREAMS: u32 = 128;
/// The kernel would otherwise take megabytes for a client that reads nothing, and each would be compressed and encrypted.
const MAX_UNSENT_BYTES: u32 = 128 << 10;

/// The other end of a connection. Each request in progress holds a reference.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) address: IpAddr,
    pub(super) is_tls: bool,
    /// Whether a request has begun since the last check for idleness.
    was_active: AtomicBool,
}

impl Peer {
    pub(super) fn new(address: IpAddr, is_tls: bool) -> Self {
        Self { address, is_tls, was_active: AtomicBool::new(false) }
    }

    fn has_requests(self: &Arc<Self>) -> bool {
        // The first reference is that of the connection.
        Arc::strong_count(self) > 1
    }

    /// Starts a new period of the check for idleness. Returns whether the last one had no request.
    fn end_period(self: &Arc<Self>) -> bool {
        let is_busy = self.has_requests();
        // A request that is still in progress also counts for the new period.
        let was_active = self.was_active.swap(is_busy, Ordering::Relaxed);
        !was_active && !is_busy
    }
}

/// What a port of the ingress serves.
#[derive(Clone)]
pub(super) enum Service {
    Http,
    Https(TlsAcceptor),
    /// The TCP route of this port.
    Tcp(u16),
}

impl Ingress {
    pub(super) async fn accept(self: &Arc<Self>, listener: TcpListener, service: Service) -> ! {
        loop {
            let (socket, from) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
                Err(error) => {
                    self.failures.warn(format_args!("the ingress cannot accept a connection: {error}"));
                    sleep(ACCEPT_BACKOFF).await;
                    continue;
                }
            };

            let address = from.ip().to_canonical();
            let ticket = self.connections.enter(limit_key(address));
            let ingress = self.clone();
            if contains(&self.routes.load().config.proxy_protocol, address) {
                self.tasks.spawn(ingress.serve_balancer(socket, address, ticket, service.clone()));
            } else {
                self.tasks.spawn(ticket.wait(ingress.serve_client(socket, address, service.clone())));
            }
        }
    }

    /// Reads the PROXY header. The connection then counts against the client that it names.
    async fn serve_balancer(
        self: Arc<Self>,
        mut socket: TcpStream,
        balancer: IpAddr,
        ticket: Ticket,
        service: Service,
    ) -> io::Result<()> {
        let header = ticket.wait(within(HANDSHAKE_TIMEOUT, proxy_protocol::read(&mut socket))).await;
        let client = header.inspect_err(|error| {
            // The health checks of a balancer often close the connection at once.
            if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::TimedOut) {
                self.failures.warn(format_args!("expected the PROXY protocol from {balancer}: {error}"));
            }
        })?;

        let client = client.unwrap_or(balancer);
        let ticket = self.connections.enter(limit_key(client));
        ticket.wait(self.serve_client(socket, client, service)).await
    }

    async fn serve_client(
        self: Arc<Self>,
        socket: TcpStream,
        client: IpAddr,
        service: Service,
    ) -> io::Result<()> {
        match service {
            Service::Http => self.serve_socket(socket, Peer::new(client, false), None).await,
            Service::Https(tls) => self.serve_socket(socket, Peer::new(client, true), Some(tls)).await,
            Service::Tcp(port) => {
                tunnel::prepare(&socket)?;
                Box::pin(self.serve_tcp(socket, client, port)).await;
                Ok(())
            }
        }
    }

    async fn serve_socket(
        self: Arc<Self>,
        socket: TcpStream,
        peer: Peer,
        tls: Option<TlsAcceptor>,
    ) -> io::Result<()> {
        socket.set_nodelay(true)?;
        sockopt::set_socket_keepalive(&socket, true)?;
        sockopt::set_tcp_keepidle(&socket, KEEPALIVE_IDLE)?;
        sockopt::set_tcp_user_timeout(&socket, STALL_TIMEOUT.as_millis() as u32)?;
        socket2::SockRef::from(&socket).set_tcp_notsent_lowat(MAX_UNSENT_BYTES)?;

        // A silent connection gets no buffers.
        within(FIRST_REQUEST_TIMEOUT, socket.readable()).await?;

        match tls {
            None => Box::pin(self.serve_http(socket, Arc::new(peer))).await,
            Some(tls) => {
                // Scanners fail handshakes all day, so this is no warning.
                let log = |error: &io::Error| tracing::debug!(client = %peer.address, %error, "TLS handshake failed");
                let stream = within(HANDSHAKE_TIMEOUT, Box::pin(tls.accept(socket)))
                    .await
                    .map(Box::new)
                    .inspect_err(log)?;
                Box::pin(self.serve_http(stream, Arc::new(peer))).await;
            }
        }
        Ok(())
    }

    /// Answers the requests of a connection until it ends or is idle.
    pub(super) async fn serve_http(
        self: &Arc<Self>,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        peer: Arc<Peer>,
    ) {
        let mut builder = Builder::new(StreamExecutor);
        builder.http1().max_buf_size(BUFFER_BYTES);
        builder
            .http2()
            .max_concurrent_streams(MAX_STREAMS)
            .max_header_list_size(BUFFER_BYTES as u32)
            .max_send_buf_size(BUFFER_BYTES);

        let service = service_fn(|request| {
            peer.was_active.store(true, Ordering::Relaxed);
            Box::pin(self.clone().respond(request, peer.clone()))
        });
        let mut connection = pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));

        let mut period = FIRST_REQUEST_TIMEOUT;
        while timeout(period, connection.as_mut()).await.is_err() {
            if peer.end_period() {
                connection.as_mut().graceful_shutdown();
                // A request may have arrived at the last moment.
                while timeout(CLOSE_TIMEOUT, connection.as_mut()).await.is_err() {
                    if !peer.has_requests() {
                        break;
                    }
                }
                return;
            }
            period = IDLE_PERIOD;
        }
    }
}
