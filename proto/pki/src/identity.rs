//! A member's private key with its signing request or its certificate. The key never leaves the member.

use std::fmt;
use std::sync::Arc;

use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;

use crate::certificate::{self, CertificateInfo, CertificateInfoError};
use crate::crypto::PROVIDER;

/// A new private key without a certificate.
pub struct PendingIdentity {
    key: KeyPair,
    request: Vec<u8>,
}

/// A private key and the certificate for it.
/// The PEM tag of the certificate with which an agent delegates to its ingress process.
const DELEGATION: &str = "MINIJOB DELEGATION";

#[derive(Clone)]
pub struct Identity {
    key: Vec<u8>,
    certificate: Vec<u8>,
    info: CertificateInfo,
    certified: Arc<CertifiedKey>,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot generate a key")]
    Generate(#[source] rcgen::Error),
    /// The PEM text lacks the named part.
    #[error("no {0} found")]
    Content(&'static str),
    #[error("invalid member certificate")]
    NotAMember(#[source] CertificateInfoError),
    #[error("the key does not match the certificate")]
    Mismatch,
}

impl PendingIdentity {
    /// Generates a P-256 key and a signing request for it.
    pub fn new() -> Result<Self, Error> {
        Self::with_key(crate::crypto::generate_key().map_err(Error::Generate)?)
    }

    /// Creates a signing request for the key of an existing identity.
    pub fn for_key_of(identity: &Identity) -> Result<Self, Error> {
        Self::with_key(KeyPair::try_from(identity.key.as_slice()).map_err(Error::Generate)?)
    }

    /// Parses the output of [`PendingIdentity::secret_pem`].
    pub(crate) fn from_pem(text: &str) -> Result<Self, Error> {
        let key = pem::parse(text).map_err(|_| Error::Content("key"))?;
        Self::with_key(KeyPair::try_from(key.contents()).map_err(Error::Generate)?)
    }

    pub(crate) fn secret_pem(&self) -> String {
        encode_pem("PRIVATE KEY", self.key.serialized_der())
    }

    fn with_key(key: KeyPair) -> Result<Self, Error> {
        let mut params = CertificateParams::default();
        // The subject is empty, because the member's name is sent and authenticated separately.
        params.distinguished_name = rcgen::DistinguishedName::new();
        let request = params.serialize_request(&key).map_err(Error::Generate)?.der().to_vec();
        Ok(Self { key, request })
    }

    /// Returns the certificate signing request (PKCS #10, DER).
    #[must_use]
    pub fn request(&self) -> &[u8] {
        &self.request
    }

    /// Combines the key with the certificate (DER) that was issued for it.
    ///
    /// # Errors
    /// Returns [`Error::Mismatch`] if the certificate is for another key, and [`Error::NotAMember`] if it
    /// identifies no member.
    pub fn with_certificate(&self, certificate: Vec<u8>) -> Result<Identity, Error> {
        Identity::new(self.key.serialize_der(), certificate)
    }
}

impl Identity {
    fn new(key: Vec<u8>, certificate: Vec<u8>) -> Result<Self, Error> {
        Self::with_delegation(key, certificate, None)
    }

    /// With a `delegation`, `key` is the key in that certificate instead of the member's own.
    fn with_delegation(
        key: Vec<u8>,
        certificate: Vec<u8>,
        delegation: Option<Vec<u8>>,
    ) -> Result<Self, Error> {
        let info = certificate::read(&certificate).map_err(Error::NotAMember)?;
        let chain = delegation.into_iter().chain([certificate.clone()]).map(CertificateDer::from).collect();
        let private = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.clone()));
        let certified = CertifiedKey::from_der(chain, private, &PROVIDER).map_err(|_| Error::Mismatch)?;
        Ok(Self { key, certificate, info, certified: Arc::new(certified) })
    }

    /// Parses the output of [`Identity::secret_pem`].
    ///
    /// # Errors
    /// Fails if the key or the certificate is missing, if they do not match, or if the certificate identifies
    /// no member.
    pub fn from_pem(text: &str) -> Result<Self, Error> {
        let parts = pem::parse_many(text).map_err(|_| Error::Content("key"))?;
        let part = |tag, name| {
            let part = parts.iter().find(|part| part.tag() == tag).ok_or(Error::Content(name))?;
            Ok(part.contents().to_vec())
        };
        let delegation = part(DELEGATION, "delegation").ok();
        Self::with_delegation(part("PRIVATE KEY", "key")?, part("CERTIFICATE", "certificate")?, delegation)
    }

    /// Returns a new key for the ingress process of this agent, in the format of [`Identity::from_pem`].
    ///
    /// The agent signs a certificate for that key, like a proxy certificate of RFC 3820. An agent is no CA, so no server
    /// accepts it. Only [`crate::tls::PeerTls`] does, as that of an ingress. It ends with the agent's own certificate.
    ///
    /// # Errors
    /// If the system has no randomness.
    pub fn delegated_pem(&self) -> Result<String, Error> {
        let own = KeyPair::try_from(self.key.as_slice()).map_err(Error::Generate)?;
        let key = crate::crypto::generate_key().map_err(Error::Generate)?;
        let issuer = rcgen::Issuer::new(CertificateParams::default(), own);
        let delegation = CertificateParams::default().signed_by(&key, &issuer).map_err(Error::Generate)?;

        let parts = [
            ("PRIVATE KEY", &key.serialize_der()[..]),
            (DELEGATION, delegation.der()),
            ("CERTIFICATE", &self.certificate),
        ];
        Ok(parts.map(|(tag, der)| encode_pem(tag, der)).concat())
    }

    /// Returns the private key and the certificate as PEM. Store the result in a file that only its owner can
    /// read.
    #[must_use]
    pub fn secret_pem(&self) -> String {
        encode_pem("PRIVATE KEY", &self.key) + &encode_pem("CERTIFICATE", &self.certificate)
    }

    /// Returns the certificate (DER).
    #[must_use]
    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }

    #[must_use]
    pub fn info(&self) -> &CertificateInfo {
        &self.info
    }

    pub(crate) fn certified_key(&self) -> Arc<CertifiedKey> {
        self.certified.clone()
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CertificateInfo { member, expires_at, .. } = &self.info;
        f.debug_struct("Identity")
            .field("member", member)
            .field("expires_at", expires_at)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for PendingIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PendingIdentity(..)")
    }
}

pub(crate) fn encode_pem(tag: &str, der: &[u8]) -> String {
    let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    pem::encode_config(&pem::Pem::new(tag, der), config)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::Role;
    use crate::testing::{self, NOW, member};

    #[test]
    fn identity_round_trips_through_pem() {
        let identity = testing::issue(&testing::ca(), &member(Role::Agent, "a", 1), NOW);
        let back = Identity::from_pem(&identity.secret_pem()).unwrap();
        assert_eq!((back.certificate(), back.info()), (identity.certificate(), identity.info()));
        assert!(!format!("{identity:?}").contains("key"));
    }

    #[test]
    fn a_certificate_for_another_key_is_refused() {
        let (ca, agent) = (testing::ca(), member(Role::Agent, "a", 1));
        let (one, other) = (PendingIdentity::new().unwrap(), PendingIdentity::new().unwrap());
        let certificate = ca.issue(one.request(), &agent, &[], NOW).unwrap();
        assert!(matches!(other.with_certificate(certificate.clone()), Err(Error::Mismatch)));
        assert!(one.with_certificate(certificate).is_ok());
        assert!(matches!(one.with_certificate(ca.certificate().to_vec()), Err(Error::NotAMember(_))));
        assert!(matches!(Identity::from_pem(""), Err(Error::Content("key"))));
        assert!(Identity::from_pem(&ca.secret_pem()).is_err());
    }
}
