//! The cluster's certificate authority. It issues member certificates from signing requests and never sees a
//! member's private key.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use proto::time::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType,
    ExtendedKeyUsagePurpose as Eku, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType,
};
use rustls::pki_types::CertificateDer;
use time::OffsetDateTime;

use crate::identity::encode_pem;
use crate::member::{Member, Role};

/// Validity of a member certificate. Long enough for a node to renew after weeks offline, and short enough
/// for revoked certificates to expire.
pub const CERTIFICATE_VALIDITY: Duration = Duration::from_hours(30 * 24);
/// Remaining validity below which renewal is overdue. Renewal starts when a third remains.
pub const EXPIRY_WARNING_THRESHOLD: Duration = Duration::from_secs(CERTIFICATE_VALIDITY.as_secs() / 6);
/// Maximum size of a certificate signing request. One for a P-256 key has 250 bytes.
const REQUEST_BYTES: usize = 4 << 10;
/// Maximum number of additional host names and addresses in a server certificate.
const HOSTS_MAX: usize = 16;

/// A certificate authority. The `Debug` output omits the private key.
pub struct Ca {
    key: KeyPair,
    certificate: CertificateDer<'static>,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The PEM text lacks a valid CA key or certificate. The field names the part.
    #[error(
        "invalid certificate authority: {0} is missing or corrupt; restore the file, or enroll this server again"
    )]
    Content(&'static str),
    #[error("invalid member name `{name}`: {rule}", rule = proto::names::HOST_RULE)]
    Name { name: String },
    #[error("invalid server address `{host}`: expected a host name or an IP address")]
    Host { host: String },
    #[error("too many server addresses: {0} (limit {HOSTS_MAX})")]
    Hosts(usize),
    /// The signing request is malformed, too large, not for a P-256 key, or not signed by its own key.
    #[error("invalid certificate signing request")]
    Request,
    /// Key generation or signing failed.
    #[error("cannot create a certificate")]
    Generate(#[source] rcgen::Error),
}

impl Ca {
    /// Creates a self-signed CA. `cluster` becomes part of its common name. The CA never expires, because
    /// its creator's clock may be wrong and every client stores its certificate.
    pub fn create(cluster: &str) -> Result<Self, Error> {
        let key = crate::crypto::generate_key().map_err(Error::Generate)?;
        // The subject must differ from every member's, or TLS libraries treat the member's certificate as
        // self-signed.
        let mut params = params(&format!("minijob CA {cluster}"), rcgen::date_time_ymd(9999, 12, 31));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key).map_err(Error::Generate)?.der().clone();
        Ok(Self { key, certificate })
    }

    /// Parses the output of [`Ca::secret_pem`].
    ///
    /// # Errors
    /// Returns [`Error::Content`] if the key or the certificate is missing or invalid, or if they do not
    /// match.
    pub fn from_pem(text: &str) -> Result<Self, Error> {
        let parts = pem::parse_many(text).map_err(|_| Error::Content("its key"))?;
        let part = |tag| parts.iter().find(|part| part.tag() == tag);
        let key = part("PRIVATE KEY").and_then(|part| KeyPair::try_from(part.contents()).ok());
        let key = key.ok_or(Error::Content("its key"))?;
        let certificate = part("CERTIFICATE").ok_or(Error::Content("its certificate"))?.contents().to_vec();
        let parsed = x509_parser::parse_x509_certificate(&certificate);
        let key_matches = parsed.is_ok_and(|(_, parsed)| {
            parsed.is_ca() && parsed.public_key().subject_public_key.data == key.public_key_raw()
        });
        if !key_matches {
            return Err(Error::Content("its certificate"));
        }
        Ok(Self { key, certificate: certificate.into() })
    }

    /// Returns the private key and the certificate as PEM. Seal the result, or store it in a file that only
    /// its owner can read.
    #[must_use]
    pub fn secret_pem(&self) -> String {
        encode_pem("PRIVATE KEY", self.key.serialized_der()) + &self.certificate_pem()
    }

    #[must_use]
    pub fn certificate_pem(&self) -> String {
        encode_pem("CERTIFICATE", &self.certificate)
    }

    /// Returns the public CA certificate as DER.
    #[must_use]
    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }

    /// Issues a certificate (DER) to `member` for a signing request (PKCS #10, DER). Only the request's
    /// public key is used, and the caller must authenticate the requester. `hosts` are additional subject
    /// alternative names, used only for servers.
    ///
    /// Each call issues a new certificate. Earlier ones stay valid until they expire.
    ///
    /// # Errors
    /// Fails if the member name, a host or the request is invalid, or if signing fails.
    pub fn issue(
        &self,
        request: &[u8],
        member: &Member,
        hosts: &[String],
        now: Timestamp,
    ) -> Result<Vec<u8>, Error> {
        if !member.is_valid() {
            return Err(Error::Name { name: member.name.clone() });
        }
        if request.len() > REQUEST_BYTES {
            return Err(Error::Request);
        }
        // Parsing verifies the request's signature, which proves possession of the private key.
        let request =
            CertificateSigningRequestParams::from_der(&request.into()).map_err(|_| Error::Request)?;
        if request.public_key.algorithm() != &rcgen::PKCS_ECDSA_P256_SHA256 {
            return Err(Error::Request);
        }
        let mut params = params(&member.dns(), date(now.plus(CERTIFICATE_VALIDITY)));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = match member.role {
            Role::Server => vec![Eku::ServerAuth, Eku::ClientAuth],
            Role::Agent => vec![Eku::ClientAuth],
        };
        params.use_authority_key_identifier_extension = true;
        params.subject_alt_names = names(member, hosts)?;
        let issuer = Issuer::from_ca_cert_der(&self.certificate, &self.key)
            .map_err(|_| Error::Content("its certificate"))?;
        let issued = params.signed_by(&request.public_key, &issuer).map_err(Error::Generate)?;
        Ok(issued.der().to_vec())
    }
}

impl fmt::Debug for Ca {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ca(..)")
    }
}

fn params(common_name: &str, not_after: OffsetDateTime) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    // A common name is limited to 64 characters. The full name is in the subject alternative names.
    let shown: String = common_name.chars().take(64).collect();
    params.distinguished_name.push(DnType::CommonName, shown);
    // A start date that depends on the issuer's clock would lock everyone out if that clock is ahead.
    params.not_before = OffsetDateTime::UNIX_EPOCH;
    params.not_after = not_after;
    params
}

fn date(at: Timestamp) -> OffsetDateTime {
    let seconds = i64::try_from(at.0 / 1000).unwrap_or(i64::MAX);
    OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH)
}

fn names(member: &Member, hosts: &[String]) -> Result<Vec<SanType>, Error> {
    if hosts.len() > HOSTS_MAX {
        return Err(Error::Hosts(hosts.len()));
    }
    let text = |text: String| text.as_str().try_into().map_err(|_| Error::Host { host: text.clone() });
    let mut names = vec![SanType::DnsName(text(member.dns())?), SanType::URI(text(member.uri())?)];
    // Agents verify each other by their IDs, so they need no host names.
    for host in hosts.iter().filter(|_| member.role == Role::Server) {
        let name = match host.parse::<IpAddr>() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) if is_host(host) => SanType::DnsName(text(host.clone())?),
            Err(_) => return Err(Error::Host { host: host.clone() }),
        };
        if !names.contains(&name) {
            names.push(name);
        }
    }
    Ok(names)
}

fn is_host(text: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty()
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    text.len() <= 253 && text.split('.').all(is_label) && !Member::is_reserved(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificate;
    use crate::identity::PendingIdentity;
    use crate::testing::{self, NOW, member};

    #[test]
    fn ca_round_trips_through_pem_and_hides_its_key() {
        let ca = Ca::create("c1").unwrap();
        let text = ca.secret_pem();
        let back = Ca::from_pem(&text).unwrap();
        assert_eq!((back.certificate(), back.secret_pem()), (ca.certificate(), text));
        assert!(!ca.certificate_pem().contains("PRIVATE"));
        assert_eq!(format!("{ca:?}"), "Ca(..)");
        let (_, parsed) = x509_parser::parse_x509_certificate(ca.certificate()).unwrap();
        assert_eq!(parsed.subject().to_string(), "CN=minijob CA c1");
        assert!(parsed.is_ca());
        let validity = parsed.validity();
        assert_eq!((validity.not_before.timestamp(), validity.not_after.to_datetime().year()), (0, 9999));
    }

    #[test]
    fn invalid_ca_pem_is_rejected() {
        let (one, other) = (testing::ca(), testing::ca());
        let mixed = encode_pem("PRIVATE KEY", one.key.serialized_der()) + &other.certificate_pem();
        let identity = testing::issue(&one, &member(Role::Server, "s1", 1), NOW);
        for text in ["", "nonsense", &one.certificate_pem(), &mixed, &identity.secret_pem()] {
            assert!(matches!(Ca::from_pem(text), Err(Error::Content(_))), "{text}");
        }
    }

    #[test]
    fn only_the_public_key_of_a_request_is_used() {
        let ca = testing::ca();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.subject_alt_names = vec![SanType::DnsName("s1.server.minijob".try_into().unwrap())];
        let request = params.serialize_request(&crate::crypto::generate_key().unwrap()).unwrap();
        let agent = member(Role::Agent, "a1", 5);
        let issued = ca.issue(request.der(), &agent, &["10.0.0.1".into()], NOW).unwrap();
        assert_eq!(certificate::read(&issued).unwrap().member, agent);
        let (_, parsed) = x509_parser::parse_x509_certificate(&issued).unwrap();
        assert!(!parsed.is_ca());
        let names = &parsed.subject_alternative_name().unwrap().unwrap().value.general_names;
        assert_eq!(names.len(), 2, "an agent has no address: {names:?}");
        let usage = parsed.extended_key_usage().unwrap().unwrap().value;
        assert!(usage.client_auth && !usage.server_auth);
        assert_ne!(parsed.subject().to_string(), parsed.issuer().to_string());
    }

    #[test]
    fn server_certificate_has_hosts_and_both_key_usages() {
        let (ca, server) = (testing::ca(), member(Role::Server, "s1", 5));
        let hosts = ["10.0.0.1", "::1", "s1.example", "10.0.0.1"].map(str::to_owned);
        let issued = ca.issue(PendingIdentity::new().unwrap().request(), &server, &hosts, NOW).unwrap();
        let (_, parsed) = x509_parser::parse_x509_certificate(&issued).unwrap();
        assert_eq!(parsed.subject_alternative_name().unwrap().unwrap().value.general_names.len(), 5);
        let usage = parsed.extended_key_usage().unwrap().unwrap().value;
        assert!(usage.client_auth && usage.server_auth);
    }

    #[test]
    fn invalid_request_name_or_host_is_rejected() {
        let (ca, server) = (testing::ca(), member(Role::Server, "s1", 5));
        let request = PendingIdentity::new().unwrap().request().to_vec();
        let issue = |request: &[u8], member: &Member, hosts: &[&str]| {
            let hosts: Vec<_> = hosts.iter().map(|host| (*host).to_owned()).collect();
            ca.issue(request, member, &hosts, NOW)
        };
        let mut forged = request.clone();
        *forged.last_mut().unwrap() ^= 1;
        for request in [&b""[..], b"nonsense", &forged, &request[..50], &[0; REQUEST_BYTES + 1]] {
            assert!(matches!(issue(request, &server, &[]), Err(Error::Request)));
        }
        for name in ["", "*", "a_b", "a/b"] {
            let named = issue(&request, &member(Role::Server, name, 1), &[]);
            assert!(matches!(named, Err(Error::Name { .. })), "{name}");
        }
        for host in ["", "*.example", "a b", "s2.server.minijob", "x..y"] {
            assert!(matches!(issue(&request, &server, &[host]), Err(Error::Host { .. })), "{host}");
        }
        assert!(matches!(issue(&request, &server, &["a"; HOSTS_MAX + 1]), Err(Error::Hosts(17))));
        let wrong_kind = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        let ed25519 = CertificateParams::default().serialize_request(&wrong_kind).unwrap();
        assert!(matches!(issue(ed25519.der(), &server, &[]), Err(Error::Request)));
    }
}
