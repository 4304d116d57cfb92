//! The users of a route with `basic_auth`.

use std::collections::BTreeMap;
use std::hint::black_box;
use std::sync::OnceLock;

use ring::digest::{SHA256, digest};

/// A check at this cost takes about a second.
const MAX_BCRYPT_COST: u32 = 14;

/// A list of users and their passwords. The default accepts nobody.
#[derive(Debug, Default)]
pub struct Users(BTreeMap<String, Password>);

#[derive(Debug)]
struct Password {
    /// The hash and its cost.
    bcrypt: Option<(String, u32)>,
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

    /// Checks a password quickly. Returns `None` if only [`Self::verify`] can decide, which is the case for every wrong
    /// password or user if the list has a hash.
    #[must_use]
    pub fn check(&self, user: &str, password: &str) -> Option<bool> {
        let given = sha256(password);
        let is_correct = self.0.get(user).and_then(|known| known.digest.get()) == Some(&given);
        (is_correct || self.highest_cost().is_none()).then_some(is_correct)
    }

    /// Checks a password against its bcrypt hash, which blocks for up to a second. Remembers a correct one.
    ///
    /// Every failure takes as long as the slowest hash, so that the time does not reveal which users exist.
    #[must_use]
    pub fn verify(&self, user: &str, password: &str) -> bool {
        let Some(highest) = self.highest_cost() else { return false };
        let spend = |cost| drop(black_box(bcrypt::hash_with_salt(password, cost, [0; 16])));

        let Some(Password { bcrypt: Some((hash, cost)), digest }) = self.0.get(user) else {
            spend(highest);
            return false;
        };
        if bcrypt::verify(password, hash).unwrap_or(false) {
            digest.set(sha256(password)).ok();
            return true;
        }

        // Each step of the cost doubles the time.
        (*cost..highest).for_each(spend);
        false
    }

    fn highest_cost(&self) -> Option<u32> {
        self.0.values().filter_map(|known| known.bcrypt.as_ref()).map(|(_, cost)| *cost).max()
    }
}

impl Password {
    fn parse(text: &str) -> Option<Self> {
        if !text.starts_with(['$', '{']) {
            return Some(Self { bcrypt: None, digest: sha256(text).into() });
        }
        let cost = text.parse::<bcrypt::HashParts>().ok()?.get_cost();
        (cost <= MAX_BCRYPT_COST)
            .then(|| Self { bcrypt: Some((text.to_owned(), cost)), digest: OnceLock::new() })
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
        assert_eq!(["a:b", "a"].map(|it| users.check("ann", it)), [Some(true), None]);
        assert_eq!((users.check("eve", ""), users.check("bob", "right")), (None, None));
        assert!(!users.verify("eve", "right") && !users.verify("ann", "right"));
        assert!(!users.verify("bob", &hash) && users.verify("bob", "right"));
        assert_eq!(["right", "wrong"].map(|it| users.check("bob", it)), [Some(true), None]);
    }

    #[test]
    fn list_without_hashes_needs_no_slow_check() {
        let users = Users::parse(b"ann:a").unwrap();
        assert_eq!(
            [("ann", "b"), ("eve", "a")].map(|(user, password)| users.check(user, password)),
            [Some(false); 2]
        );
    }

    #[test]
    fn unusable_lists_are_refused() {
        for text in ["", "ann", "ann:", "ann:$apr1$x$y", "ann:{SHA}x", "ann:a\nann:b"] {
            assert!(Users::parse(text.as_bytes()).is_err(), "{text}");
        }
    }
}
