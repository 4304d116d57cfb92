//! HTTP endpoints for running tasks: signals and service metadata. `exec` is bidirectional and available only
//! over gRPC.

use std::collections::BTreeMap;

use axum::extract::{Path, State};
use axum::{Extension, Json};
use proto::model::Addition;
use proto::view::{ServiceView, Signalled};
use schemars::JsonSchema;
use serde::Deserialize;

use super::Failure;
use super::query::{Body, Params, Within, request_id};
use crate::api::Context;
use crate::api::handlers::{self, Caller, TaskQuery};

/// Which signal.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct SignalBody {
    signal: String,
    /// Which task; without one the only one.
    #[serde(default)]
    task: String,
    #[serde(default)]
    request_id: Option<String>,
}

pub(crate) async fn signal(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(alloc): Path<String>,
    Params(within): Params<Within>,
    Body(body): Body<SignalBody>,
) -> Result<Json<Signalled>, Failure> {
    let request = request_id(body.request_id.as_deref())?;
    let query = TaskQuery { namespace: within.namespace, alloc, task: body.task };
    Ok(Json(handlers::signal(&context.cluster, &context.hub, &caller, request, &query, &body.signal).await?))
}

/// What registries show of a service beside what its job file says.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ServiceBody {
    /// Which service; without one the only one.
    #[serde(default)]
    service: String,
    #[serde(default)]
    tags: Vec<String>,
    #[serde(default)]
    meta: BTreeMap<String, String>,
    #[serde(default)]
    request_id: Option<String>,
}

pub(crate) async fn set_service(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(alloc): Path<String>,
    Params(within): Params<Within>,
    Body(body): Body<ServiceBody>,
) -> Result<Json<ServiceView>, Failure> {
    let request = request_id(body.request_id.as_deref())?;
    let query = TaskQuery { namespace: within.namespace, alloc, task: String::new() };
    let addition = Addition { tags: body.tags, meta: body.meta };
    let (cluster, hub) = (&context.cluster, &context.hub);
    Ok(Json(handlers::set_service(cluster, hub, &caller, request, &query, &body.service, addition).await?))
}
