//! Join tokens, with which agents enroll. A token pins the cluster's CA, so that the agent can verify a server
//! before it reveals the token.

use std::fmt;
use std::str::FromStr;

use proto::key::base32;
use proto::token::{TokenHash, ca_fingerprint, hash};

use crate::proof::Secret;

const PREFIX: &str = "mjjoin1-";
/// The length of the pin and of the secret, which have 160 bits each.
const PART_CHARS: usize = 32;

/// A token of the form `mjjoin1-PIN-SECRET`. The `Debug` output omits it.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken(String);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a join token, or an incomplete one; create one with `minijob join-token create`")]
pub struct InvalidJoinToken;

impl JoinToken {
    /// Creates a token for the cluster whose members trust the CAs in `trust` (PEM).
    #[must_use]
    pub fn new(trust: &str, secret: &Secret) -> Self {
        Self(format!("{PREFIX}{}-{}", ca_fingerprint(trust), &base32(secret)[..PART_CHARS]))
    }

    /// Returns whether the token was created for these CAs (PEM).
    #[must_use]
    pub fn pins(&self, trust: &str) -> bool {
        self.0[PREFIX.len()..].starts_with(&ca_fingerprint(trust))
    }

    #[must_use]
    pub fn hash(&self) -> TokenHash {
        hash(self.0.as_bytes())
    }

    /// Returns the public name of the token.
    #[must_use]
    pub fn id(&self) -> String {
        base32(&self.hash()[..5])
    }

    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl FromStr for JoinToken {
    type Err = InvalidJoinToken;

    fn from_str(text: &str) -> Result<Self, InvalidJoinToken> {
        let text = text.trim();
        let is_part =
            |part: &str| part.len() == PART_CHARS && part.bytes().all(|it| it.is_ascii_alphanumeric());
        let parts = text.strip_prefix(PREFIX).and_then(|rest| rest.split_once('-'));
        let is_valid = parts.is_some_and(|(pin, secret)| is_part(pin) && is_part(secret));
        is_valid.then(|| Self(text.to_owned())).ok_or(InvalidJoinToken)
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JoinToken({})", self.id())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_round_trips_and_pins_one_ca() {
        let token = JoinToken::new("ca", &[7; 32]);
        let text = token.reveal();
        assert_eq!(format!("{text}\n").parse(), Ok(token.clone()));
        assert!(token.pins("ca") && !token.pins("another ca"));
        assert!(!format!("{token:?}").contains(&text[text.len() - 8..]));
        for wrong in ["", PREFIX, &text[1..], &text[..text.len() - 1], &format!("{text}a")] {
            assert_eq!(wrong.parse::<JoinToken>(), Err(InvalidJoinToken), "{wrong}");
        }
    }
}
