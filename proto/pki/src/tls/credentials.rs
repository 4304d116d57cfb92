//! This process's certificate, trusted CAs and revocation list. All can be replaced at run time.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use arc_swap::{ArcSwap, ArcSwapOption};
use proto::time::Timestamp;
use rustls::client::ResolvesClientCert;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoClientAuth, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{ServerConfig, SignatureScheme};
use tokio::sync::watch;

use super::accept::Acceptor;
use super::connect::{Connector, SNI_NAME, verified_by};
use super::keyed::{self, Keys};
use super::verifier::{ClientVerifier, ExpectedServer, ServerVerifier};
use super::{OperatorCertificate, PROTOCOLS, PROVIDER, Trust};
use crate::ca::{self, Ca};
use crate::certificate::CertificateInfo;
use crate::identity::{self, Identity, PendingIdentity};
use crate::member::Member;

/// Shared, reloadable TLS credentials. A change through any clone applies to all later handshakes. Existing
/// connections stay open, so the code that revokes a member must close them.
#[derive(Clone, Debug)]
pub struct Credentials(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    certificate: ArcSwapOption<Identity>,
    operator_certificate: OnceLock<OperatorCertificate>,
    trust: ArcSwap<Trust>,
    revoked: watch::Sender<BTreeSet<u64>>,
}

impl Credentials {
    /// Creates credentials that present a member certificate.
    #[must_use]
    pub fn for_member(identity: Identity, trust: Trust) -> Self {
        let credentials = Self::for_client(trust);
        credentials.set_identity(&identity);
        credentials
    }

    /// Creates credentials for a server that has not enrolled yet. They present a throwaway certificate and
    /// trust no CA, so that peers can connect with [`super::unverified`] and exchange proofs. Install real
    /// credentials later with [`Credentials::set_trust`] and [`Credentials::set_identity`].
    ///
    /// # Errors
    /// Fails if the member name is invalid or key generation fails.
    pub fn provisional(member: &Member, now: Timestamp) -> Result<Self, ca::Error> {
        let pending = PendingIdentity::new().map_err(to_ca_error)?;
        let certificate = Ca::create("provisional")?.issue(pending.request(), member, &[], now)?;
        let identity = pending.with_certificate(certificate).map_err(to_ca_error)?;
        Ok(Self::for_member(identity, Trust::empty()))
    }

    /// Creates credentials for an API client, which presents no certificate and authenticates with a token.
    #[must_use]
    pub fn for_client(trust: Trust) -> Self {
        Self(Arc::new(Shared {
            certificate: ArcSwapOption::empty(),
            operator_certificate: OnceLock::new(),
            trust: ArcSwap::from_pointee(trust),
            revoked: watch::Sender::default(),
        }))
    }

    /// Replaces the certificate for future handshakes.
    pub fn set_identity(&self, identity: &Identity) {
        self.0.certificate.store(Some(Arc::new(identity.clone())));
    }

    /// Presents this certificate to the clients that ask for one of its names. Members and the CLI never do.
    /// A second call does nothing.
    pub fn set_operator_certificate(&self, certificate: OperatorCertificate) {
        self.0.operator_certificate.get_or_init(|| certificate);
    }

    #[must_use]
    pub fn operator_certificate(&self) -> Option<&OperatorCertificate> {
        self.0.operator_certificate.get()
    }

    /// Creates a signing request for the key of the current certificate, or for a new key if there is none.
    pub(crate) fn signing_request(&self) -> Result<PendingIdentity, identity::Error> {
        self.0.certificate.load().as_deref().map_or_else(PendingIdentity::new, PendingIdentity::for_key_of)
    }

    /// Replaces the trusted CAs for future handshakes.
    pub fn set_trust(&self, trust: Trust) {
        self.0.trust.store(Arc::new(trust));
    }

    /// Replaces the set of revoked member IDs. Their certificates are rejected in future handshakes.
    pub fn set_revoked(&self, ids: BTreeSet<u64>) {
        self.0.revoked.send_if_modified(|denied| std::mem::replace(denied, ids.clone()) != ids);
    }

    #[must_use]
    pub fn is_revoked(&self, id: u64) -> bool {
        self.0.revoked.borrow().contains(&id)
    }

    /// Waits until the member with this ID is revoked.
    pub(super) async fn wait_revoked(&self, id: u64) {
        // `self` owns the sender, so the channel cannot close.
        self.0.revoked.subscribe().wait_for(|denied| denied.contains(&id)).await.ok();
    }

    /// Returns the subject and validity of this process's certificate, if it has one.
    #[must_use]
    pub fn identity(&self) -> Option<CertificateInfo> {
        self.0.certificate.load().as_ref().map(|shown| shown.info().clone())
    }

    /// Returns whether this process has a certificate and trusts at least one CA.
    #[must_use]
    pub fn is_enrolled(&self) -> bool {
        !self.0.trust.load().pem().is_empty() && self.0.certificate.load().is_some()
    }

    #[must_use]
    pub fn trust_pem(&self) -> String {
        self.0.trust.load().pem().to_owned()
    }

    /// Returns an acceptor for these credentials. Without a certificate, it rejects all connections.
    #[must_use]
    pub fn acceptor(&self) -> Acceptor {
        self.build_acceptor(None)
    }

    /// Returns an acceptor that also admits peers that prove one of `keys` instead of presenting a
    /// certificate ([`super::Peer::has_cluster_key`]).
    #[must_use]
    pub fn acceptor_with_keys(&self, keys: Keys) -> Acceptor {
        self.build_acceptor(Some(keys))
    }

    fn build_acceptor(&self, keys: Option<Keys>) -> Acceptor {
        let members = self.server_config(Arc::new(ClientVerifier(self.clone())), keys.as_ref());
        let others = self.server_config(Arc::new(NoClientAuth), None);
        Acceptor { members, others, credentials: self.clone(), keys }
    }

    fn server_config(&self, clients: Arc<dyn ClientCertVerifier>, keys: Option<&Keys>) -> Arc<ServerConfig> {
        let config = ServerConfig::builder_with_provider(PROVIDER.clone()).with_protocol_versions(&[&TLS13]);
        let config = config.expect("the provider has TLS 1.3");
        let mut config =
            config.with_client_cert_verifier(clients).with_cert_resolver(Arc::new(Resolver(self.clone())));
        config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
        config.alpn_protocols.extend(keys.map(|_| keyed::PROTOCOL.to_vec()));
        // Disable resumption, because a resumed session skips certificate verification.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Arc::new(config)
    }

    /// Returns a connector that verifies the server against the trusted CAs and `expected`.
    #[must_use]
    pub fn connector(&self, expected: ExpectedServer) -> Connector {
        let config = verified_by(ServerVerifier { credentials: self.clone(), expected });
        Connector::new(config.with_client_cert_resolver(Arc::new(Resolver(self.clone()))), PROTOCOLS[0])
    }

    /// Returns the private key and the certificate in PEM, for a helper process of this member.
    #[must_use]
    pub fn secret_pem(&self) -> Option<String> {
        self.0.certificate.load().as_ref().map(|identity| identity.secret_pem())
    }

    /// Like [`Self::secret_pem`], for an ingress process. See [`Identity::delegated_pem`].
    #[must_use]
    pub fn delegated_pem(&self) -> Option<String> {
        self.0.certificate.load().as_ref()?.delegated_pem().ok()
    }

    pub(super) fn trust(&self) -> Arc<Trust> {
        self.0.trust.load_full()
    }

    pub(super) fn key(&self) -> Option<Arc<CertifiedKey>> {
        self.0.certificate.load().as_ref().map(|shown| shown.certified_key())
    }
}

fn to_ca_error(error: identity::Error) -> ca::Error {
    match error {
        identity::Error::Generate(source) => ca::Error::Generate(source),
        _ => ca::Error::Content("its certificate"),
    }
}

/// Supplies the current certificate for each handshake.
#[derive(Debug)]
struct Resolver(Credentials);

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        match (hello.server_name(), self.0.operator_certificate()) {
            (Some(name), Some(operator)) if name != SNI_NAME && operator.covers(name) => Some(operator.key()),
            _ => self.0.key(),
        }
    }
}

impl ResolvesClientCert for Resolver {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.key()
    }

    fn has_certs(&self) -> bool {
        self.0.key().is_some()
    }
}
