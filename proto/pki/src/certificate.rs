//! Reads the member and the validity period from a certificate. Verification is done by [`crate::tls`].

use proto::time::Timestamp;
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;

use crate::member::Member;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    pub member: Member,
    /// The SHA-256 hash of the public key.
    pub key: [u8; 32],
    pub expires_at: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateInfoError {
    #[error("the certificate cannot be read")]
    Unreadable,
    /// The certificate has no member name or no member ID.
    #[error("the certificate does not identify a cluster member")]
    NotAMember,
    /// The certificate has several member names or IDs, or their roles differ.
    #[error("the certificate identifies more than one cluster member")]
    Ambiguous,
}

/// Parses a member certificate (DER) without verifying it.
///
/// # Errors
/// Returns [`CertificateInfoError`] unless the certificate has exactly one member name and one member ID,
/// both with the same role.
pub fn read(certificate: &[u8]) -> Result<CertificateInfo, CertificateInfoError> {
    let (rest, parsed) =
        x509_parser::parse_x509_certificate(certificate).map_err(|_| CertificateInfoError::Unreadable)?;
    if !rest.is_empty() {
        return Err(CertificateInfoError::Unreadable);
    }
    let names = parsed.subject_alternative_name().map_err(|_| CertificateInfoError::Unreadable)?;
    let names = &names.ok_or(CertificateInfoError::NotAMember)?.value.general_names;
    let (role, name) = exactly_one(names.iter().filter_map(|name| match name {
        GeneralName::DNSName(text) => Member::parse_dns(text),
        _ => None,
    }))?;
    let (role_of_id, id) = exactly_one(names.iter().filter_map(|name| match name {
        GeneralName::URI(text) => Member::parse_uri(text),
        _ => None,
    }))?;
    if role != role_of_id {
        return Err(CertificateInfoError::Ambiguous);
    }
    Ok(CertificateInfo {
        member: Member { role, name: name.to_owned(), id },
        key: proto::token::hash(parsed.public_key().raw),
        expires_at: timestamp(parsed.validity().not_after),
    })
}

/// Returns whether the key in the certificate `member` has signed the certificate `delegation`. Both are in DER.
pub(crate) fn is_delegated_by(delegation: &[u8], member: &[u8]) -> bool {
    let [Ok((_, delegation)), Ok((_, member))] =
        [delegation, member].map(x509_parser::parse_x509_certificate)
    else {
        return false;
    };
    let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &member.public_key().subject_public_key.data);
    key.verify(delegation.tbs_certificate.as_ref(), &delegation.signature_value.data).is_ok()
}

pub(crate) fn timestamp(time: ASN1Time) -> Timestamp {
    Timestamp(u64::try_from(time.timestamp()).unwrap_or(0).saturating_mul(1000))
}

/// Requires exactly one item, so that two verifiers cannot read different members from one certificate.
fn exactly_one<T>(mut found: impl Iterator<Item = T>) -> Result<T, CertificateInfoError> {
    let first = found.next().ok_or(CertificateInfoError::NotAMember)?;
    if found.next().is_some() { Err(CertificateInfoError::Ambiguous) } else { Ok(first) }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, SanType};

    use super::*;
    use crate::member::Role;
    use crate::testing::{self, member};

    fn with_names(names: &[SanType]) -> Vec<u8> {
        let mut params = CertificateParams::default();
        params.subject_alt_names = names.to_vec();
        params.self_signed(&crate::crypto::generate_key().unwrap()).unwrap().der().to_vec()
    }

    fn dns(text: &str) -> SanType {
        SanType::DnsName(text.try_into().unwrap())
    }

    fn uri(text: &str) -> SanType {
        SanType::URI(text.try_into().unwrap())
    }

    #[test]
    fn certificate_yields_member_and_validity() {
        let ca = testing::ca();
        let agent = member(Role::Agent, "vm7.example", 9);
        let issued = testing::issue(&ca, &agent, testing::NOW);
        let identity = read(issued.certificate()).unwrap();
        assert_eq!(identity.member, agent);
        assert_eq!(&identity, issued.info());
        assert_eq!(identity.expires_at, testing::NOW.plus(crate::ca::CERTIFICATE_VALIDITY));
    }

    #[test]
    fn certificate_needs_both_name_and_id() {
        let id = member(Role::Agent, "a", 1).uri();
        let cases =
            [vec![], vec![dns("a.agent.minijob")], vec![uri(&id)], vec![dns("www.example"), uri(&id)]];
        for names in cases {
            assert_eq!(read(&with_names(&names)), Err(CertificateInfoError::NotAMember), "{names:?}");
        }
        assert_eq!(read(b"nonsense"), Err(CertificateInfoError::Unreadable));
        assert_eq!(read(&testing::ca().certificate()[..80]), Err(CertificateInfoError::Unreadable));
    }

    #[test]
    fn two_members_or_two_roles_in_one_certificate_are_refused() {
        let (one, other) = (member(Role::Agent, "a", 1), member(Role::Server, "a", 1));
        let cases = [
            vec![dns(&one.dns()), uri(&other.uri())],
            vec![dns(&one.dns()), dns(&other.dns()), uri(&one.uri())],
            vec![dns(&one.dns()), uri(&one.uri()), uri(&other.uri())],
        ];
        for names in cases {
            assert_eq!(read(&with_names(&names)), Err(CertificateInfoError::Ambiguous), "{names:?}");
        }
    }
}
