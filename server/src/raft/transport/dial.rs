//! Connects to other servers, with TLS or, on loopback, without.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use std::{fmt, io};

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use pki::tls::{Credentials, ExpectedServer, KeyConnector, Keys, explain, with_explanation};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

/// Allows for an intercontinental round trip and one retransmission.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The response data of one stream that a server buffers for a client that does not read.
const STREAM_WINDOW_BYTES: u32 = 128 << 10;

/// The largest window that HTTP/2 allows. Most forwarded requests of all clients share one connection, and stalled
/// streams would use up a smaller window and block the others.
pub const CONNECTION_WINDOW_BYTES: u32 = i32::MAX as u32;

/// How long after its first occurrence an unknown CA is not logged. At bootstrap, it lasts until the peers have enrolled.
const ENROLLMENT_GRACE: Duration = Duration::from_secs(5);

/// The kind of traffic on a connection. Separate connections keep entries and snapshots from delaying heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Entries and votes.
    Log,
    Heartbeats,
    /// Snapshots, and the leader's quorum checks.
    Snapshots,
    /// Peer status requests and client requests that are forwarded to the leader.
    Calls,
}

#[derive(Debug, thiserror::Error)]
#[error("invalid address `{addr}`: expected host:port")]
pub struct BadAddress {
    pub addr: String,
    source: tonic::transport::Error,
}

/// Opens connections to other servers.
pub trait Dial: fmt::Debug + Send + Sync + 'static {
    /// Returns a channel that connects on first use and reconnects after failures. Called within a tokio
    /// runtime, and must not block.
    ///
    /// # Errors
    /// [`BadAddress`] if `addr` is not `host:port`.
    fn dial(&self, addr: &str, purpose: Purpose) -> Result<Channel, BadAddress>;

    /// Like `dial`, but an authenticated connection also verifies that the server has this id.
    ///
    /// # Errors
    /// [`BadAddress`] if `addr` is not `host:port`.
    fn dial_server(&self, _id: u64, addr: &str, purpose: Purpose) -> Result<Channel, BadAddress> {
        self.dial(addr, purpose)
    }

    /// Like `dial`, but canceling `closed` closes the connection, even while a stream waits to send. The default
    /// ignores `closed`, for dialers that forward no commands.
    ///
    /// # Errors
    /// [`BadAddress`] if `addr` is not `host:port`.
    fn dial_until(&self, addr: &str, _closed: CancellationToken) -> Result<Channel, BadAddress> {
        self.dial(addr, Purpose::Calls)
    }
}

/// Runs the tasks of a connection until the token is canceled.
#[derive(Clone)]
struct RunUntil(CancellationToken);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for RunUntil {
    fn execute(&self, task: F) {
        tokio::spawn(self.0.clone().run_until_cancelled_owned(task));
    }
}

/// Dials without TLS, for loopback addresses.
#[derive(Clone, Copy, Debug, Default)]
pub struct PlainDialer;

impl Dial for PlainDialer {
    fn dial(&self, addr: &str, _: Purpose) -> Result<Channel, BadAddress> {
        Ok(endpoint(addr)?.connect_lazy())
    }

    fn dial_until(&self, addr: &str, closed: CancellationToken) -> Result<Channel, BadAddress> {
        Ok(endpoint(addr)?.executor(RunUntil(closed)).connect_lazy())
    }
}

/// Dials with mutual TLS. The peer must be a server of the same cluster.
#[derive(Clone, Debug)]
pub struct TlsDialer {
    credentials: Credentials,
}

impl TlsDialer {
    /// Each connection uses the certificate and trusted CAs that `credentials` holds at that time.
    #[must_use]
    pub fn new(credentials: Credentials) -> Self {
        Self { credentials }
    }

    fn channel(&self, endpoint: &Endpoint, addr: &str, expected: ExpectedServer) -> Channel {
        let connector = self.credentials.connector(expected);
        channel(endpoint, addr, move |addr| {
            let connector = connector.clone();
            async move { connector.dial(&addr).await }
        })
    }
}

impl Dial for TlsDialer {
    fn dial(&self, addr: &str, _: Purpose) -> Result<Channel, BadAddress> {
        Ok(self.channel(&endpoint(addr)?, addr, ExpectedServer::default()))
    }

    fn dial_server(&self, id: u64, addr: &str, _: Purpose) -> Result<Channel, BadAddress> {
        Ok(self.channel(&endpoint(addr)?, addr, ExpectedServer { id: Some(id), name: None }))
    }

    fn dial_until(&self, addr: &str, closed: CancellationToken) -> Result<Channel, BadAddress> {
        Ok(self.channel(&endpoint(addr)?.executor(RunUntil(closed)), addr, ExpectedServer::default()))
    }
}

/// Dials any peer that has the cluster key. Servers use it before they have certificates.
#[derive(Clone, Debug)]
pub struct ClusterKeyDialer {
    connector: KeyConnector,
}

impl ClusterKeyDialer {
    /// Both sides must prove that they have one of `keys`.
    #[must_use]
    pub fn new(keys: Keys) -> Self {
        Self { connector: KeyConnector::new(keys) }
    }
}

impl Dial for ClusterKeyDialer {
    fn dial(&self, addr: &str, _: Purpose) -> Result<Channel, BadAddress> {
        let connector = self.connector.clone();
        Ok(channel(&endpoint(addr)?, addr, move |addr| {
            let connector = connector.clone();
            async move { connector.dial(&addr).await }
        }))
    }
}

/// Returns a lazy channel that connects with `dial` and logs each new TLS failure once.
fn channel<F, D, S>(endpoint: &Endpoint, addr: &str, dial: D) -> Channel
where
    D: Fn(Arc<str>) -> F + Send + Sync + 'static,
    F: Future<Output = io::Result<S>> + Send + 'static,
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (addr, logger) = (Arc::<str>::from(addr), Arc::new(ErrorLogger::default()));
    let connect = service_fn(move |_| {
        let (dialed, addr, logger) = (dial(addr.clone()), addr.clone(), logger.clone());
        async move {
            let dialed = dialed.await;
            logger.log(&addr, dialed.as_ref().err());
            // Put the causes into the message, because tonic hides them.
            dialed.map(TokioIo::new).map_err(with_explanation)
        }
    });
    endpoint.connect_with_connector_lazy(connect)
}

/// Logs a TLS error only when it changes, because connections are retried many times per second.
#[derive(Debug, Default)]
struct ErrorLogger(Mutex<Option<String>>);

impl ErrorLogger {
    fn log(&self, addr: &str, error: Option<&io::Error>) {
        // This is shared by all channels, because some exist for only one request.
        static FIRST_UNKNOWN_CA: OnceLock<Instant> = OnceLock::new();
        let is_early = || FIRST_UNKNOWN_CA.get_or_init(Instant::now).elapsed() < ENROLLMENT_GRACE;
        let reason =
            error.and_then(|error| explain(error)).filter(|it| !(it.contains("unknown CA") && is_early()));
        let mut last = self.0.lock();
        if let Some(reason) = reason.as_ref().filter(|reason| last.as_ref() != Some(reason)) {
            tracing::error!(addr, reason, "TLS verification with another server failed");
        }
        *last = reason;
    }
}

/// Returns an endpoint for `addr` with the timeouts and keepalives of all server connections.
///
/// # Errors
/// [`BadAddress`] if `addr` is not `host:port`.
pub fn endpoint(addr: &str) -> Result<Endpoint, BadAddress> {
    let bad = |source| BadAddress { addr: addr.to_owned(), source };
    let endpoint = Endpoint::from_shared(format!("http://{addr}")).map_err(bad)?;
    Ok(endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT))
}
