//! HTTP endpoints for job versions: history, export, scale, start, rollback, restart and plan.

use axum::extract::{Path, State};
use axum::{Extension, Json};
use proto::error::{Error, Kind};
use proto::ids::{JobKey, JobVersion};
use proto::view::{Export, History, List, Plan, WriteResult};
use schemars::JsonSchema;
use serde::Deserialize;

use super::HttpError;
use super::query::{Body, NamespaceParams, Params, VersionParams, request_id};
use crate::api::Context;
use crate::api::handlers::{self, Caller};

/// The new count of a group.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ScaleBody {
    /// May be omitted if the job has only one group.
    #[serde(default)]
    group: String,
    /// The desired number of allocations.
    count: u32,
    /// An idempotency key of 32 hexadecimal digits.
    #[serde(default)]
    request_id: Option<String>,
}

/// A request to roll a job back.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RevertBody {
    /// The version whose spec is submitted as a new version. Defaults to the newest stable version whose spec
    /// differs from the current one, ignoring counts.
    #[serde(default)]
    version: Option<u64>,
    /// Rejects the request if the job has another version when the request arrives. This includes the retry of a
    /// request that has succeeded.
    #[serde(default)]
    expected_version: Option<u64>,
    /// An idempotency key of 32 hexadecimal digits.
    #[serde(default)]
    request_id: Option<String>,
}

/// The options of a job restart.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RestartBody {
    /// Restarts only this group. Cannot be combined with `pull`.
    #[serde(default)]
    group: Option<String>,
    /// Restarts all allocations at the same time instead of one by one.
    #[serde(default)]
    at_once: bool,
    /// Restarts only the groups whose image has a newer digest in its registry, using the new image.
    #[serde(default)]
    pull: bool,
    /// An idempotency key of 32 hexadecimal digits.
    #[serde(default)]
    request_id: Option<String>,
}

/// The body of a write that has no options. It may be empty.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PlainBody {
    /// An idempotency key of 32 hexadecimal digits.
    #[serde(default)]
    pub(super) request_id: Option<String>,
}

/// A job file to plan.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PlanBody {
    /// The job file's text.
    job_file: String,
    /// The file name to use in error messages.
    #[serde(default)]
    file: Option<String>,
}

pub(crate) async fn history(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Params(params): Params<NamespaceParams>,
) -> Result<Json<History>, HttpError> {
    let key = JobKey::new(params.namespace, name);
    Ok(Json(handlers::job_history(&context.cluster, &caller, &key)?))
}

pub(crate) async fn export(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Params(params): Params<VersionParams>,
) -> Result<Json<Export>, HttpError> {
    let key = JobKey::new(params.namespace, name);
    Ok(Json(handlers::export_job(&context.cluster, &caller, &key, params.version.map(JobVersion))?))
}

pub(crate) async fn scale(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Params(params): Params<NamespaceParams>,
    Body(body): Body<ScaleBody>,
) -> Result<Json<WriteResult>, HttpError> {
    let (id, key) = (request_id(body.request_id.as_deref())?, JobKey::new(params.namespace, name));
    Ok(Json(handlers::scale_job(&context.cluster, &caller, id, &key, &body.group, body.count).await?))
}

pub(crate) async fn start(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Params(params): Params<NamespaceParams>,
    Body(body): Body<PlainBody>,
) -> Result<Json<WriteResult>, HttpError> {
    let (id, key) = (request_id(body.request_id.as_deref())?, JobKey::new(params.namespace, name));
    Ok(Json(handlers::start_job(&context.cluster, &caller, id, &key).await?))
}

pub(crate) async fn revert(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Params(params): Params<NamespaceParams>,
    Body(body): Body<RevertBody>,
) -> Result<Json<WriteResult>, HttpError> {
    let (id, key) = (request_id(body.request_id.as_deref())?, JobKey::new(params.namespace, name));
    if let Some(expected) = body.expected_version {
        let current = handlers::deployment(&context.cluster, &caller, &key, None)?.version;
        if current != JobVersion(expected) {
            let message = format!("job `{}` is at version {current}, not {expected}", key.name);
            return Err(Error::new(Kind::Conflict, message).hint("review the current version first").into());
        }
    }
    Ok(Json(handlers::revert_job(&context.cluster, &caller, id, &key, body.version.map(JobVersion)).await?))
}

pub(crate) async fn restart(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Params(params): Params<NamespaceParams>,
    Body(body): Body<RestartBody>,
) -> Result<Json<WriteResult>, HttpError> {
    let (id, key) = (request_id(body.request_id.as_deref())?, JobKey::new(params.namespace, name));
    let (cluster, hub) = (&context.cluster, &context.hub);
    Ok(Json(match body.pull {
        true => handlers::renew_images((cluster, hub), &caller, id, &key, body.group, body.at_once).await?,
        false => handlers::restart_job(cluster, &caller, id, &key, body.group, body.at_once).await?,
    }))
}

/// Plans each job of a file independently against the current state.
pub(crate) async fn plan(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Body(body): Body<PlanBody>,
) -> Result<Json<List<Plan>>, HttpError> {
    let mut jobs = handlers::parse_jobs(&caller, body.file, body.job_file).await?;
    super::jobs::authorize(&caller, &mut jobs)?;
    let mut items = Vec::new();
    for job in jobs {
        items.push(handlers::plan_job(&context.cluster, &caller, job).await?);
    }
    let revision = items.iter().map(|item| item.revision).max().unwrap_or_default();
    Ok(Json(List { items, next: None, revision, warnings: Vec::new() }))
}
