//! Verifies a peer's certificate: trusted issuer, validity period, expected role, and revocation.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DistinguishedName, Error, OtherError};

use super::signatures::checks_signatures;
use super::{Credentials, PROVIDER};
use crate::certificate::{self, CertificateInfoError};
use crate::member::{Member, Role};

tokio::task_local! {
    /// The revoked member that the current handshake has rejected. The error of rustls cannot carry it.
    pub(super) static REVOKED: Cell<Option<Member>>;
}

/// The server that a client expects to reach. Without a name and an ID, any server of the cluster is
/// accepted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExpectedServer {
    pub name: Option<String>,
    pub id: Option<u64>,
}

/// The reason why a peer is rejected although the cluster's CA issued its certificate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VerifyError {
    #[error("the peer is {0}, not a server: check the address")]
    NotAServer(Member),
    #[error(
        "the peer is {found}, expected `{expected}`: a server was replaced, or two servers swapped addresses; check `minijob server members`"
    )]
    WrongServer {
        found: Member,
        /// The name or ID of the expected server.
        expected: String,
    },
    #[error("the peer is not a member of the cluster")]
    NotAMember(#[source] CertificateInfoError),
}

impl ExpectedServer {
    /// Checks that `found` is the expected server.
    ///
    /// # Errors
    /// Returns [`VerifyError::NotAServer`] for an agent, and [`VerifyError::WrongServer`] if the name or ID
    /// differs.
    pub fn accept(&self, found: &Member) -> Result<(), VerifyError> {
        if found.role != Role::Server {
            return Err(VerifyError::NotAServer(found.clone()));
        }
        let wrong_server = |expected: String| VerifyError::WrongServer { found: found.clone(), expected };
        match (&self.name, self.id) {
            (Some(name), _) if !name.eq_ignore_ascii_case(&found.name) => Err(wrong_server(name.clone())),
            (_, Some(id)) if id != found.id => Err(wrong_server(proto::ids::ServerId(id).to_string())),
            _ => Ok(()),
        }
    }
}

#[derive(Debug)]
pub(super) struct ServerVerifier {
    pub(super) credentials: Credentials,
    pub(super) expected: ExpectedServer,
}

/// Verifies client certificates, which are optional.
#[derive(Debug)]
pub(super) struct ClientVerifier(pub(super) Credentials);

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        let roots = &self.credentials.trust().roots;
        let algorithms = PROVIDER.signature_verification_algorithms.all;
        // There are no intermediates, because the CA signs every certificate directly.
        let signed = verify_server_cert_signed_by_trust_anchor(&parsed, roots, &[], now, algorithms);
        // Agent certificates lack the server-auth key usage. Report this with a clearer error.
        if let Err(Error::InvalidCertificate(CertificateError::InvalidPurposeContext { .. })) = &signed
            && let Ok(identity) = certificate::read(certificate)
        {
            return Err(to_tls_error(VerifyError::NotAServer(identity.member)));
        }
        signed?;
        let member = unrevoked_member(&self.credentials, certificate)?;
        self.expected.accept(&member).map_err(to_tls_error)?;
        Ok(ServerCertVerified::assertion())
    }

    checks_signatures!();
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let trust = self.0.trust();
        let clients = trust.clients.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        let verified = clients.verify_client_cert(certificate, &[], now)?;
        unrevoked_member(&self.0, certificate)?;
        Ok(verified)
    }

    checks_signatures!();
}

/// Returns the certificate's member, or an error if it is revoked.
fn unrevoked_member(credentials: &Credentials, certificate: &[u8]) -> Result<Member, Error> {
    let read = certificate::read(certificate);
    let member = read.map_err(|error| to_tls_error(VerifyError::NotAMember(error)))?.member;
    if credentials.is_revoked(member.id) {
        REVOKED.try_with(|revoked| revoked.set(Some(member))).ok();
        return Err(CertificateError::Revoked.into());
    }
    Ok(member)
}

impl Credentials {
    /// Returns the member of a certificate (DER) that a trusted CA issued, even if it has expired. Returns
    /// `None` for any other certificate, and for a revoked member.
    #[must_use]
    pub fn member_ignoring_expiry(&self, certificate: &[u8]) -> Option<Member> {
        let info = certificate::read(certificate).ok()?;
        let last_valid = UnixTime::since_unix_epoch(Duration::from_millis(info.expires_at.0));
        ClientVerifier(self.clone()).verify_client_cert(&certificate.into(), &[], last_valid).ok()?;
        Some(info.member)
    }
}

fn to_tls_error(error: VerifyError) -> Error {
    CertificateError::Other(OtherError(Arc::new(error))).into()
}

#[cfg(test)]
mod tests {
    use proto::time::Timestamp;

    use super::*;
    use crate::ca::Ca;
    use crate::identity::Identity;
    use crate::testing::{self, NOW, member};
    use crate::tls::{Trust, explain};

    const DAY: Duration = Duration::from_hours(24);

    fn at(time: Timestamp) -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_millis(time.0))
    }

    fn client(ca: &Ca) -> Credentials {
        Credentials::for_client(testing::trust(ca))
    }

    fn verify_server(
        credentials: &Credentials,
        expected: ExpectedServer,
        own: &Identity,
        now: Timestamp,
    ) -> String {
        let verifier = ServerVerifier { credentials: credentials.clone(), expected };
        let certificate = own.certificate().into();
        let name = ServerName::try_from("x").unwrap();
        let result = verifier.verify_server_cert(&certificate, &[], &name, &[], at(now));
        result.map_or_else(|error| explain(&error).unwrap(), |_| "trusted".into())
    }

    fn verify_member(credentials: &Credentials, own: &Identity, now: Timestamp) -> String {
        let result =
            ClientVerifier(credentials.clone()).verify_client_cert(&own.certificate().into(), &[], at(now));
        result.map_or_else(|error| explain(&error).unwrap(), |_| "trusted".into())
    }

    #[test]
    fn expected_server_is_trusted_and_mismatch_is_reported() {
        let ca = testing::ca();
        let own = testing::issue(&ca, &member(Role::Server, "s1", 7), NOW);
        let verify = |name: Option<&str>, id| {
            let expected = ExpectedServer { name: name.map(str::to_owned), id };
            verify_server(&client(&ca), expected, &own, NOW)
        };
        for (name, id) in [(None, None), (Some("s1"), None), (Some("S1"), Some(7)), (None, Some(7))] {
            assert_eq!(verify(name, id), "trusted");
        }
        assert!(
            verify(Some("s2"), None).contains("the peer is server `s1`, expected `s2`"),
            "{}",
            verify(Some("s2"), None)
        );
        assert!(verify(Some("s1"), Some(8)).contains(", expected `"));
    }

    #[test]
    fn server_with_wrong_ca_validity_or_role_is_rejected() {
        let (ca, other) = (testing::ca(), testing::ca());
        let server = member(Role::Server, "s1", 7);
        let verify = |own: &Identity, now| verify_server(&client(&ca), ExpectedServer::default(), own, now);
        let fine = testing::issue(&ca, &server, NOW);
        assert!(verify(&testing::issue(&other, &server, NOW), NOW).contains("another cluster"));
        let expired = verify(&fine, NOW.plus(DAY * 31));
        assert!(expired.contains("expired on 2027-02-14") && expired.contains("clock"), "{expired}");
        let agent = verify(&testing::issue(&ca, &member(Role::Agent, "a", 7), NOW), NOW);
        assert!(agent.contains("the peer is agent `a`, not a server"), "{agent}");
    }

    #[test]
    fn valid_members_of_both_roles_are_trusted() {
        let (ca, other) = (testing::ca(), testing::ca());
        let verify = |own: &Identity, now| verify_member(&client(&ca), own, now);
        for role in [Role::Server, Role::Agent] {
            let fine = testing::issue(&ca, &member(role, "x", 1), NOW);
            assert_eq!(verify(&fine, NOW), "trusted");
            assert!(verify(&fine, NOW.plus(DAY * 31)).contains("expired"));
            assert!(
                verify(&testing::issue(&other, &member(role, "x", 1), NOW), NOW).contains("another cluster")
            );
        }
    }

    #[test]
    fn revoked_member_is_rejected_until_reinstated() {
        let ca = testing::ca();
        let credentials = client(&ca);
        let own = testing::issue(&ca, &member(Role::Server, "s1", 7), NOW);
        credentials.set_revoked([7, 8].into());
        assert!(verify_member(&credentials, &own, NOW).contains("was revoked"));
        assert!(verify_server(&credentials, ExpectedServer::default(), &own, NOW).contains("was revoked"));
        credentials.set_revoked([8].into());
        assert_eq!(verify_member(&credentials, &own, NOW), "trusted");
    }

    #[test]
    fn added_ca_is_trusted_immediately() {
        let (old, new) = (testing::ca(), testing::ca());
        let credentials = client(&old);
        let own = testing::issue(&new, &member(Role::Agent, "a", 1), NOW);
        assert_ne!(verify_member(&credentials, &own, NOW), "trusted");
        credentials.set_trust(Trust::from_pem(&(old.certificate_pem() + &new.certificate_pem())).unwrap());
        assert_eq!(verify_member(&credentials, &own, NOW), "trusted");
    }

    #[test]
    fn certificate_from_a_clock_that_was_ahead_is_valid() {
        let ca = testing::ca();
        let peer = testing::issue(&ca, &member(Role::Server, "s1", 7), NOW.plus(DAY * 4000));
        for now in [NOW, Timestamp(0)] {
            assert_eq!(verify_server(&client(&ca), ExpectedServer::default(), &peer, now), "trusted");
            assert_eq!(verify_member(&client(&ca), &peer, now), "trusted");
        }
    }

    #[test]
    fn expired_certificate_identifies_only_an_unrevoked_member_of_this_cluster() {
        let (ca, agent) = (testing::ca(), member(Role::Agent, "a", 1));
        let (expired, credentials) = (testing::issue(&ca, &agent, Timestamp(0)), client(&ca));
        assert_eq!(credentials.member_ignoring_expiry(expired.certificate()), Some(agent));
        assert_eq!(client(&testing::ca()).member_ignoring_expiry(expired.certificate()), None);
        credentials.set_revoked([1].into());
        assert_eq!(credentials.member_ignoring_expiry(expired.certificate()), None);
    }
}
