//! Browser sessions. The cookie holds the encrypted hash of a token, so every server can verify it without a quorum,
//! and the session ends with its token.
//!
//! Browsers send a cookie to every port of a host, including the ports of jobs. The cookie alone therefore only
//! allows reading pages. Every other request also needs the CSRF token, which only the UI's origin can read.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::{HeaderMap, HeaderName, header};
use pki::proof::Secret;
use pki::{purpose, seal};
use proto::error::Error;
use proto::key::ClusterKey;
use proto::time::Timestamp;
use proto::token::{self, TokenHash};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

use super::login::Codes;
use crate::api::Context;
use crate::api::credential::Credential;
use crate::membership::certificates::Certificates;

pub(in crate::api) const CSRF: HeaderName = HeaderName::from_static("minijob-csrf");
pub(super) const LIFETIME: Duration = Duration::from_hours(7 * 24);
const RECENT_LOGIN: Duration = Duration::from_hours(1);
/// The start of the cookie's name. The port follows, so that two clusters on one host have separate cookies.
pub(super) const COOKIE_PREFIX: &str = "minijob_session_";
/// The key file of a server without a cluster key, in its data directory.
const KEY_FILE: &str = "session.key";

/// The keys that encrypt session cookies, and the unused login codes. Cheap to clone.
#[derive(Clone)]
pub struct Logins {
    certificates: Option<Certificates>,
    key_file: PathBuf,
    local_key: Arc<OnceLock<Option<Secret>>>,
    pub(super) codes: Arc<Codes>,
}

impl Logins {
    #[must_use]
    pub fn new(certificates: Option<Certificates>, data_dir: &Path) -> Self {
        Self {
            certificates,
            key_file: data_dir.join(KEY_FILE),
            local_key: Arc::default(),
            codes: Arc::default(),
        }
    }

    /// Returns the valid keys, newest first.
    fn keys(&self) -> Vec<Secret> {
        match &self.certificates {
            Some(certificates) => certificates.session_keys(),
            None => Vec::from_iter(*self.local_key.get_or_init(|| self.load_key())),
        }
    }

    /// Reads or creates the key file. A full disk must not prevent a login.
    fn load_key(&self) -> Option<Secret> {
        let key = ClusterKey::read(&self.key_file).or_else(|_| {
            ClusterKey::generate().inspect(|key| {
                if let Err(error) = ClusterKey::replace(std::slice::from_ref(key), &self.key_file) {
                    tracing::warn!(%error, "web UI sessions will end when this server stops");
                }
            })
        });
        key.ok().map(|key| key.secret(purpose::SESSION))
    }
}

/// The content of a cookie.
#[derive(Serialize, Deserialize)]
pub(in crate::api) struct Session {
    hash: TokenHash,
    has_prefix: bool,
    expires_at: Timestamp,
    pub(super) csrf: String,
}

impl Session {
    pub(super) fn new(hash: TokenHash, has_prefix: bool, now: Timestamp) -> Self {
        Self { hash, has_prefix, expires_at: now.plus(LIFETIME), csrf: token::random() }
    }

    /// Returns the value of the cookie.
    pub(super) fn seal(&self, logins: &Logins) -> Result<String, Error> {
        // During a key rotation, all servers have the older key.
        let parts = logins.keys().pop().zip(serde_json::to_vec(self).ok());
        let sealed = parts.and_then(|(key, json)| seal::seal(&key, purpose::SESSION, &json).ok());
        let sealed = sealed.ok_or_else(|| Error::internal("cannot encrypt the session cookie"))?;
        Ok(URL_SAFE_NO_PAD.encode(sealed))
    }

    /// Returns the request's sessions for this cluster, each with the name of its cookie. The port in the name is
    /// ignored, because a reverse proxy can hide the port that the browser uses.
    pub(super) fn all<'a>(
        logins: &'a Logins,
        headers: &'a HeaderMap,
    ) -> impl Iterator<Item = (&'a str, Self)> {
        let lines = headers.get_all(header::COOKIE).into_iter();
        lines.flat_map(|line| line.as_bytes().split(|it| *it == b';')).filter_map(|cookie| {
            let pair = std::str::from_utf8(cookie).ok()?.trim().split_once('=');
            let (name, value) = pair.filter(|(name, _)| name.starts_with(COOKIE_PREFIX))?;
            let json =
                seal::open(&logins.keys(), purpose::SESSION, &URL_SAFE_NO_PAD.decode(value).ok()?).ok()?;
            Some((name, serde_json::from_slice(&json).ok()?))
        })
    }

    /// Returns the request's session, even if it has ended. [`Credential::caller`] checks that.
    pub(in crate::api) fn find(logins: &Logins, headers: &HeaderMap) -> Option<Self> {
        Self::all(logins, headers).next().map(|(_, session)| session)
    }

    pub(in crate::api) fn credential(&self, context: &Context, source: Option<IpAddr>) -> Credential {
        let token = Credential::from_hash(context, self.hash, self.has_prefix, source);
        Credential { session_expires_at: Some(self.expires_at), ..token }
    }

    /// A new token outlasts the session, so a browser that was left open must not be able to create one.
    pub(in crate::api) fn check_recent(&self, now: Timestamp) -> Result<(), Error> {
        match self.expires_at.since(now) + RECENT_LOGIN > LIFETIME {
            true => Ok(()),
            false => Err(login_required("managing tokens needs a login from the past hour")),
        }
    }

    pub(in crate::api) fn check_csrf(&self, headers: &HeaderMap) -> Result<(), Error> {
        match headers.get(CSRF).is_some_and(|value| value.as_bytes().ct_eq(self.csrf.as_bytes()).into()) {
            true => Ok(()),
            false => Err(login_required("the session's CSRF token is missing or wrong")),
        }
    }
}

pub(in crate::api) fn login_required(message: &str) -> Error {
    Error::forbidden(message).hint("log in again: run `minijob ui`, or open /ui/login in a new tab")
}
