//! Certificates for browsers and other clients that do not trust the cluster's CA.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use arc_swap::ArcSwap;
use proto::model::route::wildcard_of;
use proto::time::Timestamp;
use rustls::ClientConfig;
use rustls::ServerConfig;
use rustls::client::verify_server_name;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, DnsName, PrivateKeyDer, ServerName};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use x509_parser::extensions::GeneralName;

use super::connect::AcceptAnyCertificate;
use super::{PROTOCOLS, PROVIDER};
use crate::certificate::timestamp;

/// A certificate chain with its private key.
#[derive(Clone, Debug)]
pub struct SiteCertificate {
    pub(super) key: Arc<CertifiedKey>,
    pub valid_from: Timestamp,
    pub expires_at: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SiteCertificateError {
    #[error("{0}")]
    Chain(String),
    #[error("{0}")]
    Key(&'static str),
    #[error("the key does not belong to the first certificate")]
    Mismatch,
}

impl SiteCertificate {
    /// Parses a chain and a key in PEM, which may be the same text. An expired certificate is accepted.
    ///
    /// # Errors
    /// If either is invalid, if the first certificate has no DNS name, or if the key does not belong to it.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<Self, SiteCertificateError> {
        use SiteCertificateError::{Chain, Key, Mismatch};
        let invalid = || Chain("expected certificates in PEM format".to_owned());
        let chain: Vec<_> =
            CertificateDer::pem_slice_iter(chain).collect::<Result<_, _>>().map_err(|_| invalid())?;
        let first = chain.first().ok_or_else(invalid)?;
        let (_, parsed) = x509_parser::parse_x509_certificate(first).map_err(|_| invalid())?;
        let names = parsed.subject_alternative_name().map_err(|_| invalid())?;
        let is_dns = |name: &GeneralName<'_>| matches!(name, GeneralName::DNSName(_));
        if !names.is_some_and(|names| names.value.general_names.iter().any(is_dns)) {
            let reason =
                "the first certificate has no DNS name in subjectAltName; it must be the server's own";
            return Err(Chain(reason.to_owned()));
        }
        let [valid_from, expires_at] =
            [parsed.validity().not_before, parsed.validity().not_after].map(timestamp);
        let key = PrivateKeyDer::from_pem_slice(key)
            .map_err(|_| Key("expected a private key in PEM format, without a passphrase"))?;
        let key = PROVIDER.key_provider.load_private_key(key);
        let key = key.map_err(|_| {
            Key("expected an RSA key of 2048 to 4096 bits, or an ECDSA key on P-256 or P-384")
        })?;
        let key = CertifiedKey::new(chain, key);
        key.keys_match().map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => Mismatch,
            error => Chain(error.to_string()),
        })?;
        Ok(Self { key: Arc::new(key), valid_from, expires_at })
    }

    /// Returns whether the certificate is for this host name, directly or by a wildcard.
    #[must_use]
    pub fn covers(&self, host: &str) -> bool {
        let parsed = self.key.end_entity_cert().and_then(ParsedCertificate::try_from);
        let (Ok(parsed), Ok(name)) = (parsed, DnsName::try_from(host)) else { return false };
        verify_server_name(&parsed, &ServerName::DnsName(name)).is_ok()
    }
}

/// Selects a certificate by the server name of a handshake. The handshake for any other name fails.
#[derive(Debug, Default)]
pub struct Sites(ArcSwap<HashMap<String, SiteCertificate>>);

impl Sites {
    /// Replaces the certificates for future handshakes. A key is a host name or a wildcard.
    pub fn replace(&self, certificates: HashMap<String, SiteCertificate>) {
        self.0.store(Arc::new(certificates));
    }

    /// Returns an acceptor for TLS 1.2 and 1.3 that offers HTTP/2 and HTTP/1.1.
    #[must_use]
    pub fn acceptor(self: Arc<Self>) -> TlsAcceptor {
        let config =
            ServerConfig::builder_with_provider(PROVIDER.clone()).with_safe_default_protocol_versions();
        let mut config =
            config.expect("the provider has both versions").with_no_client_auth().with_cert_resolver(self);
        config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
        Arc::new(config).into()
    }
}

impl ResolvesServerCert for Sites {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let (all, name) = (self.0.load(), hello.server_name()?.trim_end_matches('.'));
        Some(all.get(name).or_else(|| all.get(&wildcard_of(name)?))?.key.clone())
    }
}

/// Connects to the copies of a route with `backend_tls`. It accepts any certificate, because the connection already
/// leads to a socket of the right allocation.
pub struct BackendTls {
    http1: TlsConnector,
    http2: TlsConnector,
}

impl Default for BackendTls {
    fn default() -> Self {
        let connector = |protocol: &[u8]| {
            let config =
                ClientConfig::builder_with_provider(PROVIDER.clone()).with_safe_default_protocol_versions();
            let config = config.expect("the provider has both versions").dangerous();
            let mut config =
                config.with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate)).with_no_client_auth();
            config.alpn_protocols = vec![protocol.to_vec()];
            TlsConnector::from(Arc::new(config))
        };
        Self { http1: connector(b"http/1.1"), http2: connector(b"h2") }
    }
}

impl BackendTls {
    /// Performs the handshake, with `host` as the server name. The caller must limit its duration.
    pub async fn connect<T>(&self, host: &str, is_http2: bool, stream: T) -> io::Result<TlsStream<T>>
    where
        T: AsyncRead + AsyncWrite + Unpin,
    {
        let without_port = host.split(':').next().unwrap_or_default();
        let name = ServerName::try_from(without_port.to_owned()).map_err(io::Error::other)?;
        let connector = if is_http2 { &self.http2 } else { &self.http1 };
        connector.connect(name, stream).await
    }
}

/// Returns a new ECDSA key on P-256, in PEM.
///
/// # Errors
/// If the system has no randomness.
pub fn generate_key() -> Result<String, rcgen::Error> {
    Ok(crate::crypto::generate_key()?.serialize_pem())
}

/// Returns a certificate signing request for a host, in DER.
///
/// # Errors
/// If the key or the host is invalid.
pub fn signing_request(host: &str, key: &str) -> Result<Vec<u8>, rcgen::Error> {
    let mut params = rcgen::CertificateParams::new([host.to_owned()])?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    Ok(params.serialize_request(&rcgen::KeyPair::from_pem(key)?)?.der().to_vec())
}
