//! HTTP endpoints for running tasks: signals and service metadata. `exec` is bidirectional and available only
//! over gRPC.

use std::collections::BTreeMap;

use axum::extract::{Path, State};
use axum::{Extension, Json};
use proto::model::ServiceOverlay;
use proto::view::{ServiceView, SignalResult};
use schemars::JsonSchema;
use serde::Deserialize;

use super::HttpError;
use super::query::{Body, NamespaceParams, Params, request_id};
use crate::api::Context;
use crate::api::handlers::{self, Caller, TaskQuery};

/// The signal to send to a task.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct SignalBody {
    signal: String,
    /// May be omitted if the allocation has only one task.
    #[serde(default)]
    task: String,
    #[serde(default)]
    request_id: Option<String>,
}

pub(crate) async fn signal(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(alloc): Path<String>,
    Params(params): Params<NamespaceParams>,
    Body(body): Body<SignalBody>,
) -> Result<Json<SignalResult>, HttpError> {
    let request = request_id(body.request_id.as_deref())?;
    let query = TaskQuery { namespace: params.namespace, alloc, task: body.task };
    Ok(Json(handlers::signal(&context.cluster, &context.hub, &caller, request, &query, &body.signal).await?))
}

/// Tags and metadata to register in addition to those from the job file.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ServiceBody {
    /// May be omitted if the allocation has only one service.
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
    Params(params): Params<NamespaceParams>,
    Body(body): Body<ServiceBody>,
) -> Result<Json<ServiceView>, HttpError> {
    let request = request_id(body.request_id.as_deref())?;
    let query = TaskQuery { namespace: params.namespace, alloc, task: String::new() };
    let overlay = ServiceOverlay { tags: body.tags, meta: body.meta };
    let (cluster, hub) = (&context.cluster, &context.hub);
    Ok(Json(handlers::set_service(cluster, hub, &caller, request, &query, &body.service, overlay).await?))
}
