//! API tokens. They are random, and only their hashes are stored.

use sha2::{Digest, Sha256};

use crate::ids::random_request_id;

/// The stored form of a token: its SHA-256 hash. It cannot be reversed, because tokens are long and random.
pub type TokenHash = [u8; 32];

/// Generates a token: 128 random bits as 32 hexadecimal digits.
#[must_use]
pub fn random() -> String {
    random_request_id().to_string()
}

/// The start of every token from [`generate`], by which people and secret scanners can recognize one.
pub const PREFIX: &str = "mjt_";

/// Generates a token of the form `mjt_[NAMESPACE_]RANDOM`. A token whose scopes are all in one namespace contains
/// its name, so that the CLI knows the default namespace without a request.
#[must_use]
pub fn generate(namespace: Option<&str>) -> String {
    prefix(namespace) + &random()
}

/// Returns the part of a token before its random digits.
#[must_use]
pub fn prefix(namespace: Option<&str>) -> String {
    namespace.map_or_else(|| PREFIX.to_owned(), |namespace| format!("{PREFIX}{namespace}_"))
}

/// Returns the namespace in a token from [`generate`].
#[must_use]
pub fn namespace(token: &str) -> Option<&str> {
    Some(secret(token).strip_prefix(PREFIX)?.split_once('_')?.0)
}

/// Returns a token without its [`Cluster`]. Only this part is hashed.
#[must_use]
pub fn secret(token: &str) -> &str {
    match token.split_once('@') {
        Some((secret, _)) if token.starts_with(PREFIX) => secret,
        _ => token,
    }
}

/// The public part of a token of the form `SECRET@ADDRESS+ADDRESS/FINGERPRINT`, with which a client finds and verifies
/// the servers. The separators are among the few characters that GitLab accepts in a masked variable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// Each is `HOST:PORT`.
    pub addresses: Vec<String>,
    /// See [`ca_fingerprint`].
    pub fingerprint: String,
}

impl Cluster {
    /// Returns `None` if the token has no such part, or an incomplete one.
    #[must_use]
    pub fn of(token: &str) -> Option<Self> {
        let (addresses, fingerprint) = token[secret(token).len()..].strip_prefix('@')?.split_once('/')?;
        let addresses = addresses.split('+').map(str::to_owned).collect();
        (fingerprint.len() == FINGERPRINT_CHARS)
            .then(|| Self { addresses, fingerprint: fingerprint.to_owned() })
    }

    #[must_use]
    pub fn append_to(&self, secret: &str) -> String {
        format!("{secret}@{}/{}", self.addresses.join("+"), self.fingerprint)
    }
}

const FINGERPRINT_CHARS: usize = 32;

/// Returns 160 bits of the SHA-256 hash of a cluster's `ca.pem`, in Base32.
#[must_use]
pub fn ca_fingerprint(pem: &str) -> String {
    data_encoding::BASE32_NOPAD.encode(&hash(pem.as_bytes()))[..FINGERPRINT_CHARS].to_ascii_lowercase()
}

#[must_use]
pub fn hash(token: &[u8]) -> TokenHash {
    Sha256::digest(token).into()
}

/// Returns the first eight hexadecimal digits of a hash, which identify a token in the audit log.
#[must_use]
pub fn short_hash(hash: &TokenHash) -> String {
    format!("{:08x}", u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_changes_neither_the_secret_nor_the_namespace() {
        let addresses = vec!["db_1.example:4650".to_owned(), "[fd00::1]:4650".to_owned()];
        let cluster = Cluster { addresses, fingerprint: ca_fingerprint("a CA") };

        for scope in [None, Some("shop")] {
            let plain = generate(scope);
            let token = cluster.append_to(&plain);
            assert_eq!((secret(&token), namespace(&token)), (plain.as_str(), scope));
            assert_eq!(Cluster::of(&token).as_ref(), Some(&cluster));
            assert_eq!(Cluster::of(&token[..token.len() - 1]).or(Cluster::of(&plain)), None);
        }
        assert_eq!(secret("chosen@by/an admin"), "chosen@by/an admin");
    }

    #[test]
    fn hash_is_deterministic_and_differs_by_token() {
        let (one, other) = (random(), random());
        assert_eq!(one.len(), 32);
        assert!(
            hash(one.as_bytes()) == hash(one.as_bytes()) && hash(one.as_bytes()) != hash(other.as_bytes())
        );
        // Golden value: hashes stored by earlier versions must remain valid.
        assert_eq!(hash(b"abc")[..4], [0xba, 0x78, 0x16, 0xbf]);
    }
}
