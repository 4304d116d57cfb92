//! The rows of the route table for the API.

use axum::http::Uri;
use proto::api::Access::{ClusterKey, Enrollment, Needs, Public};
use proto::api::Capability::{Admin, Exec, Node, Peer, Read};
use proto::api::Mode::{LeaderRead, LeaderWrite, LocalRead, LocalWrite};
use proto::api::streams::{Events, ListAudit, Logs};
use proto::api::{self, Access, HttpRoute, Mode, Operation, Registry};
use proto::view::{AuditList, EventList};
use schemars::SchemaGenerator;

use super::{Endpoint, ResponseBody, Rpc};
use crate::api::handlers::Handler;
use crate::api::http::{openapi, probes, streams};
use crate::api::{Context, grpc, http};

/// The gRPC methods that are not operations of [`proto::api`].
const OTHER_RPCS: &[(&str, Access, Mode)] = &[
    ("Control/Exec", Needs(Exec), LeaderWrite),
    ("Control/UploadImage", Needs(api::Capability::Submit), LeaderWrite),
    ("Control/GetSnapshot", Needs(Admin), LeaderRead),
    ("Control/RestoreSnapshot", Needs(Admin), LeaderWrite),
    // Agents.
    ("Agent/Session", Needs(Node), LocalWrite),
    ("Agent/Logs", Needs(Node), LocalWrite),
    ("Agent/Exec", Needs(Node), LocalWrite),
    ("Agent/FetchImage", Needs(Node), LocalWrite),
    ("Enrollment/Renew", Needs(Node), LocalWrite),
    ("Enrollment/GetOwnNode", Needs(Node), LocalRead),
    ("Enrollment/GetCa", Enrollment, LocalRead),
    ("Enrollment/Join", Enrollment, LocalWrite),
    ("Enrollment/Enroll", Enrollment, LocalWrite),
    ("Enrollment/RenewExpired", Enrollment, LocalWrite),
    // Other servers.
    ("Peer/Status", ClusterKey, LocalWrite),
    ("Peer/Join", ClusterKey, LocalWrite),
    ("Peer/Probe", ClusterKey, LocalWrite),
    ("Raft/PreVote", Needs(Peer), LocalWrite),
    ("Raft/Vote", Needs(Peer), LocalWrite),
    ("Raft/Append", Needs(Peer), LocalWrite),
    ("Raft/BeginSnapshot", Needs(Peer), LocalWrite),
    ("Raft/Snapshot", Needs(Peer), LocalWrite),
    ("Raft/TimeoutNow", Needs(Peer), LocalWrite),
];

/// Returns whether the client of a route sends a stream of messages. Other routes get their body in one piece.
pub(in crate::api) fn has_request_stream(uri: &Uri) -> bool {
    matches!(
        uri.path().strip_prefix(api::grpc::PATH_PREFIX),
        Some(
            "Control/Exec"
                | "Control/UploadImage"
                | "Control/RestoreSnapshot"
                | "Agent/Session"
                | "Agent/Logs"
                | "Agent/Exec"
        )
    )
}

pub(in crate::api) fn rpcs() -> impl Iterator<Item = Rpc> {
    let others = OTHER_RPCS.iter().map(|&(method, access, mode)| Rpc { method, access, mode, handler: None });
    Operations::all().rpcs.into_iter().chain(others)
}

/// All HTTP endpoints of the API.
pub(in crate::api) fn endpoints() -> impl Iterator<Item = Endpoint> {
    let others = [
        Endpoint {
            summary: "Get this OpenAPI document",
            response: ResponseBody::Object,
            ..Endpoint::new("get", "/v1/openapi.json", Needs(Read), LocalRead, openapi::show)
        },
        Endpoint {
            summary: "Check that the cluster has a leader (no token required)",
            response: ResponseBody::Json(SchemaGenerator::subschema_for::<probes::ServerHealth>),
            ..Endpoint::new("get", "/health", Public, LocalRead, probes::health)
        },
        Endpoint {
            summary: "Get metrics in the OpenMetrics text format",
            response: ResponseBody::Text("application/openmetrics-text"),
            ..Endpoint::new("get", "/metrics", Needs(Read), LocalRead, probes::metrics)
        },
    ];
    Operations::all().endpoints.into_iter().chain(others)
}

#[derive(Default)]
struct Operations {
    rpcs: Vec<Rpc>,
    endpoints: Vec<Endpoint>,
}

impl<O: Handler> Registry<O> for Operations {
    fn add(&mut self) {
        self.rpcs.push(Rpc { handler: Some(grpc::method::<O>()), ..rpc::<O>() });
        let response = ResponseBody::Json(SchemaGenerator::subschema_for::<O::Response>);
        self.add_json_endpoint(Declaration::of::<O>(), response, http::run::<O>);
    }
}

impl Operations {
    fn all() -> Self {
        let mut all = Self::default();
        api::alerts::register(&mut all);
        api::cluster::register(&mut all);
        api::ingress::register(&mut all);
        api::jobs::register(&mut all);
        api::nodes::register(&mut all);
        api::secrets::register(&mut all);
        api::tokens::register(&mut all);

        all.rpcs.extend([rpc::<Events>(), rpc::<ListAudit>(), rpc::<Logs>()]);
        let events = ResponseBody::Events(SchemaGenerator::subschema_for::<EventList>);
        all.add_endpoint(Declaration::of::<Events>(), events, streams::events);
        let entries = ResponseBody::Events(SchemaGenerator::subschema_for::<AuditList>);
        all.add_endpoint(Declaration::of::<ListAudit>(), entries, streams::audit);
        all.add_endpoint(Declaration::of::<Logs>(), ResponseBody::Text("text/plain"), streams::logs);
        all
    }

    fn add_json_endpoint(&mut self, declared: Declaration, response: ResponseBody, run: http::Run) {
        self.add_endpoint(declared, response, move |context, caller, input| {
            http::serve(run, context, caller, input)
        });
    }

    /// Adds the HTTP endpoint of an operation, if it declares one.
    fn add_endpoint<T: 'static>(
        &mut self,
        declared: Declaration,
        response: ResponseBody,
        handler: impl axum::handler::Handler<T, Context>,
    ) {
        let Some(HttpRoute { method, path }) = declared.route else { return };
        self.endpoints.push(Endpoint {
            summary: declared.summary,
            query: Some(declared.query),
            body: (method == "post").then_some(declared.body),
            response,
            ..Endpoint::new(method, path, declared.access, declared.mode, handler)
        });
    }
}

/// What an [`Operation`] declares about its HTTP endpoint.
struct Declaration {
    route: Option<HttpRoute>,
    summary: &'static str,
    access: Access,
    mode: Mode,
    query: super::MakeSchema,
    body: super::MakeSchema,
}

impl Declaration {
    fn of<O: Operation>() -> Self {
        Self {
            route: O::HTTP,
            summary: O::SUMMARY,
            access: O::ACCESS,
            mode: O::MODE,
            query: SchemaGenerator::subschema_for::<O::Query>,
            body: SchemaGenerator::subschema_for::<O::Body>,
        }
    }
}

fn rpc<O: Operation>() -> Rpc {
    Rpc { method: O::RPC, access: O::ACCESS, mode: O::MODE, handler: None }
}
