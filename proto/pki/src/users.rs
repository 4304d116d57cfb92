//! The users of a route with `basic_auth`.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use ring::digest::{SHA256, digest};

/// A check at this cost takes about a second.
const MAX_BCRYPT_COST: u32 = 14;

/// A list of users and their passwords. The default accepts nobody.
#[derive(Debug, Default)]
pub struct Users(BTreeMap<String, Password>);

#[derive(Debug)]
struct Password {
    bcrypt: Option<String>,
    /// The SHA-256 digest of the password, once it is known. The time to compare two digests reveals no password.
    digest: OnceLock<Vec<u8>>,
}

impl Users {
    /// Parses one `USER:PASSWORD` or `USER:BCRYPT-HASH` per line. Skips empty lines and comments.
    ///
    /// # Errors
    /// Returns a message that names the line, but none of its content.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        let text = str::from_utf8(bytes).map_err(|_| "it is not UTF-8")?;
        let mut users = BTreeMap::new();
        for (line, number) in text.lines().zip(1..).filter(|(it, _)| !it.is_empty() && !it.starts_with('#')) {
            let entry =
                line.split_once(':').filter(|(user, password)| !user.is_empty() && !password.is_empty());
            let (user, password) = entry.ok_or_else(|| format!("line {number} is not `USER:PASSWORD`"))?;
            let password = Password::parse(password).ok_or_else(|| {
                format!("line {number} has an unsupported hash; use bcrypt (`htpasswd -nB`) with a cost of at most {MAX_BCRYPT_COST}")
            })?;
            if users.insert(user.to_owned(), password).is_some() {
                return Err(format!("line {number} repeats a user"));
            }
        }
        if users.is_empty() { Err("it has no user".to_owned()) } else { Ok(Self(users)) }
    }

    /// Checks a password quickly. Returns `None` if only [`Self::verify`] can decide.
    #[must_use]
    pub fn check(&self, user: &str, password: &str) -> Option<bool> {
        let Some(known) = self.0.get(user) else { return Some(false) };
        Some(*known.digest.get()? == sha256(password))
    }

    /// Checks a password against its bcrypt hash, which blocks for up to a second. Remembers a correct one.
    #[must_use]
    pub fn verify(&self, user: &str, password: &str) -> bool {
        let Some(Password { bcrypt: Some(hash), digest }) = self.0.get(user) else { return false };
        let is_correct = bcrypt::verify(password, hash).unwrap_or(false);
        if is_correct {
            digest.set(sha256(password)).ok();
        }
        is_correct
    }
}

impl Password {
    fn parse(text: &str) -> Option<Self> {
        if !text.starts_with(['$', '{']) {
            return Some(Self { bcrypt: None, digest: sha256(text).into() });
        }
        let cost = text.parse::<bcrypt::HashParts>().ok()?.get_cost();
        (cost <= MAX_BCRYPT_COST).then(|| Self { bcrypt: Some(text.to_owned()), digest: OnceLock::new() })
    }
}

fn sha256(text: &str) -> Vec<u8> {
    digest(&SHA256, text.as_bytes()).as_ref().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_is_verified_once_and_is_not_itself_a_password() {
        let hash = bcrypt::hash("right", 4).unwrap();
        let users = Users::parse(format!("# team\nann:a:b\r\n\nbob:{hash}\n").as_bytes()).unwrap();
        assert_eq!(["a:b", "a"].map(|it| users.check("ann", it)), [Some(true), Some(false)]);
        assert_eq!((users.check("eve", ""), users.check("bob", "right")), (Some(false), None));
        assert!(!users.verify("bob", &hash) && users.verify("bob", "right"));
        assert_eq!(["right", "wrong"].map(|it| users.check("bob", it)), [Some(true), Some(false)]);
    }

    #[test]
    fn unusable_lists_are_refused() {
        for text in ["", "ann", "ann:", "ann:$apr1$x$y", "ann:{SHA}x", "ann:a\nann:b"] {
            assert!(Users::parse(text.as_bytes()).is_err(), "{text}");
        }
    }
}
