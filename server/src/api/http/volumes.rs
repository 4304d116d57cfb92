//! HTTP endpoints for volume bindings.

use axum::extract::{Path, State};
use axum::{Extension, Json};
use proto::view::{VolumeList, WriteResult};
use schemars::JsonSchema;
use serde::Deserialize;

use super::HttpError;
use super::query::{Body, NamespaceParams, Params, request_id};
use super::versions::PlainBody;
use crate::api::Context;
use crate::api::handlers::{self, Caller};

/// The new location of a slot's data.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MoveBody {
    /// The node that now has the data.
    node: String,
    /// An idempotency key of 32 hexadecimal digits.
    #[serde(default)]
    request_id: Option<String>,
}

pub(crate) async fn list(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Params(params): Params<NamespaceParams>,
) -> Result<Json<VolumeList>, HttpError> {
    Ok(Json(handlers::list_volumes(&context.cluster, &caller, &params.namespace)?))
}

pub(crate) async fn release(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(target): Path<String>,
    Params(params): Params<NamespaceParams>,
    Body(body): Body<PlainBody>,
) -> Result<Json<WriteResult>, HttpError> {
    let request = request_id(body.request_id.as_deref())?;
    let volume_target = (params.namespace.as_str(), target.as_str());
    Ok(Json(handlers::release_volume(&context.cluster, &caller, request, volume_target).await?))
}

pub(crate) async fn relocate(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(target): Path<String>,
    Params(params): Params<NamespaceParams>,
    Body(body): Body<MoveBody>,
) -> Result<Json<WriteResult>, HttpError> {
    let request = request_id(body.request_id.as_deref())?;
    let volume_target = (params.namespace.as_str(), target.as_str());
    Ok(Json(handlers::move_volume(&context.cluster, &caller, request, volume_target, &body.node).await?))
}
