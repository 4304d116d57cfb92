//! The health and metrics endpoints.

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use http::{StatusCode, header};
use serde::Serialize;

use super::HttpError;
use super::extract::NoParameters;
use crate::api::Context;
use crate::caller::Caller;

const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Whether this server can serve requests.
#[derive(Debug, Serialize, schemars::JsonSchema)]
pub(crate) struct ServerHealth {
    /// `ok` or `no_leader`.
    status: &'static str,
    /// Whether this server is the leader.
    leader: bool,
}

/// Reports `ok` as long as this server knows a leader, because it can then handle or forward writes.
pub(crate) async fn health(State(context): State<Context>, _: NoParameters) -> Response {
    let leadership = context.cluster.leadership().borrow().clone();
    let has_leader = leadership.has_leader();
    let (status, word) =
        if has_leader { (StatusCode::OK, "ok") } else { (StatusCode::SERVICE_UNAVAILABLE, "no_leader") };
    (status, Json(ServerHealth { status: word, leader: leadership.is_leader })).into_response()
}

pub(crate) async fn metrics(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    _: NoParameters,
) -> Result<Response, HttpError> {
    if caller.is_scoped() {
        let permission = "to read the metrics of all jobs, which needs a token without a scope";
        return Err(caller.refusal(permission).into());
    }
    let text = context.metrics.render(&context.cluster);
    Ok(([(header::CONTENT_TYPE, OPENMETRICS)], text).into_response())
}
