//! Creates, lists, rotates and revokes API tokens.

use std::time::Duration;

use proto::api::tokens::{CreateLoginCode, CreateToken, ListTokens, RevokeToken, RotateToken, WhoAmI};
use proto::error::Error;
use proto::model::access::{ADMIN_TOKEN, Role, only_namespace};
use proto::time::Timestamp;
use proto::view::{LoginCode, NewToken, TokenList, TokenView, WriteResult};
use proto::{names, token};
use server_core::state::{ApiToken, Kind, State, TokenSpec};

use super::{Call, Handler};
use crate::api::ui::login;
use crate::cluster::Cluster;

/// The actors in events and in the audit log that are not created tokens.
const RESERVED_NAMES: [&str; 6] = [ADMIN_TOKEN, "server", "agent", "anonymous", "unknown", "telegram"];
const MAX_SCOPES: usize = 32;
const MIN_TTL: Duration = Duration::from_secs(1);
const MAX_TTL: Duration = Duration::from_hours(3650 * 24);
/// How long an old secret keeps working after a rotation. It covers the week in which its expiry raises an alert.
const DEFAULT_GRACE: Duration = Duration::from_hours(7 * 24);

/// Creates a token. Without `token`, generates a secret. Repeating the call with the same secret changes nothing.
///
/// # Errors
/// `invalid`, `conflict` if the name is taken, or `refused` if there are too many tokens.
impl Handler for CreateToken {
    async fn handle(self, Call { cluster, caller, request, .. }: Call<'_>) -> Result<NewToken, Error> {
        let Self { name, role, scopes, ttl, token } = self;
        let spec = TokenSpec { name, role, scopes, ttl: ttl.map(|ttl| ttl.0) };
        let secret = token.unwrap_or_else(|| token::generate(only_namespace(&spec.scopes)));
        check(&spec, &secret)
            .map_err(|problem| Error::invalid(format!("cannot create the token: {problem}")))?;
        let name = spec.name.clone();
        let hash = token::hash(secret.as_bytes());
        cluster.write(caller, request, Kind::CreateToken { hash, spec }).await?;
        Ok(NewToken { token: with_cluster(cluster, secret), view: find(cluster, &name)? })
    }
}

/// Gives a token a new secret. Repeating the call with the same secret changes nothing.
///
/// # Errors
/// `invalid`, `not_found`, or `refused` for the token `admin`.
impl Handler for RotateToken {
    async fn handle(self, Call { cluster, caller, request, .. }: Call<'_>) -> Result<NewToken, Error> {
        let Self { name, ttl, grace, token } = self;
        if name == ADMIN_TOKEN {
            let error = Error::refused("the token `admin` has its own command for this");
            return Err(error.hint("run `minijob operator token rotate`"));
        }
        let state = cluster.snapshot();
        let old =
            state.credentials.tokens.values().find(|it| !it.is_replaced && it.spec.name == name).ok_or_else(
                || {
                    Error::not_found(format!("token `{name}` not found"))
                        .hint("`minijob token list` lists all tokens")
                },
            )?;
        let spec = TokenSpec { ttl: ttl.map(|ttl| ttl.0).or(old.spec.ttl), ..old.spec.clone() };
        let secret = token.unwrap_or_else(|| token::generate(only_namespace(&spec.scopes)));
        let invalid = |problem| Error::invalid(format!("cannot rotate the token: {problem}"));
        check(&spec, &secret).map_err(invalid)?;
        let grace = grace.map_or(DEFAULT_GRACE, |grace| grace.0);
        if grace > MAX_TTL {
            return Err(invalid("the grace period must be at most 3650d".to_owned()));
        }
        let hash = token::hash(secret.as_bytes());
        cluster.write(caller, request, Kind::RotateToken { hash, spec, grace }).await?;
        Ok(NewToken { token: with_cluster(cluster, secret), view: find(cluster, &name)? })
    }
}

/// Adds what a client on another host needs to connect. A server without a CA accepts only local clients.
fn with_cluster(cluster: &Cluster, secret: String) -> String {
    let state = cluster.snapshot();
    let Some(authority) = &state.credentials.authority else { return secret };

    let mut addresses: Vec<String> = cluster.raft().members().into_iter().map(|it| it.member.addr).collect();
    addresses.sort();
    token::Cluster { addresses, fingerprint: token::ca_fingerprint(&authority.trust) }.append_to(&secret)
}

fn check(TokenSpec { name, role, scopes, ttl }: &TokenSpec, secret: &str) -> Result<(), String> {
    let prefix = token::prefix(only_namespace(scopes));
    let is_random = |digits: &str| digits.len() == 32 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    Err(if !names::is_name(name) {
        format!("the name is invalid; {}", names::rule_hint(names::RULE, name))
    } else if RESERVED_NAMES.contains(&name.as_str()) {
        format!("the name `{name}` is reserved; name the person or program that uses the token")
    } else if *role == Role::Admin && !scopes.is_empty() {
        "an admin can create any token, so it cannot have a scope; use the role operator".to_owned()
    } else if scopes.len() > MAX_SCOPES {
        format!("it has more than {MAX_SCOPES} scopes")
    } else if ttl.is_some_and(|ttl| !(MIN_TTL..=MAX_TTL).contains(&ttl)) {
        "the TTL must be between 1s and 3650d; omit it for a token that never expires".to_owned()
    } else if !secret.strip_prefix(&prefix).is_some_and(is_random) {
        format!("the secret must be `{prefix}` followed by 32 random hexadecimal digits")
    } else {
        return Ok(());
    })
}

/// Lists all tokens, including expired ones.
impl Handler for ListTokens {
    async fn handle(self, Call { cluster, .. }: Call<'_>) -> Result<TokenList, Error> {
        let state = cluster.snapshot();
        let mut items: Vec<TokenView> = all(&state, cluster.now()).collect();
        items[1..].sort_by(|one, other| one.name.cmp(&other.name));
        Ok(TokenList { items, next: None, revision: state.revision, warnings: Vec::new() })
    }
}

impl Handler for WhoAmI {
    async fn handle(self, Call { cluster, caller, .. }: Call<'_>) -> Result<TokenView, Error> {
        find(cluster, &caller.actor)
    }
}

impl Handler for CreateLoginCode {
    async fn handle(self, call: Call<'_>) -> Result<LoginCode, Error> {
        let credential = call.credential.ok_or_else(|| Error::forbidden("a token is required"))?;
        Ok(login::create_code(call.context, credential.clone()))
    }
}

/// Returns the token with the given name. Checks no permission.
///
/// # Errors
/// `forbidden` if the token has been revoked since the caller learned its name.
pub fn find(cluster: &Cluster, name: &str) -> Result<TokenView, Error> {
    let found = all(&cluster.snapshot(), cluster.now()).find(|token| token.name == name);
    found.ok_or_else(|| Error::forbidden(format!("token `{name}` has been revoked")))
}

/// Revokes a token, which also ends its open requests.
///
/// # Errors
/// `refused` for the token `admin`.
impl Handler for RevokeToken {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        if self.name == ADMIN_TOKEN {
            let error = Error::refused("the token `admin` cannot be revoked");
            return Err(error.hint("replace it with `minijob operator token rotate`"));
        }
        call.write(Kind::RevokeToken { name: self.name }).await
    }
}

fn all(state: &State, now: Timestamp) -> impl Iterator<Item = TokenView> {
    let admin = TokenView {
        name: ADMIN_TOKEN.to_owned(),
        role: Role::Admin,
        scopes: Vec::new(),
        created_by: None,
        created_at: None,
        expires_at: None,
        old_secret_expires_at: None,
    };
    let (old, current): (Vec<_>, Vec<_>) =
        state.credentials.tokens.values().partition(|token| token.is_replaced);
    let view = move |token: &ApiToken| TokenView {
        name: token.spec.name.clone(),
        role: token.spec.role,
        scopes: token.spec.scopes.clone(),
        created_by: Some(token.created_by.clone()),
        created_at: Some(token.created_at),
        expires_at: token.expires_at(),
        old_secret_expires_at: old
            .iter()
            .filter(|it| it.spec.name == token.spec.name && !it.has_expired(now))
            .filter_map(|it| it.expires_at())
            .max(),
    };
    std::iter::once(admin).chain(current.into_iter().map(move |token| view(token)))
}
