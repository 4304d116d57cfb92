//! Mutual TLS between two agents, for the tunnel of service names.
//!
//! Each side verifies the other's certificate as a client certificate. Agent certificates therefore need no server
//! usage, and cannot pass for a server's certificate anywhere else.
//!
//! Sessions are resumed, because every application connection needs a handshake. A change of the certificate or of the
//! trusted CAs discards all sessions, and the peer's role, expiry and revocation are checked after every handshake.

use std::io;
use std::net::Ipv6Addr;
use std::sync::{Arc, Mutex, PoisonError};

use proto::ids::NodeId;
use rustls::client::Resumption;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::Ticketer;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{CertificateError, DistinguishedName, Error, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
/// Either side of a connection between two agents.
pub use tokio_rustls::TlsStream as PeerStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::connect::verified_by;
use super::signatures::checks_signatures;
use super::verifier::ClientVerifier;
use super::{Credentials, PROVIDER, Trust};
use crate::certificate;
use crate::member::Role;

const PROTOCOL: &[u8] = b"minijob-tunnel/1";
/// The size of the client's session cache, which keeps up to eight sessions for each peer.
const SESSIONS: usize = 8 * 256;

/// The node in a verified certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PeerId {
    pub node: NodeId,
    /// The hash of the public key. A node that has enrolled again has a new key, but its old certificate stays valid.
    pub key: [u8; 32],
    /// Whether the peer is the node's ingress process, which has only a delegated key.
    pub is_ingress: bool,
}

/// Opens and accepts connections between agents. The caller must limit the duration and number of handshakes.
pub struct PeerTls {
    credentials: Credentials,
    configs: Mutex<Option<Configs>>,
}

/// The configurations for one certificate and one set of CAs. They own the sessions.
struct Configs {
    key: Arc<CertifiedKey>,
    trust: Arc<Trust>,
    acceptor: TlsAcceptor,
    connector: TlsConnector,
}

impl PeerTls {
    #[must_use]
    pub const fn new(credentials: Credentials) -> Self {
        Self { credentials, configs: Mutex::new(None) }
    }

    /// Performs the server's handshake, and returns the node in the peer's certificate.
    ///
    /// # Errors
    /// Fails unless the peer has a valid agent certificate of this cluster.
    pub async fn accept<T>(&self, stream: T) -> io::Result<(PeerStream<T>, PeerId)>
    where
        T: AsyncRead + AsyncWrite + Unpin,
    {
        let stream = self.current(|configs| configs.acceptor.accept(stream))?.await?.into();
        let peer = self.peer_of(&stream)?;
        Ok((stream, peer))
    }

    /// Performs the client's handshake. A rejection of this agent's certificate only appears on the first read.
    ///
    /// # Errors
    /// Fails unless the peer has a valid agent certificate for `node`, and for `key` if that is given.
    pub async fn connect<T>(
        &self,
        stream: T,
        node: NodeId,
        key: Option<[u8; 32]>,
    ) -> io::Result<PeerStream<T>>
    where
        T: AsyncRead + AsyncWrite + Unpin,
    {
        // The name is only the key of the session cache. TLS does not send a name that is an IP address.
        let name = ServerName::from(Ipv6Addr::from_bits(node.0.into()));
        let stream = self.current(|configs| configs.connector.connect(name, stream))?.await?.into();
        let found = self.peer_of(&stream)?;
        if found.node != node {
            return Err(io::Error::other(format!("the peer is node {}, expected node {node}", found.node)));
        }
        if key.is_some_and(|key| key != found.key) {
            return Err(io::Error::other("the peer's certificate has been replaced by one with another key"));
        }
        Ok(stream)
    }

    fn peer_of<T>(&self, stream: &PeerStream<T>) -> io::Result<PeerId> {
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let presented = chain.last().ok_or_else(|| io::Error::other("the peer has no certificate"))?;
        let info = certificate::read(presented).map_err(io::Error::other)?;
        let problem = if info.member.role != Role::Agent {
            "is not an agent"
        } else if info.expires_at < proto::time::now() {
            "has an expired certificate"
        } else if self.credentials.is_revoked(info.member.id) {
            "has been revoked"
        } else {
            return Ok(PeerId { node: NodeId(info.member.id), key: info.key, is_ingress: chain.len() > 1 });
        };
        Err(io::Error::other(format!("the peer, {}, {problem}", info.member)))
    }

    fn current<R>(&self, start: impl FnOnce(&Configs) -> R) -> io::Result<R> {
        let key = self.credentials.key().ok_or_else(|| io::Error::other("this node has no certificate"))?;
        let trust = self.credentials.trust();
        let mut cached = self.configs.lock().unwrap_or_else(PoisonError::into_inner);
        let configs = match cached.take() {
            Some(configs) if Arc::ptr_eq(&configs.key, &key) && Arc::ptr_eq(&configs.trust, &trust) => {
                configs
            }
            _ => self.configure(key, trust).map_err(io::Error::other)?,
        };
        Ok(start(cached.insert(configs)))
    }

    fn configure(&self, key: Arc<CertifiedKey>, trust: Arc<Trust>) -> Result<Configs, Error> {
        let verifier = Arc::new(ClientVerifier(self.credentials.clone()));
        let resolver = Arc::new(SingleCertAndKey::from(key.clone()));
        let mut server = ServerConfig::builder_with_provider(PROVIDER.clone())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::new(AcceptsDelegation(verifier.clone())))
            .with_cert_resolver(resolver.clone());
        server.alpn_protocols = vec![PROTOCOL.to_vec()];
        server.ticketer = Ticketer::new()?;
        server.send_tls13_tickets = 1;
        let mut client = verified_by(AsClient(verifier)).with_client_cert_resolver(resolver);
        client.alpn_protocols = vec![PROTOCOL.to_vec()];
        client.resumption = Resumption::in_memory_sessions(SESSIONS);
        Ok(Configs { key, trust, acceptor: Arc::new(server).into(), connector: Arc::new(client).into() })
    }
}

impl std::fmt::Debug for PeerTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PeerTls(..)")
    }
}

/// Verifies the connecting side, which presents a member's certificate, or a delegation followed by one.
#[derive(Debug)]
struct AcceptsDelegation(Arc<ClientVerifier>);

impl ClientCertVerifier for AcceptsDelegation {
    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        first: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match others {
            [] => self.0.verify_client_cert(first, &[], now),
            [member] if certificate::is_delegated_by(first, member) => {
                self.0.verify_client_cert(member, &[], now)
            }
            _ => Err(CertificateError::BadSignature.into()),
        }
    }

    checks_signatures!();
}

/// Verifies the certificate of the accepting side as a client certificate.
#[derive(Debug)]
struct AsClient(Arc<ClientVerifier>);

impl ServerCertVerifier for AsClient {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // The peer's identity is read from its last certificate.
        if !others.is_empty() {
            return Err(CertificateError::UnknownIssuer.into());
        }
        self.0.verify_client_cert(certificate, &[], now).map(|_| ServerCertVerified::assertion())
    }

    checks_signatures!();
}

#[cfg(test)]
mod tests {
    use rustls::HandshakeKind;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::Identity;
    use crate::testing::{self, credentials, member};
    use crate::tls::{ExpectedServer, explain};

    /// Returns the node that the server saw, and whether the session was resumed.
    async fn call(client: &PeerTls, server: &PeerTls, node: u64) -> Result<(u64, bool), String> {
        let (near, far) = tokio::io::duplex(1 << 16);
        let accept = async {
            let (mut stream, peer) = server.accept(far).await?;
            stream.write_u64(peer.node.0).await
        };
        let connect = async {
            let mut stream = client.connect(near, NodeId(node), None).await?;
            let is_resumed = stream.get_ref().1.handshake_kind() == Some(HandshakeKind::Resumed);
            io::Result::Ok((stream.read_u64().await?, is_resumed))
        };
        match tokio::join!(accept, connect) {
            (_, Ok(seen)) => Ok(seen),
            (accepted, Err(error)) => Err(format!("{error}; {:?}", accepted.map_err(|it| it.to_string()))),
        }
    }

    #[tokio::test]
    async fn both_sides_must_be_agents_of_the_cluster() {
        let ca = testing::ca();
        let agent = |id| PeerTls::new(credentials(&ca, Role::Agent, "a", id));
        assert_eq!(call(&agent(1), &agent(2), 2).await, Ok((1, false)));
        assert!(call(&agent(1), &agent(2), 3).await.unwrap_err().contains("expected node"));
        let server = PeerTls::new(credentials(&ca, Role::Server, "s", 2));
        let foreign = credentials(&testing::ca(), Role::Agent, "x", 2);
        foreign.set_trust(testing::trust(&ca));
        for (other, error) in
            [(server, "is not an agent"), (PeerTls::new(foreign), "invalid peer certificate")]
        {
            assert!(call(&agent(1), &other, 2).await.unwrap_err().contains(error));
            assert!(call(&other, &agent(1), 1).await.unwrap_err().contains(error));
        }
    }

    #[tokio::test]
    async fn client_without_a_certificate_is_rejected_and_no_agent_passes_for_a_server() {
        let ca = testing::ca();
        let agent = PeerTls::new(credentials(&ca, Role::Agent, "a", 1));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let accept = async || agent.accept(listener.accept().await.unwrap().0).await.unwrap_err();
        let anonymous = crate::tls::connect::insecure_skip_verify(PROTOCOL);
        let text = address.to_string();
        let (error, _stream) = tokio::join!(accept(), anonymous.dial(&text));
        assert_eq!(error.to_string(), "the peer has no certificate");
        let member = credentials(&ca, Role::Agent, "b", 2).connector(ExpectedServer::default());
        let (_, result) = tokio::join!(accept(), member.connect(TcpStream::connect(address).await.unwrap()));
        assert!(explain(&result.unwrap_err()).is_some());
    }

    #[tokio::test]
    async fn delegated_key_passes_only_for_the_ingress_of_its_own_node() {
        let ca = testing::ca();
        let agent = |id| credentials(&ca, Role::Agent, "a", id);
        let from_pem =
            |pem: &str| Credentials::for_member(Identity::from_pem(pem).unwrap(), testing::trust(&ca));
        let pem = agent(1).delegated_pem().unwrap();
        let (ingress, server) = (PeerTls::new(from_pem(&pem)), PeerTls::new(agent(2)));

        // The second connection resumes the session.
        for _ in 0..2 {
            let (near, far) = tokio::io::duplex(1 << 16);
            let (accepted, connected) =
                tokio::join!(server.accept(far), ingress.connect(near, NodeId(2), None));
            let (mut stream, peer) = accepted.unwrap();
            assert_eq!((peer.node, peer.is_ingress), (NodeId(1), true));
            stream.write_u8(0).await.unwrap();
            connected.unwrap().read_u8().await.unwrap();
        }
        assert!(call(&server, &ingress, 1).await.is_err(), "it cannot accept tunnels");

        let certificate_of = |pem: &str| pem[pem.find("-----BEGIN CERTIFICATE").unwrap()..].to_owned();
        let forged = pem.replace(&certificate_of(&pem), &certificate_of(&agent(3).secret_pem().unwrap()));
        assert!(call(&PeerTls::new(from_pem(&forged)), &server, 2).await.is_err());

        let chain = from_pem(&pem).key().unwrap().cert.clone();
        let of_servers = ClientVerifier(credentials(&ca, Role::Server, "s", 9));
        assert!(of_servers.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()).is_err());
    }

    #[tokio::test]
    async fn resumed_session_outlives_no_change_of_the_credentials() {
        let ca = testing::ca();
        let (near, far) = (credentials(&ca, Role::Agent, "a", 1), credentials(&ca, Role::Agent, "b", 2));
        let (client, server) = (PeerTls::new(near.clone()), PeerTls::new(far.clone()));
        assert_eq!(call(&client, &server, 2).await, Ok((1, false)));
        assert_eq!(call(&client, &server, 2).await, Ok((1, true)));
        far.set_revoked([1].into());
        assert!(call(&client, &server, 2).await.unwrap_err().contains("has been revoked"));
        near.set_identity(&testing::issue(&ca, &member(Role::Agent, "c", 3), proto::time::now()));
        assert_eq!(call(&client, &server, 2).await, Ok((3, false)));
        far.set_trust(testing::trust(&testing::ca()));
        assert!(call(&client, &server, 2).await.unwrap_err().contains("invalid peer certificate"));
    }
}
