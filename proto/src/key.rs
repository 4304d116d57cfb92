//! The cluster key: a shared secret, stored in a file, that servers use to authenticate each other.
//!
//! Anyone who has the key can add a server to the cluster. Servers use a separate derived secret for each purpose
//! instead of the key itself, so leaking one secret does not compromise the others.

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use data_encoding::BASE32_NOPAD;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

/// Prefix of each line in a key file. The number is the format version.
const PREFIX: &str = "minijob-key-1:";
const KEY_BYTES: usize = 32;
/// Maximum number of keys in a file. During key rotation, the file holds the new key and the previous one.
const MAX_KEYS: usize = 2;
/// Maximum number of bytes read from a key file: enough for two keys and some white space.
const MAX_FILE_BYTES: u64 = 256;
/// Key files are accessible to their owner only.
const MODE: u32 = 0o600;

/// The cluster key: 256 random bits. The `Debug` output omits the secret.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterKey([u8; KEY_BYTES]);

#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("{} already exists and will not be overwritten; use the existing key or choose another path", path.display())]
    Exists { path: PathBuf },
    #[error("cannot write the key file {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("cannot read the key file {}: {source}; create one with `minijob operator key FILE`", path.display())]
    Read { path: PathBuf, source: io::Error },
    /// The file is accessible to its group or to other users.
    #[error("the key file {} is accessible to other users (mode {mode:03o}); run `chmod 600 {}`", path.display(), path.display())]
    InsecurePermissions { path: PathBuf, mode: u32 },
    #[error("{} is not a valid key file: expected one line (two during key rotation) of `{PREFIX}` followed by 52 letters and digits; create one with `minijob operator key FILE`", path.display())]
    Malformed { path: PathBuf },
    #[error("cannot get random bytes from the operating system: {0}")]
    Random(String),
}

impl ClusterKey {
    /// Generates a random key.
    ///
    /// # Errors
    /// [`KeyError::Random`] if the operating system provides no random bytes.
    pub fn generate() -> Result<Self, KeyError> {
        let mut bytes = [0; KEY_BYTES];
        getrandom::fill(&mut bytes).map_err(|error| KeyError::Random(error.to_string()))?;
        Ok(Self(bytes))
    }

    /// Parses one line of a key file, ignoring surrounding white space. Returns `None` if the line is not a
    /// valid key.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let encoded = text.trim().strip_prefix(PREFIX)?.to_ascii_uppercase();
        let bytes = BASE32_NOPAD.decode(encoded.as_bytes()).ok()?;
        Some(Self(bytes.try_into().ok()?))
    }

    /// Returns the key as a line of a key file. The result is the secret itself.
    #[must_use]
    pub fn reveal(&self) -> String {
        format!("{PREFIX}{}", base32(&self.0))
    }

    /// Writes the key to a new file with mode 0600.
    ///
    /// # Errors
    /// [`KeyError::Exists`] if the file already exists, or [`KeyError::Write`] on an I/O error.
    pub fn write_new(&self, path: &Path) -> Result<(), KeyError> {
        let opened = OpenOptions::new().write(true).create_new(true).mode(MODE).open(path);
        let mut file = opened.map_err(|source| match source.kind() {
            io::ErrorKind::AlreadyExists => KeyError::Exists { path: path.to_owned() },
            _ => KeyError::Write { path: path.to_owned(), source },
        })?;
        let written = writeln!(file, "{}", self.reveal()).and_then(|()| file.sync_all());
        written.map_err(|source| KeyError::Write { path: path.to_owned(), source })
    }

    /// Reads the key from a key file. During key rotation, returns the new key.
    pub fn read(path: &Path) -> Result<Self, KeyError> {
        Ok(Self::read_all(path)?.swap_remove(0))
    }

    /// Reads all keys from a key file. During key rotation there are two, and the new key is first.
    ///
    /// # Errors
    /// [`KeyError::Read`] on an I/O error, [`KeyError::InsecurePermissions`] if the group or other users have
    /// any access to the file, or [`KeyError::Malformed`] if its content is invalid.
    pub fn read_all(path: &Path) -> Result<Vec<Self>, KeyError> {
        let failed = |source| KeyError::Read { path: path.to_owned(), source };
        let file = File::open(path).map_err(failed)?;
        // Check the open file, because the path may refer to a different file by now.
        let mode = file.metadata().map_err(failed)?.mode() & 0o777;
        if mode & 0o077 != 0 {
            return Err(KeyError::InsecurePermissions { path: path.to_owned(), mode });
        }
        let mut bytes = Vec::new();
        file.take(MAX_FILE_BYTES).read_to_end(&mut bytes).map_err(failed)?;
        let keys = std::str::from_utf8(&bytes).ok().and_then(Self::parse_all);
        keys.ok_or_else(|| KeyError::Malformed { path: path.to_owned() })
    }

    /// Parses a key file. Returns `None` unless it contains exactly one key or two distinct keys.
    fn parse_all(text: &str) -> Option<Vec<Self>> {
        let lines = text.lines().filter(|line| !line.trim().is_empty());
        let keys: Vec<Self> = lines.map(Self::parse).collect::<Option<_>>()?;
        let are_distinct = keys.windows(2).all(|pair| pair[0] != pair[1]);
        ((1..=MAX_KEYS).contains(&keys.len()) && are_distinct).then_some(keys)
    }

    /// Atomically replaces the key file with `keys`, newest first, and sets its mode to 0600.
    ///
    /// # Errors
    /// [`KeyError::Write`] on an I/O error.
    pub fn replace(keys: &[Self], path: &Path) -> Result<(), KeyError> {
        let text: String = keys.iter().map(|key| key.reveal() + "\n").collect();
        crate::fs::write_atomic(path, text.as_bytes(), MODE)
            .map_err(|source| KeyError::Write { path: path.to_owned(), source })
    }

    /// Returns the cluster's initial API token, which is derived from the key.
    #[must_use]
    pub fn token(&self) -> String {
        base32(&self.secret("token"))
    }

    /// Returns a fingerprint that identifies the key without revealing anything about it.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        let secret = self.secret("mark");
        secret.iter().take(8).fold(0, |fingerprint, byte| (fingerprint << 8) | u64::from(*byte))
    }

    /// Derives the secret for one purpose as the HMAC-SHA256 of `purpose`. It reveals nothing about the key
    /// or about other derived secrets.
    #[must_use]
    pub fn secret(&self, purpose: &str) -> [u8; 32] {
        let mut mac = Hmac::<Sha256>::new_from_slice(&self.0).expect("HMAC takes keys of every length");
        mac.update(purpose.as_bytes());
        mac.finalize().into_bytes().into()
    }
}

/// Encodes bytes as lower-case, unpadded base 32 (RFC 4648), which is easy to read aloud and safe in HTTP
/// headers.
#[must_use]
pub fn base32(bytes: &[u8]) -> String {
    BASE32_NOPAD.encode(bytes).to_ascii_lowercase()
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterKey(..)")
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn dir() -> tempfile::TempDir {
        tempfile::tempdir().expect("a directory")
    }

    #[test]
    fn written_key_round_trips_with_mode_0600() {
        let (dir, key) = (dir(), ClusterKey::generate().expect("random"));
        let path = dir.path().join("key");
        key.write_new(&path).expect("written");
        assert_eq!(std::fs::metadata(&path).expect("there").permissions().mode() & 0o777, 0o600);
        assert_eq!(ClusterKey::read(&path).expect("a key"), key);
        assert_ne!(ClusterKey::generate().expect("random"), key);
    }

    #[test]
    fn existing_file_is_not_overwritten() {
        let dir = dir();
        let path = dir.path().join("key");
        std::fs::write(&path, "precious").expect("written");
        let error = ClusterKey::generate().expect("random").write_new(&path).expect_err("there");
        assert!(matches!(error, KeyError::Exists { .. }), "{error}");
        assert_eq!(std::fs::read_to_string(&path).expect("there"), "precious");
    }

    #[test]
    fn insecure_permissions_error_suggests_chmod() {
        let dir = dir();
        let path = dir.path().join("key");
        ClusterKey::generate().expect("random").write_new(&path).expect("written");
        for mode in [0o640, 0o604, 0o644] {
            std::fs::set_permissions(&path, PermissionsExt::from_mode(mode)).expect("ours");
            let error = ClusterKey::read(&path).expect_err("open to others").to_string();
            assert!(error.contains("chmod 600"), "{error}");
        }
    }

    #[test]
    fn file_holds_two_keys_during_rotation_newest_first() {
        let (dir, [old, new]) = (dir(), [(); 2].map(|()| ClusterKey::generate().expect("random")));
        let path = dir.path().join("key");
        old.write_new(&path).expect("written");
        ClusterKey::replace(&[new.clone(), old.clone()], &path).expect("written");
        assert_eq!(std::fs::metadata(&path).expect("there").permissions().mode() & 0o777, 0o600);
        assert_eq!(ClusterKey::read_all(&path).expect("two"), [new.clone(), old.clone()]);
        assert_eq!(ClusterKey::read(&path).expect("the new one"), new);
        assert_ne!(new.fingerprint(), old.fingerprint());
        ClusterKey::replace(std::slice::from_ref(&new), &path).expect("written");
        assert_eq!(ClusterKey::read_all(&path).expect("one"), std::slice::from_ref(&new));
        for wrong in [vec![new.clone(), new.clone()], vec![new.clone(), old.clone(), new], vec![]] {
            ClusterKey::replace(&wrong, &path).expect("written");
            assert!(ClusterKey::read_all(&path).is_err(), "{} keys", wrong.len());
        }
    }

    #[test]
    fn invalid_key_error_suggests_generating_one() {
        let dir = dir();
        let whole = ClusterKey::generate().expect("random").reveal();
        let texts = [
            "",
            "\n",
            "secret",
            &whole[..whole.len() - 1],
            &format!("{whole}a"),
            &whole.replace("-1:", "-2:"),
        ];
        for (number, text) in texts.iter().enumerate() {
            let path = dir.path().join(number.to_string());
            std::fs::write(&path, text).expect("written");
            std::fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).expect("ours");
            let error = ClusterKey::read(&path).expect_err(text).to_string();
            assert!(error.contains("minijob operator key FILE"), "{text}: {error}");
        }
        let missing = ClusterKey::read(&dir.path().join("none")).expect_err("missing").to_string();
        assert!(missing.contains("minijob operator key FILE"), "{missing}");
    }

    #[test]
    fn secrets_are_deterministic_and_differ_by_purpose() {
        let key = ClusterKey([7; KEY_BYTES]);
        assert_eq!(key.secret("peer"), key.secret("peer"));
        assert_ne!(key.secret("peer"), key.secret("token"));
        assert_ne!(key.secret("peer"), ClusterKey([8; KEY_BYTES]).secret("peer"));
        // Golden value: servers of all versions must derive the same secret.
        assert_eq!(base32(&key.secret("peer")), GOLDEN_SECRET);
        assert!(!format!("{key:?}").contains(&base32(&key.0)));
    }

    const GOLDEN_SECRET: &str = "jkx5rz6dcljklpkanxvn46ejj3pxgcv3klmd6xejjmw4ug2ax36a";
}
