//! HTTP endpoints for nodes and servers.

use std::time::Duration;

use axum::extract::{Path, State};
use axum::{Extension, Json};
use proto::model::Eligibility;
use proto::view::{LossView, NeighbourList, NodeList, NodeStatus, ServerList, Written};
use schemars::JsonSchema;
use serde::Deserialize;

use super::Failure;
use super::query::{Body, Params, Read, request_id};
use super::versions::PlainBody;
use crate::api::Context;
use crate::api::handlers::{self, Caller};

/// Nothing but the name of a write.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PurgeParams {
    #[serde(default)]
    request_id: Option<String>,
}

/// How a node is drained.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct DrainBody {
    /// When what is left is told to end, from now; 0: at once; none: 1 h.
    #[serde(default)]
    deadline_ms: Option<u64>,
    /// What is left may take as long as it needs.
    #[serde(default)]
    no_deadline: bool,
    /// What is to be said about it.
    #[serde(default)]
    message: String,
    /// Names the write.
    #[serde(default)]
    request_id: Option<String>,
}

/// Which nodes are taken to be lost.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LossParams {
    #[serde(default)]
    nodes: String,
    #[serde(default)]
    failure_domains: String,
}

pub(crate) async fn neighbours(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<NeighbourList>, Failure> {
    Ok(Json(handlers::list_neighbours(&context.cluster, &caller)?))
}

pub(crate) async fn loss(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Params(params): Params<LossParams>,
) -> Result<Json<LossView>, Failure> {
    let list = |text: &str| text.split(',').filter(|one| !one.is_empty()).map(str::to_owned).collect();
    let lost = handlers::Lost { nodes: list(&params.nodes), domains: list(&params.failure_domains) };
    Ok(Json(handlers::plan_loss(&context.cluster, &caller, &lost, Vec::new()).await?))
}

pub(crate) async fn nodes(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Params(read): Params<Read>,
) -> Result<Json<NodeList>, Failure> {
    Ok(Json(handlers::list_nodes(&context.cluster, &caller, read.wait()).await?))
}

pub(crate) async fn node(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Result<Json<NodeStatus>, Failure> {
    Ok(Json(handlers::node_status(&context.cluster, &caller, &name)?))
}

pub(crate) async fn cordon(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Body(body): Body<PlainBody>,
) -> Result<Json<Written>, Failure> {
    let (id, wanted) = (request_id(body.request_id.as_deref())?, Eligibility::Cordoned);
    Ok(Json(handlers::set_eligibility(&context.cluster, &caller, id, &name, wanted).await?))
}

pub(crate) async fn uncordon(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Body(body): Body<PlainBody>,
) -> Result<Json<Written>, Failure> {
    let (id, wanted) = (request_id(body.request_id.as_deref())?, Eligibility::Eligible);
    Ok(Json(handlers::set_eligibility(&context.cluster, &caller, id, &name, wanted).await?))
}

pub(crate) async fn purge(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Params(params): Params<PurgeParams>,
) -> Result<Json<Written>, Failure> {
    let id = request_id(params.request_id.as_deref())?;
    Ok(Json(handlers::purge_node(&context.cluster, &caller, id, &name).await?))
}

pub(crate) async fn drain(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Body(body): Body<DrainBody>,
) -> Result<Json<Written>, Failure> {
    let id = request_id(body.request_id.as_deref())?;
    let deadline = body.deadline_ms.map(Duration::from_millis);
    let wish = handlers::Drain { deadline, no_deadline: body.no_deadline, message: body.message };
    Ok(Json(handlers::drain_node(&context.cluster, &caller, id, &name, wish).await?))
}

pub(crate) async fn cancel_drain(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Params(params): Params<PurgeParams>,
) -> Result<Json<Written>, Failure> {
    let id = request_id(params.request_id.as_deref())?;
    Ok(Json(handlers::cancel_drain(&context.cluster, &caller, id, &name).await?))
}

pub(crate) async fn servers(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<ServerList>, Failure> {
    let Context { cluster, forming, name, address, .. } = &context;
    Ok(Json(handlers::list_servers(cluster, forming.as_ref(), &caller, name, address).await?))
}

pub(crate) async fn remove_server(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Result<Json<Written>, Failure> {
    Ok(Json(handlers::remove_server(&context.cluster, context.forming.as_ref(), &caller, &name).await?))
}
