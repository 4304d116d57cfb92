//! The credential of a client, and its lookup in the state.

use std::net::IpAddr;

use http::{HeaderMap, header};
use proto::error::Error;
use proto::time::Timestamp;
use proto::token::{self, TokenHash};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

use super::Context;
use super::ui::session::login_required;
use crate::caller::Caller;
use crate::cluster::Cluster;
use crate::membership::certificates::Certificates;

/// What a client has presented. A follower forwards this instead of permissions, so the leader's state decides.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Credential {
    /// The hash of the token. `None` if the client has proved the cluster key.
    pub(super) hash: Option<TokenHash>,
    /// Whether the token starts with [`token::PREFIX`]. Only such a token can be too new for a server's state.
    pub(super) has_prefix: bool,
    /// Whether this is the initial token `admin`: the one in the receiving server's data directory, which may
    /// predate its cluster key, or one that is derived from a current cluster key.
    pub(super) is_initial: bool,
    pub(super) source: Option<IpAddr>,
    /// The end of the browser session that has presented the token. `None` for a bearer token.
    pub(super) session_expires_at: Option<Timestamp>,
}

impl Credential {
    pub(super) const fn cluster_key(source: Option<IpAddr>) -> Self {
        Self { hash: None, has_prefix: false, is_initial: false, source, session_expires_at: None }
    }

    /// Reads the bearer token from the `Authorization` header.
    ///
    /// # Errors
    /// `unauthenticated` if the header is missing.
    pub(super) fn bearer(
        context: &Context,
        headers: &HeaderMap,
        source: Option<IpAddr>,
    ) -> Result<Self, Error> {
        let value = headers.get(header::AUTHORIZATION).ok_or_else(|| {
            Error::unauthenticated("a token is required").hint(
                "on a server, run the command with sudo; elsewhere, pass the token with --token or MINIJOB_TOKEN, or over HTTP in the header `Authorization: Bearer TOKEN`; the token `admin` is in the file `token` in a server's data directory",
            )
        })?;
        let parts = value.as_bytes().split_at_checked(7);
        let parts = parts.filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"bearer "));
        let presented = parts.map(|(_, token)| token.trim_ascii()).unwrap_or_default();
        let presented = str::from_utf8(presented).map_or(presented, |text| token::secret(text).as_bytes());
        let (hash, has_prefix) = (token::hash(presented), presented.starts_with(token::PREFIX.as_bytes()));
        Ok(Self::from_hash(context, hash, has_prefix, source))
    }

    pub(super) fn from_hash(
        context: &Context,
        hash: TokenHash,
        has_prefix: bool,
        source: Option<IpAddr>,
    ) -> Self {
        let is_derived = |keys: &Certificates| keys.tokens().iter().any(|known| known.ct_eq(&hash).into());
        let is_initial = context.token.has_hash(&hash)
            || (!has_prefix && context.enrollment.as_ref().is_some_and(is_derived));
        Self { hash: Some(hash), has_prefix, is_initial, source, session_expires_at: None }
    }

    /// Looks the credential up in this server's current state.
    ///
    /// # Errors
    /// `unauthenticated` if the token is unknown, revoked, rotated or expired, or `forbidden` if its session has ended.
    pub(super) fn caller(&self, cluster: &Cluster) -> Result<Caller, Error> {
        if self.session_expires_at.is_some_and(|at| at <= cluster.now()) {
            return Err(login_required("the session has expired"));
        }
        let admin = || Ok(Caller { source: self.source, ..Caller::admin() });
        // The key is enough to become a server, so it already allows everything.
        let Some(hash) = &self.hash else { return admin() };
        let unauthenticated = |message: &str, hint: &str| Err(Error::unauthenticated(message).hint(hint));
        let state = cluster.snapshot();
        if self.session_expires_at.is_some_and(|at| state.is_logged_out(hash, at.0)) {
            return Err(login_required("the session was logged out"));
        }
        if let Some(token) = state.credentials.tokens.get(hash) {
            let spec = &token.spec;
            if let Some(at) = token.expires_at().filter(|at| *at <= cluster.now()) {
                let message = format!("token `{}` expired at {at}", spec.name);
                let hint = match token.is_replaced {
                    true => "it was rotated, so use its new secret".to_owned(),
                    false => format!("an admin can renew it with `minijob token rotate {}`", spec.name),
                };
                return unauthenticated(&message, &hint);
            }
            let caller = Caller::token(&spec.name, spec.role, spec.scopes.clone());
            return Ok(Caller { source: self.source, ..caller });
        }
        let stored = state.credentials.operator_token.as_ref();
        let is_rotated = stored.is_some_and(|stored| !stored.initial);
        if stored.is_some_and(|stored| stored.hash.ct_eq(hash).into()) || (self.is_initial && !is_rotated) {
            return admin();
        }
        let message = "the token is not valid for this cluster";
        if is_rotated && !self.has_prefix {
            return unauthenticated(
                &format!("{message}: the initial token has been rotated"),
                "get the new token from the person who ran `minijob operator token rotate`, or run that command with --key-file to create another",
            );
        }
        unauthenticated(message, "check that it belongs to this cluster and has not been revoked")
    }
}
