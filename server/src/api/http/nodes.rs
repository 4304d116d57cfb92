//! HTTP endpoints for nodes and servers.

use std::time::Duration;

use axum::extract::{Path, State};
use axum::{Extension, Json};
use proto::model::Eligibility;
use proto::view::{LossView, MonitoredList, NodeList, NodeStatus, ServerList, WriteResult};
use schemars::JsonSchema;
use serde::Deserialize;

use super::HttpError;
use super::query::{Body, Params, ReadParams, request_id};
use super::versions::PlainBody;
use crate::api::Context;
use crate::api::handlers::{self, Caller};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PurgeParams {
    #[serde(default)]
    request_id: Option<String>,
}

/// The options of a node drain.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct DrainBody {
    /// Time until the remaining allocations are stopped. 0 stops them immediately. Defaults to 1 hour.
    #[serde(default)]
    deadline_ms: Option<u64>,
    /// Waits indefinitely for the remaining allocations.
    #[serde(default)]
    no_deadline: bool,
    /// A comment that is stored with the drain.
    #[serde(default)]
    message: String,
    /// An idempotency key of 32 hexadecimal digits.
    #[serde(default)]
    request_id: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LossParams {
    #[serde(default)]
    nodes: String,
    #[serde(default)]
    failure_domains: String,
}

pub(crate) async fn monitored(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<MonitoredList>, HttpError> {
    Ok(Json(handlers::list_monitored(&context.cluster, &caller)?))
}

pub(crate) async fn loss(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Params(params): Params<LossParams>,
) -> Result<Json<LossView>, HttpError> {
    let list = |text: &str| text.split(',').filter(|one| !one.is_empty()).map(str::to_owned).collect();
    let lost = handlers::LostNodes { nodes: list(&params.nodes), domains: list(&params.failure_domains) };
    Ok(Json(handlers::plan_loss(&context.cluster, &caller, &lost, Vec::new()).await?))
}

pub(crate) async fn nodes(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Params(read): Params<ReadParams>,
) -> Result<Json<NodeList>, HttpError> {
    Ok(Json(handlers::list_nodes(&context.cluster, &caller, read.wait()).await?))
}

pub(crate) async fn node(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Result<Json<NodeStatus>, HttpError> {
    Ok(Json(handlers::node_status(&context.cluster, &caller, &name)?))
}

pub(crate) async fn cordon(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Body(body): Body<PlainBody>,
) -> Result<Json<WriteResult>, HttpError> {
    let (id, eligibility) = (request_id(body.request_id.as_deref())?, Eligibility::Cordoned);
    Ok(Json(handlers::set_eligibility(&context.cluster, &caller, id, &name, eligibility).await?))
}

pub(crate) async fn uncordon(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Body(body): Body<PlainBody>,
) -> Result<Json<WriteResult>, HttpError> {
    let (id, eligibility) = (request_id(body.request_id.as_deref())?, Eligibility::Eligible);
    Ok(Json(handlers::set_eligibility(&context.cluster, &caller, id, &name, eligibility).await?))
}

pub(crate) async fn stop_unknown(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Body(body): Body<PlainBody>,
) -> Result<Json<WriteResult>, HttpError> {
    let id = request_id(body.request_id.as_deref())?;
    Ok(Json(handlers::stop_unknown(&context.cluster, &caller, id, &name).await?))
}

pub(crate) async fn purge(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Params(params): Params<PurgeParams>,
) -> Result<Json<WriteResult>, HttpError> {
    let id = request_id(params.request_id.as_deref())?;
    Ok(Json(handlers::purge_node(&context.cluster, &caller, id, &name).await?))
}

pub(crate) async fn drain(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Body(body): Body<DrainBody>,
) -> Result<Json<WriteResult>, HttpError> {
    let id = request_id(body.request_id.as_deref())?;
    let deadline = body.deadline_ms.map(Duration::from_millis);
    let drain = handlers::Drain { deadline, no_deadline: body.no_deadline, message: body.message };
    Ok(Json(handlers::drain_node(&context.cluster, &caller, id, &name, drain).await?))
}

pub(crate) async fn cancel_drain(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Params(params): Params<PurgeParams>,
) -> Result<Json<WriteResult>, HttpError> {
    let id = request_id(params.request_id.as_deref())?;
    Ok(Json(handlers::cancel_drain(&context.cluster, &caller, id, &name).await?))
}

pub(crate) async fn servers(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<ServerList>, HttpError> {
    let Context { cluster, membership, name, address, .. } = &context;
    Ok(Json(handlers::list_servers(cluster, membership.as_ref(), &caller, name, address).await?))
}

pub(crate) async fn remove_server(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Result<Json<WriteResult>, HttpError> {
    Ok(Json(handlers::remove_server(&context.cluster, context.membership.as_ref(), &caller, &name).await?))
}
