//! Allocations, stories and the version over HTTP.

use axum::extract::{Path, State};
use axum::{Extension, Json};
use proto::view::{AllocView, ScrapeGroup, Story, UptimeList, Version, Written};
use serde::Deserialize;

use super::Failure;
use super::query::{Body, Params, Within, request_id};
use super::versions::PlainBody;
use crate::api::Context;
use crate::api::handlers::{self, Caller};

pub(crate) async fn alloc(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
    Params(within): Params<Within>,
) -> Result<Json<AllocView>, Failure> {
    let view = handlers::alloc_status(&context.cluster, &caller, &within.namespace, &id)?;
    Ok(Json(handlers::add_usage(&context.hub, view).await))
}

pub(crate) async fn restart_alloc(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
    Params(within): Params<Within>,
    Body(body): Body<PlainBody>,
) -> Result<Json<Written>, Failure> {
    let request = request_id(body.request_id.as_deref())?;
    Ok(Json(handlers::restart_alloc(&context.cluster, &caller, request, &within.namespace, &id).await?))
}

pub(crate) async fn why(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(target): Path<String>,
    Params(within): Params<Within>,
) -> Result<Json<Story>, Failure> {
    Ok(Json(handlers::why(&context.cluster, &caller, &within.namespace, &target)?))
}

/// Which jobs.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct UptimeParams {
    #[serde(default)]
    namespace: String,
    #[serde(default)]
    job: String,
}

pub(crate) async fn uptime(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Params(asked): Params<UptimeParams>,
) -> Result<Json<UptimeList>, Failure> {
    Ok(Json(handlers::list_uptime(&context.cluster, &caller, &asked.namespace, &asked.job)?))
}

pub(crate) async fn scrape_targets(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Params(within): Params<Within>,
) -> Result<Json<Vec<ScrapeGroup>>, Failure> {
    Ok(Json(handlers::scrape_targets(&context.cluster, &caller, &within.namespace)?))
}

pub(crate) async fn version() -> Json<Version> {
    Json(crate::status::version())
}
