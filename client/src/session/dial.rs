//! Opens connections to servers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use pki::tls::{ExpectedServer, is_unknown_ca, with_explanation};
use proto::error::{Error, Kind};
use proto::wire::v1::agent_client::AgentClient;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

use crate::enrollment::{EnrollmentError, Membership};

pub(crate) const DIAL_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum size of a server message: a full assignment set with thousands of allocations.
const SERVER_MESSAGE_BYTES_MAX: usize = 64 << 20;

/// Interval of HTTP/2 keep-alive pings on an idle connection. A session does not rely on them, because its
/// heartbeats are more frequent.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(12);

#[derive(Debug, thiserror::Error)]
pub enum DialError {
    #[error("invalid server address `{server}`")]
    Address { server: String, source: tonic::transport::Error },
    #[error("cannot enroll with server {server}")]
    Enroll { server: String, source: Box<EnrollmentError> },
    #[error("cannot reach the server {server}")]
    Connect { server: String, source: tonic::transport::Error },
}

impl From<DialError> for Error {
    fn from(error: DialError) -> Self {
        Self::new(Kind::Unavailable, format!("the agent cannot open another connection: {error}"))
    }
}

/// Opens authenticated connections to servers. Clones share the same credentials.
#[derive(Clone, Debug, Default)]
pub struct Dialer {
    token: Option<MetadataValue<Ascii>>,
    membership: Option<Membership>,
}

impl Dialer {
    /// Uses TLS with a client certificate if `membership` is set, and the token without TLS otherwise.
    #[must_use]
    pub fn new(token: Option<&str>, membership: Option<Membership>) -> Self {
        let token = token.filter(|_| membership.is_none()).and_then(bearer);
        Self { token, membership }
    }

    pub(super) fn uses_tls(&self) -> bool {
        self.membership.is_some()
    }

    /// Connects to `host:port` or a URL. An agent that has no certificate enrolls with that server first.
    pub(super) async fn dial(&self, server: &str) -> Result<AgentClient<Channel>, DialError> {
        let channel = match &self.membership {
            None => endpoint(server)?.connect().await,
            Some(membership) => {
                let addr = host_and_port(server);
                let not_enrolled =
                    |source| DialError::Enroll { server: server.to_owned(), source: Box::new(source) };
                membership.ensure(addr).await.map_err(not_enrolled)?;
                match connect_tls(membership, endpoint(addr)?, addr).await {
                    Err(TlsError { is_unknown_ca: true, .. }) if membership.has_join_token() => {
                        membership.reenroll(addr).await.map_err(not_enrolled)?;
                        connect_tls(membership, endpoint(addr)?, addr).await
                    }
                    result => result,
                }
                .map_err(|error| error.source)
            }
        };
        let channel = channel.map_err(|source| DialError::Connect { server: server.to_owned(), source })?;
        Ok(AgentClient::new(channel).max_decoding_message_size(SERVER_MESSAGE_BYTES_MAX))
    }

    /// Enrolls again after the servers have ended the agent's enrollment. Returns `None` without a join token.
    pub(super) async fn reenroll(&self, server: &str) -> Option<Result<(), EnrollmentError>> {
        let membership = self.membership.as_ref().filter(|it| it.has_join_token())?;
        Some(membership.replace_key(host_and_port(server)).await)
    }

    /// Connects repeatedly for a while, and so enrolls again if the server has changed its CA. New servers adopt the
    /// CA of a backup a moment after its restore, and a session that began in between would never notice.
    pub(super) async fn follow_restored_ca(self, server: String) {
        for seconds in [1, 1, 2, 4, 8, 16, 32].into_iter().filter(|_| self.uses_tls()) {
            tokio::time::sleep(std::time::Duration::from_secs(seconds)).await;
            self.dial(&server).await.ok();
        }
    }

    /// Returns the reason if the server closes connections because it rejects the agent's certificate.
    pub(super) async fn certificate_rejection(&self, server: &str) -> Option<String> {
        let connector = self.membership.as_ref()?.credentials().connector(ExpectedServer::default());
        connector.rejection_reason(host_and_port(server)).await
    }

    /// Wraps `body` in a request, adding the token if there is one.
    pub(super) fn request<T>(&self, body: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(body);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("authorization", token.clone());
        }
        request
    }
}

fn endpoint(server: &str) -> Result<Endpoint, DialError> {
    let url = if server.contains("://") { server.to_owned() } else { format!("http://{server}") };
    let endpoint = Endpoint::from_shared(url)
        .map_err(|source| DialError::Address { server: server.to_owned(), source })?;
    Ok(endpoint
        .connect_timeout(DIAL_TIMEOUT)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(DIAL_TIMEOUT)
        .keep_alive_while_idle(true))
}

struct TlsError {
    source: tonic::transport::Error,
    /// Whether the server has a different CA. It is tracked separately, because tonic only passes on the
    /// error text.
    is_unknown_ca: bool,
}

/// Connects over TLS. Any server certificate from the cluster's CA is accepted, regardless of its name.
async fn connect_tls(membership: &Membership, endpoint: Endpoint, addr: &str) -> Result<Channel, TlsError> {
    let saw_unknown_ca = Arc::new(AtomicBool::new(false));
    let flag = saw_unknown_ca.clone();
    let connector = membership.credentials().connector(ExpectedServer::default());
    let addr = addr.to_owned();
    let connect = service_fn(move |_| {
        let (connector, addr, flag) = (connector.clone(), addr.clone(), flag.clone());
        async move {
            let dialed = connector.dial(&addr).await;
            flag.store(dialed.as_ref().is_err_and(is_unknown_ca), Ordering::Relaxed);
            // Convert the error to a readable message before tonic wraps it.
            dialed.map(TokioIo::new).map_err(with_explanation)
        }
    });
    let connected = endpoint.connect_with_connector(connect).await;
    connected.map_err(|source| TlsError { source, is_unknown_ca: saw_unknown_ca.load(Ordering::Relaxed) })
}

/// Strips the scheme and trailing slashes from an address.
fn host_and_port(server: &str) -> &str {
    let rest = server.split_once("://").map_or(server, |(_, rest)| rest);
    rest.trim_end_matches('/')
}

/// Builds the authorization header, marked as sensitive so that it is not logged. Returns `None` if the token
/// is not a valid header value.
fn bearer(token: &str) -> Option<MetadataValue<Ascii>> {
    let mut value: MetadataValue<Ascii> = format!("Bearer {token}").parse().ok()?;
    value.set_sensitive(true);
    Some(value)
}
