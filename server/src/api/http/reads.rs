//! HTTP endpoints for allocations, explanations, uptime, scrape targets and the version.

use axum::extract::{Path, State};
use axum::{Extension, Json};
use proto::view::{AllocView, Explanation, ScrapeGroup, UptimeList, Version, WriteResult};

use super::HttpError;
use super::query::{Body, JobFilterParams, NamespaceParams, Params, request_id};
use super::versions::PlainBody;
use crate::api::Context;
use crate::api::handlers::{self, Caller};

pub(crate) async fn alloc(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
    Params(params): Params<NamespaceParams>,
) -> Result<Json<AllocView>, HttpError> {
    let view = handlers::alloc_status(&context.cluster, &caller, &params.namespace, &id)?;
    Ok(Json(handlers::add_usage(&context.hub, view).await))
}

pub(crate) async fn restart_alloc(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
    Params(params): Params<NamespaceParams>,
    Body(body): Body<PlainBody>,
) -> Result<Json<WriteResult>, HttpError> {
    let request = request_id(body.request_id.as_deref())?;
    Ok(Json(handlers::restart_alloc(&context.cluster, &caller, request, &params.namespace, &id).await?))
}

pub(crate) async fn why(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(target): Path<String>,
    Params(params): Params<NamespaceParams>,
) -> Result<Json<Explanation>, HttpError> {
    Ok(Json(handlers::why(&context.cluster, &caller, &params.namespace, &target)?))
}

pub(crate) async fn uptime(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Params(params): Params<JobFilterParams>,
) -> Result<Json<UptimeList>, HttpError> {
    Ok(Json(handlers::list_uptime(&context.cluster, &caller, &params.namespace, &params.job)?))
}

pub(crate) async fn scrape_targets(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Params(params): Params<NamespaceParams>,
) -> Result<Json<Vec<ScrapeGroup>>, HttpError> {
    Ok(Json(handlers::scrape_targets(&context.cluster, &caller, &params.namespace)?))
}

pub(crate) async fn version() -> Json<Version> {
    Json(crate::status::version())
}
