//! Requests a certificate from a server: the first with the cluster key (servers) or a join token (agents), and
//! later ones with the current certificate.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use proto::error::{Error as Refusal, Kind, root_cause};
use proto::wire::v1;
use proto::wire::v1::enrollment_client::EnrollmentClient;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

use crate::ca::{self, Ca};
use crate::enroll::{EnrollRequest, Grant, ProofError};
use crate::identity::{self, Identity, PendingIdentity};
use crate::join_token::JoinToken;
use crate::member::Member;
use crate::proof::Secret;
use crate::tls::{Connector, Credentials, ExpectedServer, Trust, TrustError, binding, explain, unverified};
use crate::{purpose, seal};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// An agent enrolls with one server at a time, so an unreachable one must not hold up the others for long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct Enrolled {
    pub identity: Identity,
    pub trust: Trust,
    /// The CA with its private key.
    pub authority: Ca,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The connection or the TLS handshake failed, or the request timed out.
    #[error("cannot get a certificate from the server at {addr}: {message}")]
    Unreachable { addr: String, message: String },
    #[error("cannot get a certificate from the server at {addr}: {why}", why = message_with_hint(.refusal))]
    Refused { addr: String, refusal: Refusal },
    /// The server did not prove that it has the cluster key.
    #[error("cannot verify the response from {addr}: {source}")]
    Unverified { addr: String, source: ProofError },
    /// The server's CA is not the one that the join token pins.
    #[error(
        "the join token is not for the cluster of the server at {addr}, so the token was not sent. If a snapshot is \
         about to be restored onto that server, leave the agent running: it reconnects after the restore. Otherwise, \
         check the address and that no proxy intercepts the connection, or create a token for this cluster with \
         `minijob join-token create`"
    )]
    OtherCluster { addr: String },
    /// Key generation failed, or the issued certificate does not match the key.
    #[error("cannot obtain a certificate: {0}")]
    Identity(identity::Error),
    #[error("the CA that came with the certificate cannot be used: {0}")]
    Trust(TrustError),
    #[error("cannot decrypt the cluster's CA: {0}")]
    Sealed(seal::Error),
    #[error("the cluster's CA cannot be used: {0}")]
    Authority(ca::Error),
}

/// Enrolls a server with the server at `addr` (`host:port`), trying each of `secrets` in turn. `secrets` are derived
/// for [`purpose::ENROLL`]. `sealing` are derived for [`purpose::AUTHORITY`].
///
/// Each call gets a new certificate. Earlier ones stay valid.
///
/// # Errors
/// Fails if the server is unreachable, rejects every key, or sends an invalid response.
pub async fn enroll(
    addr: &str,
    secrets: &[Secret],
    sealing: &[Secret],
    member: &Member,
    hosts: &[String],
) -> Result<Enrolled, Error> {
    let mut last = Error::Unverified { addr: addr.to_owned(), source: ProofError::NoKey };
    for secret in secrets {
        match timeout(REQUEST_TIMEOUT, enroll_with(addr, secret, sealing, member, hosts)).await {
            Ok(Ok(enrolled)) => return Ok(enrolled),
            // During a key rotation, the server may not have this key yet.
            Ok(Err(error @ Error::Refused { .. })) => last = error,
            Ok(Err(error)) => return Err(error),
            Err(_) => return Err(timed_out(addr)),
        }
    }
    Err(last)
}

async fn enroll_with(
    addr: &str,
    secret: &Secret,
    sealing: &[Secret],
    member: &Member,
    hosts: &[String],
) -> Result<Enrolled, Error> {
    let pending = PendingIdentity::new().map_err(Error::Identity)?;
    let stream = dial(addr, &unverified()).await?;
    let binding = binding(&stream).map_err(|error| connection_error(addr, &error))?;
    let enroll_request =
        EnrollRequest::new(secret, &binding, member.clone(), hosts.to_vec(), pending.request().to_vec());
    let message = v1::EnrollRequest {
        name: member.name.clone(),
        id: member.id,
        hosts: enroll_request.hosts.clone(),
        request: enroll_request.request.clone().into(),
        proof: enroll_request.proof.to_vec().into(),
    };
    let answer = client(addr, stream).await?.enroll(message).await;
    let answer = answer.map_err(|status| status_error(addr, &status))?.into_inner();
    let unproven = |source| Error::Unverified { addr: addr.to_owned(), source };
    let grant = Grant {
        certificate: answer.certificate.to_vec(),
        trust: answer.trust,
        proof: answer.proof.as_ref().try_into().map_err(|_| unproven(ProofError::WrongKey))?,
    };
    grant.check(secret, &binding, &enroll_request).map_err(unproven)?;
    let authority = open_authority(sealing, &answer.authority)?;
    let identity = pending.with_certificate(grant.certificate).map_err(Error::Identity)?;
    let trust = Trust::from_pem(&grant.trust).map_err(Error::Trust)?;
    Ok(Enrolled { identity, trust, authority })
}

/// Decrypts and parses a sealed CA.
///
/// # Errors
/// Returns [`Error::Sealed`] if decryption fails, and [`Error::Authority`] if the content is not a CA.
pub fn open_authority(secrets: &[Secret], sealed: &[u8]) -> Result<Ca, Error> {
    let text = seal::open(secrets, purpose::AUTHORITY, sealed).map_err(Error::Sealed)?;
    Ca::from_pem(&String::from_utf8_lossy(&text)).map_err(Error::Authority)
}

/// Returns the CA (PEM) that the server at `addr` claims to have. The caller must compare it with a fingerprint.
///
/// # Errors
/// Fails if the server is unreachable, or its cluster has no CA yet.
pub async fn unverified_ca(addr: &str) -> Result<String, Error> {
    let get_ca = |mut client: Client| async move { client.get_ca(v1::GetCaRequest {}).await };
    Ok(call(addr, &unverified(), get_ca).await?.trust)
}

/// Enrolls an agent through the server at `addr`, with the key of `pending`. The token is sent only to a server
/// whose certificate is from the CA that the token pins.
///
/// # Errors
/// Fails if the server is unreachable, belongs to another cluster or rejects the token.
pub async fn join(
    addr: &str,
    token: &JoinToken,
    member: &Member,
    pending: &PendingIdentity,
) -> Result<(Identity, Trust), Error> {
    let trust = unverified_ca(addr).await?;
    if !token.pins(&trust) {
        return Err(Error::OtherCluster { addr: addr.to_owned() });
    }
    let credentials = Credentials::for_client(Trust::from_pem(&trust).map_err(Error::Trust)?);
    let (token, request) = (token.reveal().to_owned(), pending.request().to_vec().into());
    let request = v1::JoinAgentRequest { token, name: member.name.clone(), id: member.id, request };
    let send = |mut client: Client, request| async move { client.join(request).await };
    certify(addr, &credentials, pending, request, send).await
}

/// Gets a new certificate for an agent's key through the server at `addr`, authenticating with the current one.
///
/// # Errors
/// Fails if the server is unreachable, rejects the request, or sends an invalid response.
pub async fn renew(addr: &str, credentials: &Credentials) -> Result<(Identity, Trust), Error> {
    let pending = credentials.signing_request().map_err(Error::Identity)?;
    let request = v1::RenewRequest { request: pending.request().to_vec().into() };
    let send = |mut client: Client, request| async move { client.renew(request).await };
    certify(addr, credentials, &pending, request, send).await
}

/// Gets a new certificate for the key of an agent's expired certificate. `trust` verifies the server.
///
/// # Errors
/// Fails like [`renew`]. The server refuses an agent that was really absent for longer than a certificate
/// lasts, and a certificate that is older than the last one that the agent renewed.
pub async fn renew_expired(addr: &str, expired: &Identity, trust: Trust) -> Result<(Identity, Trust), Error> {
    let pending = PendingIdentity::for_key_of(expired).map_err(Error::Identity)?;
    let (request, certificate) = (pending.request().to_vec().into(), expired.certificate().to_vec().into());
    let request = v1::RenewExpiredRequest { request, certificate };
    let send = |mut client: Client, request| async move { client.renew_expired(request).await };
    certify(addr, &Credentials::for_client(trust), &pending, request, send).await
}

/// Returns whether the server at `addr` lists the node of the agent's certificate as up.
///
/// # Errors
/// Fails if the server is unreachable or rejects the certificate.
pub async fn is_node_up(addr: &str, credentials: &Credentials) -> Result<bool, Error> {
    let send = |mut client: Client| async move { client.get_own_node(v1::GetOwnNodeRequest {}).await };
    Ok(call(addr, &credentials.connector(ExpectedServer::default()), send).await?.is_up)
}

type Client = EnrollmentClient<Channel>;

/// Requests a certificate for `pending` from the server at `addr`, or from the leader that it names.
async fn certify<R: Clone, F>(
    addr: &str,
    credentials: &Credentials,
    pending: &PendingIdentity,
    request: R,
    send: impl Fn(Client, R) -> F,
) -> Result<(Identity, Trust), Error>
where
    F: Future<Output = Result<tonic::Response<v1::RenewResponse>, tonic::Status>>,
{
    let connector = credentials.connector(ExpectedServer::default());
    let answer = match call(addr, &connector, |client| send(client, request.clone())).await {
        Err(Error::Refused { refusal, .. })
            if refusal.kind == Kind::NotLeader && !refusal.hint.is_empty() =>
        {
            call(&refusal.hint, &connector, |client| send(client, request)).await?
        }
        answer => answer?,
    };
    let identity = pending.with_certificate(answer.certificate.to_vec()).map_err(Error::Identity)?;
    Ok((identity, Trust::from_pem(&answer.trust).map_err(Error::Trust)?))
}

/// Makes one call on a new connection.
async fn call<T, F>(addr: &str, connector: &Connector, send: impl FnOnce(Client) -> F) -> Result<T, Error>
where
    F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
{
    let exchange = async {
        let answer = send(client(addr, dial(addr, connector).await?).await?).await;
        answer.map(tonic::Response::into_inner).map_err(|status| status_error(addr, &status))
    };
    timeout(REQUEST_TIMEOUT, exchange).await.unwrap_or_else(|_| Err(timed_out(addr)))
}

async fn dial(addr: &str, connector: &Connector) -> Result<TlsStream<TcpStream>, Error> {
    let connect = async {
        let addresses: Vec<_> = tokio::net::lookup_host(addr).await?.collect();
        let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(&addresses[..])).await;
        let stream = connected.map_err(std::io::Error::from)??;
        stream.set_nodelay(true)?;
        connector.connect(stream).await
    };
    connect.await.map_err(|error| connection_error(addr, &error))
}

/// Creates a gRPC client that uses only this connection, because a new connection would have a different
/// binding.
async fn client(addr: &str, stream: TlsStream<TcpStream>) -> Result<EnrollmentClient<Channel>, Error> {
    let unreached = |error: tonic::transport::Error| connection_error(addr, &error);
    let endpoint = Endpoint::from_shared(format!("http://{addr}")).map_err(unreached)?;
    let once = Mutex::new(Some(stream));
    let connect = service_fn(move |_| {
        let stream = once.lock().unwrap_or_else(PoisonError::into_inner).take();
        async move { stream.map(TokioIo::new).ok_or_else(|| std::io::Error::from(std::io::ErrorKind::BrokenPipe)) }
    });
    endpoint.connect_with_connector(connect).await.map(EnrollmentClient::new).map_err(unreached)
}

fn timed_out(addr: &str) -> Error {
    Error::Unreachable { addr: addr.to_owned(), message: format!("timed out after {REQUEST_TIMEOUT:?}") }
}

fn connection_error(addr: &str, error: &(dyn std::error::Error + 'static)) -> Error {
    let message = explain(error).unwrap_or_else(|| root_cause(error).to_string());
    Error::Unreachable { addr: addr.to_owned(), message }
}

fn status_error(addr: &str, status: &tonic::Status) -> Error {
    match explain(status) {
        Some(message) => Error::Unreachable { addr: addr.to_owned(), message },
        None => Error::Refused { addr: addr.to_owned(), refusal: Refusal::from(status) },
    }
}

fn message_with_hint(refusal: &Refusal) -> String {
    match refusal.hint.as_str() {
        "" => refusal.message.clone(),
        hint => format!("{}; {hint}", refusal.message),
    }
}
