//! Authentication and authorization: enforces the route table on every request, then forwards it or handles it here.

use std::net::{IpAddr, Ipv4Addr};
use std::pin::pin;
use std::sync::Arc;

use axum::body::{Body, HttpBody as _};
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, Method, StatusCode, Uri, header};
use pki::tls::Peer;
use pki::{Member, Role};
use pool::Owner;
use proto::api::grpc::PATH_PREFIX;
use proto::api::{Access, Capability, Mode};
use proto::error::{Error, Kind};
use tonic::transport::server::TcpConnectInfo;
use tracing::Instrument as _;

use super::admission::{Ticket, run_fairly};
use super::audit::Attempt;
use super::credential::Credential;
use super::http::HttpError;
use super::request_log::RequestLog;
use super::serve::Gate;
use super::ui::responses::{error_page, is_page, to_login};
use super::ui::session::{self, Session};
use super::{Context, forward, origin, revocation, ui};
use crate::api::handlers::Caller;
use crate::limits::{Budget, Limits};

/// The state of the middleware of one route.
#[derive(Clone)]
pub(super) struct Guard {
    pub(super) context: Context,
    /// The path with its placeholders, such as `/v1/jobs/{name}`.
    pub(super) route: Arc<str>,
    pub(super) access: Access,
    pub(super) mode: Mode,
}

/// The middleware in front of every route. Adds the [`Caller`] to the extensions of a request that is handled here.
pub(super) async fn guard(State(guard): State<Guard>, mut request: Request, next: Next) -> Response {
    // Raft messages are too frequent for a span, and the session of an agent has its own.
    let is_internal = matches!(guard.access, Access::Needs(Capability::Peer | Capability::Node));
    let log = if is_internal { None } else { Some(RequestLog::start(&mut request, &guard.route)) };
    let span = log.as_ref().map_or_else(tracing::Span::none, |log| log.span.clone());

    let mut response = respond(guard, request, next).instrument(span).await;
    if let Some(log) = log {
        log.finish(&mut response);
    }
    response
}

async fn respond(Guard { context, access, mode, .. }: Guard, request: Request, next: Next) -> Response {
    let grpc = is_grpc(request.uri());
    let page = is_page(request.method(), request.uri()).then(|| request.uri().clone());
    let mut attempt = Attempt::new(&request, source(&request));
    let response = dispatch(&context, access, mode, request, next, &mut attempt).await;
    let has_ended = |it: &Credential| it.session_expires_at.is_some() && it.caller(&context.cluster).is_err();
    let response = response.unwrap_or_else(|error| match page {
        Some(page) if error.kind.is_denial() && attempt.credential.as_ref().is_some_and(has_ended) => {
            to_login(&page)
        }
        Some(_) => error_page(&context, error),
        None => error_response(grpc, error),
    });
    attempt.record_if_denied(&context.cluster, &response);
    context.metrics.count_request(if grpc { "grpc" } else { "http" }, response.status());
    response
}

async fn dispatch(
    context: &Context,
    access: Access,
    mode: Mode,
    request: Request,
    next: Next,
    attempt: &mut Attempt,
) -> Result<Response, Error> {
    let limits = context.cluster.limits();
    match authenticate(context, access, &request)? {
        Sender::Anyone => {
            check_body(&request)?;
            // A browser may use a connection for nothing but assets.
            let session = Session::find(&context.logins, request.headers());
            if let Some(Ok(caller)) = session.map(|it| it.credential(context, None).caller(&context.cluster))
            {
                admit(request.extensions().get(), &limits.clients, &caller.owner()).ok();
            }
            // A probe or an asset holds nothing, and a flood must not make a load balancer's probe fail.
            if request.method() != Method::POST {
                return Ok(next.run(request).await);
            }
            let (owner, grpc) = (address_owner(source(&request)), is_grpc(request.uri()));
            let (ticket, request) = Ticket::admit(&limits.unauthenticated, &owner, request).await?;
            ticket.respond(next.run(request).await, grpc)
        }
        Sender::Browser(None, _) if is_page(request.method(), request.uri()) => Ok(to_login(request.uri())),
        Sender::Browser(session, capability) => {
            let session = session.ok_or_else(|| session::login_required("the session has ended"))?;
            let credential = session.credential(context, source(&request));
            attempt.credential = Some(credential.clone());
            if !is_page(request.method(), request.uri()) {
                check_session_request(context, &session, capability, &request)?;
            }
            serve_client(context, (credential, capability), mode, request, next).await
        }
        Sender::Member(caller) => serve_member(limits, caller, request, next).await,
        Sender::Client(credential, capability) => {
            attempt.credential = Some(credential.clone());
            serve_client(context, (credential, capability), mode, request, next).await
        }
    }
}

async fn serve_member(
    limits: &Limits,
    caller: Caller,
    mut request: Request,
    next: Next,
) -> Result<Response, Error> {
    let identity = request.extensions().get::<Peer>().and_then(|peer| peer.identity.as_ref());
    let agent = Owner::Node(identity.map_or(&caller.actor, |identity| &identity.member.name).clone());
    let (is_agent, source) = (caller.has(Capability::Node), source(&request));
    request.extensions_mut().insert(Caller { source, ..caller });
    if !is_agent {
        return Ok(next.run(request).await);
    }
    admit(request.extensions().get(), &limits.agents, &agent)?;
    // The response does not count, so that large jobs cannot keep the assignments from a node.
    let (_ticket, request) = Ticket::admit(&limits.agents, &agent, request).await?;
    Ok(next.run(request).await)
}

enum Sender {
    /// The route needs no credentials.
    Anyone,
    /// An agent or a server that may use the route. Such requests are never forwarded.
    Member(Caller),
    /// A client whose credential is not verified yet, and the capability that it needs.
    Client(Credential, Capability),
    /// A browser without a bearer token, its session if it has one, and the capability that it needs.
    Browser(Option<Session>, Capability),
}

/// Checks a request that has a session cookie and does more than read a page.
fn check_session_request(
    context: &Context,
    session: &Session,
    needed: Capability,
    request: &Request,
) -> Result<(), Error> {
    session.check_csrf(request.headers())?;
    if needed != Capability::Admin {
        return Ok(());
    }
    if !matches!(request.uri().path().split('/').nth(2), Some("tokens" | "join-tokens")) {
        let message = "a browser session cannot make requests that need the role admin, except for tokens";
        let hint = "use the CLI, or send a token in the `Authorization` header";
        return Err(Error::forbidden(message).hint(hint));
    }
    session.check_recent(context.cluster.now())
}

/// Checks a client's credential, and forwards or handles its request.
async fn serve_client(
    context: &Context,
    (credential, capability): (Credential, Capability),
    mut mode: Mode,
    mut request: Request,
    next: Next,
) -> Result<Response, Error> {
    let may_revoke_itself = capability == Capability::Admin && mode == Mode::LeaderWrite;
    let is_write = matches!(mode, Mode::LeaderWrite | Mode::LocalWrite);
    let gate = request.extensions().get::<Arc<Gate>>().cloned();
    let grpc = is_grpc(request.uri());
    let limits = context.cluster.limits();
    // No local read is a POST, so such a request must get its 404 or 405.
    let takes_body = mode != Mode::LocalRead;
    let accept = |caller: &Caller, request: &Request| {
        caller.require(capability)?;
        if takes_body {
            check_body(request)?;
        }
        admit(gate.as_ref(), &limits.clients, &caller.owner())
    };
    if !is_write {
        forward::take_stale(&mut request);
    }
    let (budget, owner) = match credential.caller(&context.cluster) {
        Ok(caller) => {
            accept(&caller, &request)?;
            (&limits.clients, caller.owner())
        }
        // The token may be newer than this server's state, so a confirmed leader must decide.
        Err(_) if credential.has_prefix => {
            request.headers_mut().remove(forward::STALE);
            mode = Mode::LeaderRead;
            (&limits.unauthenticated, address_owner(credential.source))
        }
        Err(error) => return Err(error),
    };
    let (ticket, mut request) = Ticket::admit(budget, &owner, request).await?;
    if let Some(response) = try_leader(context, &credential, mode, &mut request).await? {
        if response.status().is_success() && !response.headers().contains_key(tonic::Status::GRPC_STATUS) {
            // The leader has acted, so the client gets its response even if the connection must then close.
            admit(gate.as_ref(), &limits.clients, &owner).ok();
        }
        return ticket.respond(response, grpc);
    }
    let caller = credential.caller(&context.cluster)?;
    accept(&caller, &request)?;
    tracing::debug!(actor = caller.actor, "handling the request on this server");
    request.extensions_mut().insert(caller);
    request.extensions_mut().insert(credential.clone());
    let handling =
        revocation::run_while_valid(&context.cluster, credential, may_revoke_itself, request, next);
    let mut handling = pin!(handling);
    let response = match is_write {
        true => handling.await,
        false => run_fairly(&limits.running_reads, &owner, &mut handling).await,
    };
    ticket.respond(response?, grpc)
}

/// Forwards the request if another server must answer it. Returns `None` if this server handles it.
async fn try_leader(
    context: &Context,
    credential: &Credential,
    mode: Mode,
    request: &mut Request,
) -> Result<Option<Response>, Error> {
    if mode == Mode::LeaderRead && request.method() == Method::GET && request.body().is_end_stream() {
        return read_from_leader(context, credential, request).await;
    }

    let destination = forward::destination(context, mode, request.headers()).await;
    if mode != Mode::PreferLeader {
        let Some(leader) = destination? else { return Ok(None) };
        return forward::to_leader(context, credential, &leader, std::mem::take(request)).await.map(Some);
    }
    match destination {
        Ok(None) => return Ok(None),
        Ok(Some(leader)) => {
            let response = forward::to_leader(context, credential, &leader, copy_without_body(request));
            if let Some(response) =
                response.await.ok().filter(|it| it.status() != StatusCode::MISDIRECTED_REQUEST)
            {
                return Ok(Some(response));
            }
        }
        // The status of `not_leader` makes the forwarding server answer from its own state.
        Err(error) if request.headers().contains_key(forward::CALLER) => {
            return Err(Error { kind: Kind::NotLeader, ..error });
        }
        Err(_) => {}
    }
    request.extensions_mut().insert(ui::Stale);
    Ok(None)
}

/// Like [`try_leader`], and asks the next leader if one fails. A pipeline that waits for a deployment must survive an
/// election.
async fn read_from_leader(
    context: &Context,
    credential: &Credential,
    request: &mut Request,
) -> Result<Option<Response>, Error> {
    while let Some(leader) = forward::destination(context, Mode::LeaderRead, request.headers()).await? {
        let error = match forward::to_leader(context, credential, &leader, copy_without_body(request)).await {
            Ok(response) => return Ok(Some(response)),
            Err(error) => error,
        };
        if !forward::is_replaced(context, &leader).await {
            return Err(Error::new(error.kind, error.message).hint("retry, or run `minijob server members`"));
        }
    }
    Ok(None)
}

/// Discards the body of a request, and returns a copy of the rest.
fn copy_without_body(request: &mut Request) -> Request {
    let (parts, _) = std::mem::take(request).into_parts();
    *request = Request::from_parts(parts.clone(), Body::empty());
    Request::from_parts(parts, Body::empty())
}

fn admit(gate: Option<&Arc<Gate>>, budget: &Budget, owner: &Owner) -> Result<(), Error> {
    Ok(gate.map_or(Ok(()), |gate| gate.admit(&budget.connections, owner))?)
}

fn address_owner(source: Option<IpAddr>) -> Owner {
    Owner::Address(source.unwrap_or(Ipv4Addr::UNSPECIFIED.into()))
}

pub(super) fn source(request: &Request) -> Option<IpAddr> {
    Some(request.extensions().get::<TcpConnectInfo>()?.remote_addr?.ip().to_canonical())
}

pub(super) fn is_grpc(uri: &Uri) -> bool {
    uri.path().starts_with(PATH_PREFIX)
}

/// Encodes an error in the caller's protocol.
pub(super) fn error_response(grpc: bool, error: Error) -> Response {
    if grpc { tonic::Status::from(error).into_http::<Body>() } else { HttpError(error).into_response() }
}

/// Identifies the sender of a request, and checks a member against the access rule.
fn authenticate(context: &Context, access: Access, request: &Request) -> Result<Sender, Error> {
    let (headers, peer) = (request.headers(), request.extensions().get::<Peer>());
    let member = peer.and_then(|peer| peer.identity.as_ref()).map(|identity| &identity.member);
    let knows_key = peer.is_some_and(|peer| peer.has_cluster_key);
    if let Some(member) = member {
        check_not_revoked(context, member)?;
    }
    if headers.contains_key(forward::CALLER) && !peer.is_some_and(|peer| peer.has_role(Role::Server)) {
        return Err(Error::forbidden(format!("only a server may send the header `{}`", forward::CALLER)));
    }
    // A browser has neither a member certificate nor the key, and a member may use a name that this server does not know.
    let check_browser =
        || if member.is_some() || knows_key { Ok(()) } else { origin::check(context, request) };
    let capability = match access {
        Access::Public => return check_browser().map(|()| Sender::Anyone),
        Access::Enrollment => return Ok(Sender::Anyone),
        Access::ClusterKey => return by_cluster_key(peer).map(Sender::Member),
        Access::Needs(Capability::Peer) => return by_server_certificate(peer).map(Sender::Member),
        Access::NeedsOrKey(capability) if knows_key && member.is_none() => {
            return Ok(Sender::Client(Credential::cluster_key(source(request)), capability));
        }
        Access::Needs(capability) | Access::NeedsOrKey(capability) => capability,
    };
    check_browser()?;
    if member.is_none() && !is_grpc(request.uri()) && !headers.contains_key(header::AUTHORIZATION) {
        let session = Session::find(&context.logins, headers);
        if session.is_some()
            || headers.contains_key(session::CSRF)
            || is_page(request.method(), request.uri())
        {
            return Ok(Sender::Browser(session, capability));
        }
    }
    let bearer = || Credential::bearer(context, headers, source(request));
    match member {
        Some(member) => by_certificate(member, capability, headers),
        None if capability != Capability::Node => Ok(Sender::Client(bearer()?, capability)),
        None if peer.is_some() => Err(certificate_required()),
        // Without TLS there are no certificates, so an agent presents the token `admin`.
        None => match bearer()?.caller(&context.cluster)? {
            caller if caller.actor == Caller::admin().actor => {
                Ok(Sender::Member(Caller::agent(caller.actor)))
            }
            caller => Err(caller.refusal("`node`, which only the token `admin` has")),
        },
    }
}

/// Rejects requests from a revoked member whose connection is still open.
fn check_not_revoked(context: &Context, member: &Member) -> Result<(), Error> {
    if context.members.as_ref().is_some_and(|members| members.is_revoked(member.id)) {
        let hint = "to undo this, run `minijob operator member reinstate` with the member's name or id";
        return Err(Error::forbidden(format!("{member} has been revoked")).hint(hint));
    }
    Ok(())
}

fn by_cluster_key(peer: Option<&Peer>) -> Result<Caller, Error> {
    if peer.ok_or_else(no_key)?.has_cluster_key {
        return Ok(Caller::peer());
    }
    let error = Error::forbidden("the caller does not have the key of this server's cluster");
    Err(error.hint("give all servers of a cluster the same key file"))
}

fn by_server_certificate(peer: Option<&Peer>) -> Result<Caller, Error> {
    let member = &peer.ok_or_else(no_key)?.identity.as_ref().ok_or_else(certificate_required)?.member;
    if member.role == Role::Server {
        return Ok(Caller::peer());
    }
    let error = Error::forbidden(format!("only a server may make this request, not {member}"));
    Err(error.hint("use the certificate of a server of this cluster"))
}

fn no_key() -> Error {
    let error =
        Error::forbidden("this server has no cluster key, so it does not accept calls from other servers");
    error.hint("start it with --key-file and the key file of the other servers")
}

fn certificate_required() -> Error {
    let error = Error::forbidden("this request requires the certificate of a cluster member");
    error.hint("start an agent with --join-token and a server with --key-file, so that it can enroll")
}

/// Identifies a caller by its certificate and ignores any token. An agent has only the `node` capability. A server has
/// exactly the permissions of the caller whose request it forwards.
fn by_certificate(member: &Member, needed: Capability, headers: &HeaderMap) -> Result<Sender, Error> {
    let caller = match (member.role, headers.get(forward::CALLER)) {
        (Role::Agent, _) => Caller::agent(member.to_string()),
        (Role::Server, _) if needed == Capability::Node => {
            let error = Error::forbidden(format!("{member} is not an agent"));
            return Err(error.hint("an agent on a server's host must use its own certificate"));
        }
        (Role::Server, Some(value)) => return Ok(Sender::Client(forward::decode_credential(value)?, needed)),
        (Role::Server, None) => Caller::peer(),
    };
    caller.require(needed)?;
    Ok(Sender::Member(caller))
}

/// Requires JSON for POST requests to prevent CSRF. A cross-site form can post other content types without a
/// preflight request.
fn check_body(request: &Request) -> Result<(), Error> {
    if request.method() != Method::POST || is_grpc(request.uri()) {
        return Ok(());
    }
    let value = request.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let essence = value.and_then(|value| value.split(';').next()).map(str::trim);
    if essence.is_some_and(|essence| essence.eq_ignore_ascii_case("application/json")) {
        return Ok(());
    }
    Err(Error::invalid("a POST must be JSON").hint("send the header `Content-Type: application/json`"))
}
