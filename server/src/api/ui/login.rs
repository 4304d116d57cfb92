//! The login page, login codes, and the requests that start and end a session.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{AppendHeaders, IntoResponse, Response};
use axum::{Extension, Json};
use http::request::Parts;
use http::{HeaderName, Method, Uri, header};
use parking_lot::{Mutex, MutexGuard};
use proto::api::Mode;
use proto::error::Error;
use proto::ids::{ServerId, random_request_id};
use proto::time::{BootTime, boottime};
use proto::token::{self, TokenHash};
use proto::view::{AuditEntry, AuditResult, LoginCode, TokenView};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::session::{COOKIE_PREFIX, LIFETIME, Session};
use crate::api::credential::Credential;
use crate::api::http::HttpError;
use crate::api::{Context, access, forward, origin};
use crate::cluster::Actor;

/// The route on which a server redeems a code for another server.
pub(in crate::api) const REDEEM: &str = "/ui/login/redeem";
pub(in crate::api) const RECORD_LOGOUT: &str = "/ui/logout/record";
const CODE_LIFETIME: Duration = Duration::from_secs(300);
/// The most unused codes of one token. Another one replaces the oldest.
const CODES_PER_TOKEN: usize = 8;
/// The limit for a login request, and for another server's response.
const BODY_BYTES: usize = 64 << 10;
/// Time for another server to respond.
const PEER_TIMEOUT: Duration = Duration::from_secs(4);

/// The unused login codes that this server has issued, oldest first.
#[derive(Default)]
pub(super) struct Codes(Mutex<VecDeque<Code>>);

struct Code {
    hash: TokenHash,
    credential: Credential,
    issued_at: BootTime,
}

impl Codes {
    fn unexpired(&self, now: BootTime) -> MutexGuard<'_, VecDeque<Code>> {
        let mut codes = self.0.lock();
        codes.retain(|code| now.since(code.issued_at) < CODE_LIFETIME);
        codes
    }

    fn add(&self, code: &str, credential: Credential, now: BootTime) {
        let mut codes = self.unexpired(now);
        let own: Vec<usize> =
            (0..codes.len()).filter(|at| codes[*at].credential.hash == credential.hash).collect();
        if own.len() >= CODES_PER_TOKEN {
            codes.remove(own[0]);
        }
        codes.push_back(Code { hash: token::hash(code.as_bytes()), credential, issued_at: now });
    }

    fn take(&self, code: &str, now: BootTime) -> Result<Credential, Error> {
        let (mut codes, hash) = (self.unexpired(now), token::hash(code.as_bytes()));
        let found = codes.iter().position(|code| code.hash == hash).and_then(|at| codes.remove(at));
        found.map(|code| code.credential).ok_or_else(invalid_code)
    }
}

fn invalid_code() -> Error {
    Error::forbidden("this login link has expired or has already been used")
        .hint("run `minijob ui` for a new one")
}

/// Issues a single-use code for the caller's token. It ends with this server's ID, so that any server can redeem it.
pub(in crate::api) fn create_code(context: &Context, credential: Credential) -> LoginCode {
    let code = format!("{}-{}", token::random(), context.cluster.member().server);
    context.logins.codes.add(&code, credential, boottime());
    let public_url = context.cluster.snapshot().settings.public_url.clone();
    LoginCode { code, public_url, expires_at: context.cluster.now().plus(CODE_LIFETIME) }
}

pub(in crate::api) async fn page(State(context): State<Context>) -> Response {
    super::document(Ok(ui::pages::login::page()), None, false, &context)
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Proof {
    Token(String),
    Code(String),
}

/// Starts a session. Responds with its cookie and its CSRF token.
pub(in crate::api) async fn login(
    State(context): State<Context>,
    request: Request,
) -> Result<Response, HttpError> {
    let (source, (request, body)) = (access::source(&request), request.into_parts());
    let (hash, has_prefix) = match read_json(body).await? {
        Proof::Token(text) => {
            (token::hash(token::secret(text.trim()).as_bytes()), text.trim().starts_with(token::PREFIX))
        }
        Proof::Code(code) => {
            let issued = redeem_at_issuer(&context, code, source).await?;
            (issued.hash.ok_or_else(invalid_code)?, issued.has_prefix)
        }
    };
    let name = verify(&context, &Credential::from_hash(&context, hash, has_prefix, source)).await?;
    let session = Session::new(hash, has_prefix, context.cluster.now());
    let cookie = session.seal(&context.logins)?;
    let actor = Actor::new(name, source);
    context.cluster.audit_later(AuditEntry { result: AuditResult::Ok, ..actor.entry("login", "") });
    Ok((set_cookie(&context, &request, Some(&cookie)), Json(json!({ "csrf": session.csrf }))).into_response())
}

/// Removes the cookie from the browser, and invalidates its copies. Without a quorum, only the former is possible, and the
/// response has a warning.
pub(in crate::api) async fn logout(State(context): State<Context>, request: Parts) -> Response {
    let revoke = async {
        let session = Session::find(&context.logins, &request.headers);
        let Some(credential) = session.map(|it| it.credential(&context, None)) else { return Ok(()) };
        match forward::destination(&context, Mode::LeaderWrite, &http::HeaderMap::new()).await? {
            Some(leader) => {
                ask(&context, &credential, &leader, (Method::POST, RECORD_LOGOUT, String::new())).await
            }
            None => write_logout(&context, &credential).await,
        }
    };
    let result = tokio::time::timeout(PEER_TIMEOUT, revoke).await;
    let has_ended = result.is_ok_and(|it| it.err().is_none_or(|error| error.kind.is_denial()));
    let warning = (!has_ended).then_some(
        "This browser is logged out. The cluster has no leader, so a copy of the cookie stays valid until you revoke the token.",
    );
    (set_cookie(&context, &request, None), Json(json!({ "warning": warning }))).into_response()
}

/// Ends the session that a follower has forwarded.
pub(in crate::api) async fn record_logout(
    State(context): State<Context>,
    Extension(credential): Extension<Credential>,
) -> Result<Json<()>, HttpError> {
    Ok(Json(write_logout(&context, &credential).await?))
}

async fn write_logout(context: &Context, credential: &Credential) -> Result<(), Error> {
    let Some((hash, expires_at)) = credential.hash.zip(credential.session_expires_at) else { return Ok(()) };
    let command = server_core::state::Kind::LogOut { hash, session: expires_at.0 };
    context.cluster.write(&credential.caller(&context.cluster)?, random_request_id(), command).await.map(drop)
}

/// Removes the browser's cookies for this cluster, and sets a new one if there is a `value`.
fn set_cookie(
    context: &Context,
    request: &Parts,
    value: Option<&str>,
) -> AppendHeaders<Vec<(HeaderName, String)>> {
    let own: Uri = origin::of_browser(context, request).parse().unwrap_or_default();
    let (secure, default_port) = if own.scheme_str() == Some("https") { ("; Secure", 443) } else { ("", 80) };
    let name = format!("{COOKIE_PREFIX}{}", own.port_u16().unwrap_or(default_port));
    let line = |name: &str, value: &str, seconds: u64| {
        let cookie = format!("{name}={value}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}");
        (header::SET_COOKIE, cookie)
    };
    let removed = Session::all(&context.logins, &request.headers).map(|(name, _)| line(name, "", 0));
    AppendHeaders(removed.chain(value.map(|value| line(&name, value, LIFETIME.as_secs()))).collect())
}

/// Returns the name of a valid token. The leader decides about a token that may be newer than this server's state.
async fn verify(context: &Context, credential: &Credential) -> Result<String, Error> {
    match credential.caller(&context.cluster) {
        Err(_) if credential.has_prefix => {}
        decided => return decided.map(|caller| caller.actor),
    }
    match forward::destination(context, Mode::LeaderRead, &http::HeaderMap::new()).await? {
        Some(leader) => {
            let request = (Method::GET, "/v1/whoami", String::new());
            Ok(ask::<TokenView>(context, credential, &leader, request).await?.name)
        }
        None => credential.caller(&context.cluster).map(|caller| caller.actor),
    }
}

async fn redeem_at_issuer(
    context: &Context,
    code: String,
    source: Option<IpAddr>,
) -> Result<Credential, Error> {
    let id = code.split_once('-').and_then(|(_, id)| id.parse::<ServerId>().ok()).ok_or_else(invalid_code)?;
    if id == context.cluster.member().server {
        return context.logins.codes.take(&code, boottime());
    }
    let issuer = context.cluster.raft().members().into_iter().find(|status| status.member.id == id.0);
    let issuer = issuer.ok_or_else(invalid_code)?.member;
    let nobody = Credential::from_hash(context, TokenHash::default(), false, source);
    ask(context, &nobody, &issuer.addr, (Method::POST, REDEEM, json!(code).to_string())).await
}

/// Exchanges one of this server's codes for its credential. Only another server may call it.
pub(in crate::api) async fn redeem(State(context): State<Context>, Json(code): Json<String>) -> Response {
    match context.logins.codes.take(&code, boottime()) {
        Ok(credential) => Json(credential).into_response(),
        // Not an `HttpError`, because the other server records the failed login.
        Err(error) => (http::StatusCode::FORBIDDEN, Json(error)).into_response(),
    }
}

/// Sends an HTTP request to another server and decodes its response.
async fn ask<T: DeserializeOwned>(
    context: &Context,
    credential: &Credential,
    addr: &str,
    (method, path, body): (Method, &'static str, String),
) -> Result<T, Error> {
    let mut request = Request::new(Body::from(body));
    (*request.method_mut(), *request.uri_mut()) = (method, Uri::from_static(path));
    request.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static("application/json"));
    let response =
        tokio::time::timeout(PEER_TIMEOUT, forward::send(&context.forward, credential, addr, request));
    match response.await {
        Ok(Ok(response)) if response.status().is_success() => read_json(response.into_body()).await,
        Ok(Ok(response)) => Err(read_json(response.into_body()).await?),
        _ => {
            let message = format!("cannot verify the login: the server at {addr} is not responding");
            Err(Error::unavailable(message).hint("try again, or run `minijob ui` for a new link"))
        }
    }
}

/// The error omits the parser's message, which could quote a token.
async fn read_json<T: DeserializeOwned>(body: Body) -> Result<T, Error> {
    let bytes = axum::body::to_bytes(body, BODY_BYTES).await.ok();
    let value = bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok());
    value.ok_or_else(|| Error::invalid("the body is not the expected JSON document"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_expire_and_a_token_displaces_only_its_own() {
        let (codes, start) = (Codes::default(), BootTime(0));
        let holder = |byte| Credential { hash: Some([byte; 32]), ..Credential::cluster_key(None) };
        codes.add("other", holder(1), start);
        (0..=CODES_PER_TOKEN).for_each(|number| codes.add(&number.to_string(), holder(2), start));
        assert_eq!(codes.take("other", start), Ok(holder(1)));
        assert!(codes.take("0", start).is_err() && codes.take("1", start).is_ok());
        assert!(codes.take("2", start.plus(CODE_LIFETIME)).is_err());
    }
}
