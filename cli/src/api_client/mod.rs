//! The gRPC client of the commands. It tries each server in turn, and retries the same request while the cluster has no leader.

pub mod dev_server;
pub mod read;
pub mod token;

mod failure;
mod pinned_ca;
mod ssh_tunnel;

pub use failure::{is_transient, stream_error};
pub use read::{fetch, send, with_servers};
pub use token::in_context;

use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use pki::purpose;
use pki::tls::{Credentials, ExpectedServer, KeyConnector, Keys, with_explanation};
use proto::error::Error;
use proto::key::ClusterKey;
use proto::time::boottime;
use proto::wire::MESSAGE_BYTES;
use proto::wire::v1::control_client::ControlClient;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status};
use tower::service_fn;

use crate::address::Address;
use crate::global::Global;
use crate::output::Stderr;
use failure::{CallError, Round, classify, root_cause, unknown_outcome};
use pinned_ca::PinnedCa;
use ssh_tunnel::Tunnel;
use token::Token;

/// A server that is up accepts a connection within one round trip.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The same with a login through SSH.
const SSH_CONNECT_TIMEOUT: Duration = Duration::from_secs(6);
/// Time for a response, in addition to the wait time of a blocking read.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a request is retried while the cluster has no leader. Three elections fit in this time.
pub const ELECTION_TIMEOUT: Duration = Duration::from_secs(6);
/// Delay after the first failed pass over all servers. It doubles up to [`RETRY_DELAY`].
const MIN_RETRY_DELAY: Duration = Duration::from_millis(20);
/// Delay between passes over all servers after several have failed.
pub const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Number of passes with a broken connection before the client gives up. A restarting server breaks the
/// connection once, whereas a program that is not a minijob server breaks it every time.
const MAX_BROKEN_ROUNDS: u32 = 3;
/// Idle time before a connection with a pending request is pinged, to detect a dead machine.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Time for the answer to a ping before the client tries the next server.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for a stream that cannot move to another server. It outlasts a short outage of a wireless network or a VPN.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);

/// A connection to one server that authenticates each request.
pub type Client = InterceptedService<Channel, Bearer>;

pub fn streams(client: Client) -> ControlClient<Client> {
    ControlClient::new(client)
        .max_decoding_message_size(MESSAGE_BYTES)
        .max_encoding_message_size(MESSAGE_BYTES)
}

/// Pauses before a command reads again from servers that were unavailable. Prints `notice` unless the outage
/// `is_reported` already.
pub async fn pause_for_outage(is_reported: &mut bool, stderr: Stderr, notice: &str) {
    if !std::mem::replace(is_reported, true) {
        stderr.notice(notice);
    }
    tokio::time::sleep(RETRY_DELAY * 2).await;
}

/// A client for the servers of one cluster. Consecutive requests may go to different servers.
pub struct Servers {
    addresses: Vec<Address>,
    /// The local end of each address that leads through SSH.
    tunnels: Vec<tokio::sync::OnceCell<Tunnel>>,
    token: Option<Token>,
    /// The CA against which TLS connections are verified.
    trust: Option<Credentials>,
    /// The CA that the token names. It is used only without `trust`.
    pinned_ca: Option<PinnedCa>,
    /// If set, both sides authenticate with the cluster key instead of the token and the CA.
    key_connector: Option<KeyConnector>,
    /// The name of the context that provided the addresses.
    context: Option<String>,
    /// Whether stale reads from a follower are allowed.
    stale: bool,
    reuses_connections: bool,
    keepalive_timeout: Duration,
    /// The most recently used connection and the index of its server in `addresses`.
    current: Mutex<Option<(usize, Client)>>,
}

/// Adds the bearer token and, with `--stale`, the stale-read header.
#[derive(Clone)]
pub struct Bearer {
    token: Option<MetadataValue<Ascii>>,
    stale: bool,
}

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = &self.token {
            request.metadata_mut().insert("authorization", value.clone());
        }
        if self.stale {
            request.metadata_mut().insert("minijob-stale", MetadataValue::from_static("true"));
        }
        Ok(request)
    }
}

impl Servers {
    /// Takes the addresses and the token from the first available source: flags and environment variables,
    /// the selected context, the token, a running `minijob dev`, or the defaults. A context's token is sent only to the
    /// servers of that context.
    ///
    /// # Errors
    /// `Kind::Invalid` if an address, the token, the token file or the CA file is invalid.
    pub fn new(global: &Global) -> Result<Self, Error> {
        let given = global.addr();
        let context = global.resolved_context.as_ref().filter(|_| given.is_none());
        if let Some(context) = context {
            let addresses = context.addresses.clone();
            let token = token::for_context(global.token.as_deref(), context)?;
            let ca = global.ca_file.as_deref().or(context.ca.as_deref());
            return Self::from_parts(addresses, token, ca, Some(context.name.clone()), global.stale);
        }
        let dev = dev_server::read();
        let of_token = global.token_cluster().map(|cluster| cluster.addresses.join(","));
        let addresses = match (given.or(of_token.as_deref()), &dev) {
            // A pasted token must not choose a host for the user's SSH keys.
            (Some(text), _) if given.is_some() => Address::parse_list_with_ssh(text)?,
            (Some(text), _) => Address::parse_list(text)?,
            (None, Some(server)) => Address::parse_list(&server.addr)?,
            (None, None) => vec![Address::default()],
        };
        let token = token::find(global.token.as_deref(), &addresses, dev.as_ref())?;
        Self::from_parts(addresses, token, global.ca_file.as_deref(), None, global.stale)
    }

    /// Creates a client with an explicit address, token and CA file.
    pub fn with_token(addr: &str, token: &str, ca: Option<&Path>) -> Result<Self, Error> {
        let addresses = Address::parse_list(addr)?;
        let token = token::find(Some(token), &addresses, None)?;
        Self::from_parts(addresses, token, ca, None, false)
    }

    /// Authenticates with the cluster key instead of the token and the CA.
    #[must_use]
    pub fn with_cluster_keys(self, keys: &[ClusterKey]) -> Self {
        let secrets = keys.iter().map(|key| key.secret(purpose::PEER)).collect();
        Self { key_connector: Some(KeyConnector::new(Keys::new(secrets))), token: None, ..self }
    }

    /// Gives each request a connection of its own, so that a stream without a reader blocks no other one.
    #[must_use]
    pub fn with_separate_connections(self) -> Self {
        Self { reuses_connections: false, ..self }
    }

    /// Keeps a stalled connection for 15 seconds instead of 2, because closing it would end the remote command.
    #[must_use]
    pub fn with_stall_tolerance(self) -> Self {
        Self { keepalive_timeout: STALL_TIMEOUT, ..self }
    }

    /// Returns the path of the token file, if the token was read from one and is not from `token create`.
    #[must_use]
    pub fn token_file(&self) -> Option<&Path> {
        self.token.as_ref().filter(|token| token.cluster.is_none())?.path.as_deref()
    }

    pub fn addresses(&self) -> &[Address] {
        &self.addresses
    }

    /// Returns the CA (PEM) that the token names, once a request has downloaded it.
    pub fn downloaded_ca(&self) -> Option<&str> {
        self.pinned_ca.as_ref()?.pem()
    }

    /// Returns the URL of the most recently used server.
    #[must_use]
    pub fn current_url(&self) -> String {
        self.order().first().map(|index| self.addresses[*index].url()).unwrap_or_default()
    }

    /// Returns the local URL of the most recently used server, if it is reached through SSH.
    #[must_use]
    pub fn tunnel_url(&self) -> Option<String> {
        let index = *self.order().first()?;
        Some(self.addresses[index].through(self.tunnels[index].get()?.address).url())
    }

    /// Builds the client. It uses TLS if the token names a CA, or if a CA file is given or is found
    /// next to a local server's token file.
    fn from_parts(
        addresses: Vec<Address>,
        token: Option<Token>,
        ca: Option<&Path>,
        context: Option<String>,
        stale: bool,
    ) -> Result<Self, Error> {
        let trust = match ca {
            Some(file) => Some(token::load_ca(file)?),
            None => token::ca_next_to(token.as_ref()),
        };
        let cluster = token.as_ref().and_then(|token| token.cluster.clone());
        let pinned_ca = cluster.map(|cluster| PinnedCa::new(cluster.fingerprint));

        let has_ca = trust.is_some() || pinned_ca.is_some();
        let addresses: Vec<Address> =
            if has_ca { addresses.into_iter().map(Address::prefer_tls).collect() } else { addresses };
        if let Some(address) = addresses.iter().find(|address| address.is_secure() && !has_ca) {
            let message = format!("no CA certificate to verify {}", address.url());
            let hint =
                "set --ca-file, MINIJOB_CA_FILE or the context's `ca` to a copy of ca.pem from any server";
            return Err(Error::invalid(message).hint(hint));
        }
        Ok(Self {
            tunnels: vec![tokio::sync::OnceCell::new(); addresses.len()],
            addresses,
            token,
            trust,
            pinned_ca,
            key_connector: None,
            context,
            stale,
            reuses_connections: true,
            keepalive_timeout: KEEPALIVE_TIMEOUT,
            current: Mutex::new(None),
        })
    }

    /// Sends a read request to each server in turn until one responds.
    ///
    /// # Errors
    /// The first definitive error from a server, or `Kind::Unavailable` if no server is reachable or the
    /// cluster has had no leader for [`ELECTION_TIMEOUT`].
    pub async fn call<T, F>(&self, call: impl Fn(Client) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.call_with_wait(false, Duration::ZERO, call).await
    }

    /// Sends a blocking request, which the server may hold for up to `wait` before it responds. A write must carry
    /// a request ID, because it is sent again if its outcome is unknown.
    ///
    /// # Errors
    /// See [`Servers::call`]. If any attempt of a write may have been applied, the error has `outcome_unknown`, even
    /// if a later attempt was rejected.
    pub async fn call_with_wait<T, F>(
        &self,
        is_write: bool,
        wait: Duration,
        call: impl Fn(Client) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let started = boottime();
        let mut reached = false;
        let mut broken = 0;
        let mut delay = MIN_RETRY_DELAY;
        let mut may_be_applied = false;
        let error = 'rounds: loop {
            let mut round = Round::default();
            for index in self.order() {
                let result = self.call_server(index, wait, &call).await;
                may_be_applied |= result.as_ref().is_err_and(CallError::may_be_applied);
                match result {
                    Ok(response) => return Ok(response),
                    Err(CallError::Permanent(error)) => break 'rounds self.with_token_hint(error),
                    Err(failure) => round.record_failure(&self.addresses[index], failure),
                }
            }
            // After any server has been reached, failures may be due to a restart or an election, and the
            // request may already have been applied. Keep retrying in that case.
            reached |= round.reached;
            broken += u32::from(round.broken);
            if !reached || broken >= MAX_BROKEN_ROUNDS || boottime().since(started) >= ELECTION_TIMEOUT {
                break round.into_error(self.context.as_deref());
            }
            tokio::time::sleep(delay).await;
            delay = (delay * 2).min(RETRY_DELAY);
        };
        let is_unknown = is_write && may_be_applied;
        Err(if is_unknown { unknown_outcome(error) } else { Error { outcome_unknown: false, ..error } })
    }

    /// Tries each server until a response satisfies `is_acceptable`. If none does, returns the first
    /// response.
    pub async fn call_until<T, F>(
        &self,
        call: impl Fn(Client) -> F,
        is_acceptable: impl Fn(&T) -> bool,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let mut first = None;
        for index in self.order() {
            match self.call_server(index, Duration::ZERO, &call).await {
                Ok(response) if is_acceptable(&response) => return Ok(response),
                Ok(response) => first = first.or(Some(response)),
                Err(_) => {}
            }
        }
        match first {
            Some(response) => Ok(response),
            None => self.call(call).await,
        }
    }

    /// Returns the indexes of all servers, starting with the most recently used one.
    fn order(&self) -> Vec<usize> {
        let first = self.lock().as_ref().map_or(0, |(index, _)| *index);
        (0..self.addresses.len()).map(|step| (first + step) % self.addresses.len()).collect()
    }

    async fn call_server<T, F>(
        &self,
        index: usize,
        wait: Duration,
        call: &impl Fn(Client) -> F,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let client = self.client(index).await.map_err(|error| {
            let of_ssh = self.tunnels[index].get().and_then(Tunnel::take_failure);
            CallError::Unreachable(of_ssh.unwrap_or_else(|| root_cause(&*error)))
        })?;

        let limit = REQUEST_TIMEOUT + wait;
        let result = match tokio::time::timeout(limit, call(client)).await {
            Ok(Ok(response)) => return Ok(response.into_inner()),
            Ok(Err(status)) => classify(&status),
            Err(_) => CallError::Broken(format!("timed out after {}", crate::output::format_duration(limit))),
        };
        if matches!(result, CallError::Broken(_)) {
            *self.lock() = None;
        }
        Err(result)
    }

    async fn client(&self, index: usize) -> Result<Client, tower::BoxError> {
        if let Some((_, client)) =
            self.lock().as_ref().filter(|(current, _)| *current == index && self.reuses_connections)
        {
            return Ok(client.clone());
        }

        let (mut address, mut connect_timeout) = (self.addresses[index].clone(), CONNECT_TIMEOUT);
        if let Some(host) = address.ssh() {
            let open = || ssh_tunnel::open(host.to_owned(), address.host_and_port());
            address = address.through(self.tunnels[index].get_or_try_init(open).await?.address);
            connect_timeout = SSH_CONNECT_TIMEOUT;
        }

        let address = &address;
        let endpoint = Endpoint::from_shared(format!("http://{}", address.host_and_port()))?
            .connect_timeout(connect_timeout)
            .tcp_nodelay(true)
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(self.keepalive_timeout);
        let channel = match (&self.key_connector, &self.trust, &self.pinned_ca) {
            (Some(keys), ..) => connect_with_key(endpoint, keys, address).await?,
            (_, Some(trust), _) if address.is_secure() => connect_with_ca(endpoint, trust, address).await?,
            (.., Some(pinned)) if address.is_secure() => {
                let trust = pinned.credentials(address).await?;
                connect_with_ca(endpoint, &trust, address).await?
            }
            _ => endpoint.connect().await?,
        };
        let bearer =
            Bearer { token: self.token.as_ref().map(|token| token.header.clone()), stale: self.stale };
        let client = InterceptedService::new(channel, bearer);
        *self.lock() = Some((index, client.clone()));
        Ok(client)
    }

    /// Adds a hint to a permission error. Only the client knows where the token came from.
    fn with_token_hint(&self, error: Error) -> Error {
        if !error.kind.is_denial() {
            return error;
        }
        let hint = match &self.token {
            Some(token) if error.hint.is_empty() => {
                format!("the token came from {}; check that it belongs to this cluster", token.source)
            }
            Some(token) => format!("the token came from {}; {}", token.source, error.hint),
            None => token::missing_token_hint(),
        };
        error.hint(hint)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Option<(usize, Client)>> {
        self.current.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

/// Connects over TLS and verifies the server against the CA. TLS errors are converted to readable messages
/// before tonic wraps them.
async fn connect_with_ca(
    endpoint: Endpoint,
    trust: &Credentials,
    address: &Address,
) -> Result<Channel, tonic::transport::Error> {
    let (connector, addr) = (trust.connector(ExpectedServer::default()), address.host_and_port());
    let connect = service_fn(move |_| {
        let (connector, addr) = (connector.clone(), addr.clone());
        async move { connector.dial(&addr).await.map(TokioIo::new).map_err(with_explanation) }
    });
    endpoint.connect_with_connector(connect).await
}

/// Connects over TLS and authenticates both sides with the cluster key.
async fn connect_with_key(
    endpoint: Endpoint,
    keys: &KeyConnector,
    address: &Address,
) -> Result<Channel, tonic::transport::Error> {
    let (keys, addr) = (keys.clone(), address.host_and_port());
    let connect = service_fn(move |_| {
        let (keys, addr) = (keys.clone(), addr.clone());
        async move { keys.dial(&addr).await.map(TokioIo::new).map_err(with_explanation) }
    });
    endpoint.connect_with_connector(connect).await
}
