//! Data that is on one node, over HTTP.

use axum::extract::{Path, State};
use axum::{Extension, Json};
use proto::view::{VolumeList, Written};
use schemars::JsonSchema;
use serde::Deserialize;

use super::Failure;
use super::query::{Body, Params, Within, request_id};
use super::versions::PlainBody;
use crate::api::Context;
use crate::api::handlers::{self, Caller};

/// Where data is by now.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MoveBody {
    /// The node that has it.
    node: String,
    /// Names the write.
    #[serde(default)]
    request_id: Option<String>,
}

pub(crate) async fn list(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Params(within): Params<Within>,
) -> Result<Json<VolumeList>, Failure> {
    Ok(Json(handlers::list_volumes(&context.cluster, &caller, &within.namespace)?))
}

pub(crate) async fn forget(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(target): Path<String>,
    Params(within): Params<Within>,
    Body(body): Body<PlainBody>,
) -> Result<Json<Written>, Failure> {
    let request = request_id(body.request_id.as_deref())?;
    let whose = (within.namespace.as_str(), target.as_str());
    Ok(Json(handlers::forget_volume(&context.cluster, &caller, request, whose).await?))
}

pub(crate) async fn relocate(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(target): Path<String>,
    Params(within): Params<Within>,
    Body(body): Body<MoveBody>,
) -> Result<Json<Written>, Failure> {
    let request = request_id(body.request_id.as_deref())?;
    let whose = (within.namespace.as_str(), target.as_str());
    Ok(Json(handlers::move_volume(&context.cluster, &caller, request, whose, &body.node).await?))
}
