//! The cluster CA, the admin token and revoked members.

use proto::time::Timestamp;
use proto::token::TokenHash;
use serde::{Deserialize, Serialize};

/// The cluster CA. Its private key is encrypted with the cluster key, which is never stored in the log or in
/// snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authority {
    /// The encrypted certificate and private key.
    pub sealed: Vec<u8>,
    /// The fingerprint of the cluster key that encrypts them.
    pub sealed_with: u64,
    /// The CAs that members trust (PEM).
    pub trust: String,
}

/// The admin token. Only its hash is stored, so the log and snapshots do not reveal it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperatorToken {
    /// SHA-256 of the token.
    pub hash: TokenHash,
    /// Whether this is the initial token, which every server has in its data directory. False after a
    /// rotation.
    pub initial: bool,
}

/// A revoked member. The record is kept at least until the member's last certificate has expired.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// `server` or `agent`.
    pub role: String,
    pub name: String,
    /// When the record can be removed.
    pub until: Timestamp,
}
