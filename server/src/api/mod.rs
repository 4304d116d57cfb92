//! The server's port: gRPC and HTTP/JSON.
//!
//! `routes` lists every route, most of them from [`proto::api`], and `access` enforces the list.
//! `admission` limits what each caller can hold.
//! `grpc` and `http` decode requests and call the transport-independent [`handlers`], which build their responses
//! with [`views`]. `ui` calls the same handlers and renders their results as web pages.

mod access;
mod admission;
mod audit;
mod body;
mod credential;
mod forward;
mod grpc;
pub mod handlers;
mod http;
mod one_offs;
mod origin;
mod request_log;
mod revocation;
mod routes;
mod serve;
mod token;
mod ui;
pub mod views;

use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, State};
use axum::handler::Handler as _;
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use axum::routing::post_service;
use axum::{Router, middleware};
use pki::tls::Credentials;
use proto::api::grpc::PATH_PREFIX;
use proto::api::{Access, Capability, Mode};
use proto::error::Error;
use proto::wire::MESSAGE_BYTES;
use proto::wire::v1::control_server::ControlServer;
use tonic::service::Routes;

pub use self::ui::editor::ConvertCompose;
pub use self::ui::session::Logins;
pub use forward::Forwarder;
pub use serve::serve;
pub use token::{InvalidToken, Token};

use self::routes::{Endpoint, Rpc};
use crate::api::handlers::logs::LogSources;
use crate::backup::scheduled::ScheduledBackups;
use crate::cluster::Cluster;
use crate::membership::Membership;
use crate::membership::certificates::Certificates;
use crate::metrics::Metrics;
use crate::secrets::SecretStore;
use crate::sessions::Hub;

/// Maximum HTTP request body: a job file of 1 MiB, escaped as JSON.
const HTTP_BODY_BYTES: usize = 2 << 20;

/// The shared state of all request handlers. Cheap to clone.
#[derive(Clone)]
pub struct Context {
    pub cluster: Cluster,
    pub sources: Arc<dyn LogSources>,
    /// The agent sessions connected to this server.
    pub hub: Hub,
    /// The token that every request except `/health` must present.
    pub token: Arc<Token>,
    /// Verifies the cookies and login codes of browsers.
    pub logins: Logins,
    /// The cluster keys, from which the initial token is derived. `None` if this server has no key.
    pub enrollment: Option<Certificates>,
    /// The TLS credentials that verify members. `None` without TLS, in which case no caller is a member.
    pub members: Option<Credentials>,
    pub forward: Forwarder,
    /// Peer discovery and membership. `None` for a standalone server.
    pub membership: Option<Membership>,
    pub secret_store: SecretStore,
    /// The host names that this server accepts in addition to IP addresses and `localhost`: its advertised
    /// name and its host name.
    pub hosts: Arc<[String]>,
    pub name: Arc<str>,
    pub address: Arc<str>,
    pub metrics: Metrics,
    /// The snapshots that this server takes while it is the leader.
    pub snapshots: Option<ScheduledBackups>,
    /// The simulated loss of each node, for the web UI.
    pub losses: handlers::LossCache,
    /// The status of the servers, for the web UI.
    pub servers: ui::servers::ServerCache,
    pub convert_compose: ConvertCompose,
}

/// Runs the work that belongs to no request. Never returns.
pub async fn run_background(context: Context) {
    tokio::join!(audit::run_audit(context.clone()), one_offs::report_one_offs(context));
}

/// Builds the router from the route table. `services` are the gRPC services of other modules, such as the agent service
/// and Raft. Their methods are reachable only through the table.
pub fn router(context: Context, services: Routes) -> Router {
    let control = ControlServer::new(grpc::Streams(context.clone()))
        .max_decoding_message_size(MESSAGE_BYTES)
        .max_encoding_message_size(MESSAGE_BYTES);
    let grpc = services.add_service(control).prepare().into_axum_router();
    let guard = |route: &str, access, mode| {
        let guard = access::Guard { context: context.clone(), route: route.into(), access, mode };
        middleware::from_fn_with_state(guard, access::guard)
    };
    let mut router = Router::new();
    for Endpoint { path, access, mode, handler, .. } in routes::endpoints().chain(routes::ui_routes()) {
        router = router.route(path, handler.route_layer(guard(path, access, mode)));
    }
    router = router.layer(DefaultBodyLimit::max(HTTP_BODY_BYTES));
    for Rpc { method, access, mode, handler } in routes::rpcs() {
        let handler = handler.unwrap_or_else(|| post_service(grpc.clone()));
        let path = format!("{PATH_PREFIX}{method}");
        router = router.route(&path, handler.route_layer(guard(&path, access, mode)));
    }
    // Only an authenticated caller learns that a route does not exist.
    let unlisted = guard("unknown", Access::Needs(Capability::Read), Mode::LocalRead);
    router
        .fallback(unlisted_path.layer(unlisted.clone()))
        .method_not_allowed_fallback(unlisted_method.layer(unlisted))
        .layer(middleware::from_fn(contain_panic))
        .layer(middleware::from_fn(ui::responses::add_headers))
        .with_state(context)
}

/// Fails only the request if its handler panics.
async fn contain_panic(request: axum::extract::Request, next: middleware::Next) -> Response {
    let is_grpc = access::is_grpc(request.uri());
    let response = proto::panic::contain_future(next.run(request)).await;
    response.unwrap_or_else(|| access::error_response(is_grpc, handlers::panicked()))
}

async fn unlisted_path(State(context): State<Context>, method: Method, uri: Uri) -> Response {
    let path: String = uri.path().chars().take(200).collect();
    if ui::responses::is_page(&method, &uri) {
        let error = Error::not_found(format!("page `{path}` not found"));
        return ui::responses::error_page(&context, error);
    }
    let error = if access::is_grpc(&uri) {
        Error::forbidden(format!("the method `{path}` is not in this server's route table"))
            .hint("check that the client and the server have the same version")
    } else {
        Error::not_found(format!("path `{path}` not found"))
            .hint("docs/reference/api.md and /v1/openapi.json list the paths")
    };
    access::error_response(access::is_grpc(&uri), error)
}

async fn unlisted_method(method: Method, uri: Uri) -> Response {
    let path: String = uri.path().chars().take(200).collect();
    let error = Error::invalid(format!("method {method} is not supported for `{path}`"));

    // The router adds the header `Allow`.
    (StatusCode::METHOD_NOT_ALLOWED, access::error_response(false, error)).into_response()
}

/// Returns the HTTP method and the path of every route, and whether it has the query parameter `namespace`.
#[cfg(test)]
pub(crate) fn all_routes() -> Vec<(String, String, bool)> {
    let grpc = routes::rpcs().map(|rpc| ("POST".to_owned(), format!("{PATH_PREFIX}{}", rpc.method), false));
    let http = routes::endpoints().chain(routes::ui_routes()).map(|endpoint| {
        let params = http::openapi::query_params(&endpoint);
        let has_namespace = params.iter().any(|param| param["name"] == "namespace");
        (endpoint.method.to_uppercase(), endpoint.path.to_owned(), has_namespace)
    });
    grpc.chain(http).collect()
}

#[cfg(test)]
mod tests;
