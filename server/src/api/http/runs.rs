//! The runs of periodic and parameterized jobs over HTTP.

use std::collections::BTreeMap;

use axum::extract::{Path, State};
use axum::{Extension, Json};
use proto::error::{Error, Kind};
use proto::ids::JobKey;
use proto::view::{RunList, RunView, StartedRun};
use schemars::JsonSchema;
use serde::Deserialize;

use super::HttpError;
use super::query::{Body, NamespaceParams, Params, ReadParams, request_id};
use crate::api::Context;
use crate::api::handlers::{Caller, runs};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ListParams {
    #[serde(default)]
    namespace: String,
    #[serde(default)]
    limit: Option<u32>,
}

/// A request to start a run.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RunBody {
    /// The values of the job's parameters.
    #[serde(default)]
    parameters: BTreeMap<String, String>,
    /// If a kept run of the job has this key, the response names that run, and no run starts.
    #[serde(default)]
    idempotency_key: Option<String>,
    /// An idempotency key of 32 hexadecimal digits.
    #[serde(default)]
    request_id: Option<String>,
}

pub(crate) async fn list(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Params(params): Params<ListParams>,
) -> Result<Json<RunList>, HttpError> {
    Ok(Json(runs::list_runs(&context.cluster, &caller, &JobKey::new(params.namespace, name), params.limit)?))
}

pub(crate) async fn show(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path((name, id)): Path<(String, String)>,
    Params(params): Params<ReadParams>,
) -> Result<Json<RunView>, HttpError> {
    let id =
        id.parse::<u64>().map_err(|_| Error::new(Kind::Invalid, format!("`{id}` is not a run number")))?;
    let key = JobKey::new(&params.namespace, name);
    Ok(Json(runs::get_run(&context.cluster, &caller, &key, id, params.wait()).await?))
}

pub(crate) async fn start(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Params(params): Params<NamespaceParams>,
    Body(body): Body<RunBody>,
) -> Result<Json<StartedRun>, HttpError> {
    let (id, key) = (request_id(body.request_id.as_deref())?, JobKey::new(params.namespace, name));
    Ok(Json(
        runs::start_run(&context.cluster, &caller, id, &key, body.parameters, body.idempotency_key).await?,
    ))
}
