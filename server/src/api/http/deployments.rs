//! Deployments over HTTP.

use axum::extract::{Path, State};
use axum::{Extension, Json};
use proto::ids::{JobKey, JobVersion};
use proto::view::{DeploymentList, DeploymentView, WriteResult};
use schemars::JsonSchema;
use serde::Deserialize;
use server_core::state::DeploymentAction;

use super::HttpError;
use super::query::{Body, JobFilterParams, NamespaceParams, Params, VersionParams, request_id};
use crate::api::Context;
use crate::api::handlers::{self, Caller};

/// A request to promote, pause, resume or fail a deployment.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct DeploymentBody {
    /// Rejects the request unless this is the job's current version.
    #[serde(default)]
    version: Option<u64>,
    /// An idempotency key of 32 hexadecimal digits.
    #[serde(default)]
    request_id: Option<String>,
}

pub(crate) async fn list(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Params(params): Params<JobFilterParams>,
) -> Result<Json<DeploymentList>, HttpError> {
    Ok(Json(handlers::list_deployments(&context.cluster, &caller, &params.namespace, &params.job)?))
}

pub(crate) async fn show(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Params(params): Params<VersionParams>,
) -> Result<Json<DeploymentView>, HttpError> {
    let key = JobKey::new(params.namespace, name);
    Ok(Json(handlers::deployment(&context.cluster, &caller, &key, params.version.map(JobVersion))?))
}

/// Applies the action that the route adds to the request as an extension.
pub(crate) async fn change(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Extension(action): Extension<DeploymentAction>,
    Path(name): Path<String>,
    Params(params): Params<NamespaceParams>,
    Body(body): Body<DeploymentBody>,
) -> Result<Json<WriteResult>, HttpError> {
    let (id, key) = (request_id(body.request_id.as_deref())?, JobKey::new(params.namespace, name));
    let version = body.version.map(JobVersion);
    Ok(Json(handlers::change_deployment(&context.cluster, &caller, id, &key, version, action).await?))
}
