//! API tokens. They are random, and only their hashes are stored.

use sha2::{Digest, Sha256};

use crate::ids::random_request_id;

/// The stored form of a token. The hash cannot be reversed, because tokens are long and random.
pub type TokenHash = [u8; 32];

/// Generates a token: 128 random bits as 32 hexadecimal digits.
#[must_use]
pub fn random() -> String {
    random_request_id().to_string()
}

/// Returns the SHA-256 hash of a token.
#[must_use]
pub fn hash(token: &[u8]) -> TokenHash {
    Sha256::digest(token).into()
}

#[cfg(test)]
mod tests {
    use super::*;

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
