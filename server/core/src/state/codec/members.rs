//! Encodes the CA, the operator token and revoked members.

use proto::time::Timestamp;
use proto::wire::{BadMessage, v1};

use super::require;
use crate::state::{Authority, OperatorToken, Revocation};

pub(super) fn authority_to_wire(authority: &Authority) -> v1::Authority {
    let Authority { sealed, sealed_with, trust } = authority.clone();
    v1::Authority { sealed: sealed.into(), sealed_with, trust }
}

pub(super) fn authority_from_wire(authority: v1::Authority) -> Authority {
    Authority {
        sealed: authority.sealed.to_vec(),
        sealed_with: authority.sealed_with,
        trust: authority.trust,
    }
}

pub(super) fn token_to_wire(token: &OperatorToken) -> v1::OperatorToken {
    v1::OperatorToken { hash: token.hash.to_vec().into(), first: token.initial }
}

pub(super) fn token_from_wire(token: &v1::OperatorToken) -> Result<OperatorToken, BadMessage> {
    Ok(OperatorToken { hash: require(token.hash.as_ref().try_into().ok(), "hash")?, initial: token.first })
}

pub(super) fn revocation_to_wire((id, revoked): (&u64, &Revocation)) -> v1::RevokedMember {
    v1::RevokedMember {
        id: *id,
        role: revoked.role.clone(),
        name: revoked.name.clone(),
        until_ms: revoked.until.0,
    }
}

pub(super) fn revocation_from_wire(revoked: v1::RevokedMember) -> (u64, Revocation) {
    (revoked.id, Revocation { role: revoked.role, name: revoked.name, until: Timestamp(revoked.until_ms) })
}
