//! Jobs over HTTP.

use axum::extract::{Path, State};
use axum::{Extension, Json};
use proto::error::{Error, Kind};
use proto::ids::{JobKey, JobVersion, RequestId};
use proto::view::{JobList, JobStatus, List, WriteResult};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::HttpError;
use super::query::{Body, Params, ReadParams, request_id, switch};
use crate::api::Context;
use crate::api::handlers::{self, Caller, PutJob};

/// A job file to submit.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PutBody {
    /// The job file's text.
    job_file: String,
    /// The file name to use in error messages.
    #[serde(default)]
    file: Option<String>,
    #[serde(default)]
    message: String,
    #[serde(default)]
    expected_version: Option<u64>,
    /// The `origin` from the job's status. Without it, the job no longer belongs to the directory that it came from.
    #[serde(default)]
    origin: Option<String>,
    #[serde(default)]
    request_id: Option<String>,
}

/// The result for one job of the file.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct PutItem {
    namespace: String,
    name: String,
    #[serde(flatten)]
    result: WriteResult,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StopParams {
    #[serde(default)]
    namespace: String,
    #[serde(default, deserialize_with = "switch")]
    purge: bool,
    #[serde(default)]
    request_id: Option<String>,
}

pub(crate) async fn list(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Params(read): Params<ReadParams>,
) -> Result<Json<JobList>, HttpError> {
    Ok(Json(handlers::list_jobs(&context.cluster, &caller, &read.namespace, read.wait()).await?))
}

pub(crate) async fn show(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Params(read): Params<ReadParams>,
) -> Result<Json<JobStatus>, HttpError> {
    let key = JobKey::new(read.namespace.clone(), name);
    let status = handlers::job_status(&context.cluster, &caller, key, read.wait()).await?;
    Ok(Json(handlers::add_progress(&context.cluster, &context.hub, status).await))
}

/// Validates all jobs of a file, then submits them one by one.
pub(crate) async fn put(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Body(body): Body<PutBody>,
) -> Result<Json<List<PutItem>>, HttpError> {
    let first = request_id(body.request_id.as_deref())?;
    let mut jobs = handlers::parse_jobs(&caller, body.file, body.job_file).await?;
    authorize(&caller, &mut jobs)?;
    jobs.iter_mut().for_each(|job| job.origin.clone_from(&body.origin));
    let expected = body.expected_version.map(JobVersion);
    if expected.is_some() && jobs.len() > 1 {
        let message = format!("`expected_version` requires a single job, but the file has {}", jobs.len());
        return Err(Error::new(Kind::Invalid, message).into());
    }
    handlers::secrets::check_exist(&context.cluster, &jobs)?;
    let mut items: Vec<PutItem> = Vec::new();
    for (number, job) in jobs.into_iter().enumerate() {
        let JobKey { namespace, name } = job.key.clone();
        let request = RequestId(first.0.wrapping_add(number as u128));
        let put = PutJob { request, job, expected, message: body.message.clone() };
        match handlers::put_job((&context.cluster, &context.hub), &caller, put).await {
            Ok(result) => items.push(PutItem { namespace, name, result }),
            Err(error) => return Err(partial_failure(&items, &name, error).into()),
        }
    }
    let revision = items.iter().map(|item| item.result.revision).max().unwrap_or_default();
    Ok(Json(List { items, next: None, revision, warnings: Vec::new() }))
}

/// Moves the jobs of a file from the default namespace to that of the caller, as the CLI does. Rejects the whole
/// file if the caller may not submit one of them.
pub(in crate::api) fn authorize(caller: &Caller, jobs: &mut [proto::model::Job]) -> Result<(), Error> {
    for job in jobs {
        if job.key.namespace == proto::model::DEFAULT_NAMESPACE {
            job.key.namespace = caller.namespace("")?;
        }
        handlers::authorize_job(caller, job)?;
    }
    Ok(())
}

/// Adds the jobs that were already submitted to the error of a partially submitted file.
fn partial_failure(done: &[PutItem], name: &str, mut error: Error) -> Error {
    if !done.is_empty() {
        let line =
            |item: &PutItem| format!("job `{}` was submitted: version {}", item.name, item.result.version);
        error.details.extend(done.iter().map(line));
        error.message = format!("job `{name}`: {}", error.message);
    }
    error
}

pub(crate) async fn stop(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Params(params): Params<StopParams>,
) -> Result<Json<WriteResult>, HttpError> {
    let request = request_id(params.request_id.as_deref())?;
    let key = JobKey::new(params.namespace, name);
    Ok(Json(handlers::stop_job(&context.cluster, &caller, request, key, params.purge).await?))
}
