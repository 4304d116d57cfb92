//! The route table: every gRPC method and HTTP endpoint on the server's port, with its access rule and its mode.
//!
//! The router is built from the table and from nothing else, so a handler without a row cannot be reached. The OpenAPI
//! document is built from the same rows.

mod table;
mod ui_table;

use axum::routing::MethodRouter;
use schemars::{Schema, SchemaGenerator};

pub(super) use table::{RPCS, endpoints};
pub(super) use ui_table::ui_routes;

use super::Context;
use crate::api::handlers::Capability;

/// The access rule of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    /// Anyone, without credentials.
    Public,
    /// Anyone, under any host name. The handler verifies a proof of the cluster key, a join token or an
    /// expired certificate before it issues a certificate.
    Enrollment,
    /// A connection that has proved the cluster key. A joining server has no certificate yet.
    ClusterKey,
    /// A caller with this capability. `Peer` requires a server certificate. With TLS, `Node` requires an agent
    /// certificate.
    Needs(Capability),
    /// Like `Needs`, but the cluster key is accepted too, so that a lost token can be replaced.
    NeedsOrKey(Capability),
}

/// Whether a route reads or writes, and which server answers it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// Forwarded to the leader, which confirms its leadership with a quorum before it answers. A request that allows a
    /// stale read is answered locally instead.
    LeaderRead,
    /// Like `LeaderRead`, but answered locally and marked as stale if no leader answers. Only for requests without
    /// a body.
    PreferLeader,
    /// Forwarded to the leader. It changes the replicated state or has another side effect.
    LeaderWrite,
    /// Answered by the server that receives it.
    LocalRead,
    /// Handled by the server that receives it. A handler that needs the leader redirects the caller itself.
    LocalWrite,
}

/// A gRPC method, as `Service/Method` in the package `minijob.v1`.
pub(super) type Rpc = (&'static str, Access, Mode);

/// The prefix of every gRPC path.
pub(super) const GRPC_PREFIX: &str = "/minijob.v1.";

/// One HTTP method on one path.
pub(super) struct Endpoint {
    /// `get`, `post` or `delete`.
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    pub(super) access: Access,
    pub(super) mode: Mode,
    pub(super) summary: &'static str,
    /// The accepted query parameters.
    pub(super) params: &'static [Param],
    pub(super) body: Option<MakeSchema>,
    pub(super) response: ResponseBody,
    pub(super) handler: fn() -> MethodRouter<Context>,
}

type MakeSchema = fn(&mut SchemaGenerator) -> Schema;

/// The body of a successful response.
pub(super) enum ResponseBody {
    Json(MakeSchema),
    /// A JSON document, or with `follow` one event per line.
    Events(MakeSchema),
    /// Text with this media type.
    Text(&'static str),
    /// Any JSON object.
    Object,
}

/// A query parameter: name, JSON type and description.
#[derive(Clone, Copy)]
pub(super) struct Param(pub(super) &'static str, pub(super) &'static str, pub(super) &'static str);
