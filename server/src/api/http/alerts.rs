//! Alerts over HTTP.

use std::collections::BTreeMap;

use axum::extract::{Path, State};
use axum::{Extension, Json};
use proto::error::{Error, Kind};
use proto::units::parse_duration;
use proto::view::{AlertList, WriteResult};
use schemars::JsonSchema;
use serde::Deserialize;

use super::HttpError;
use super::query::{Body, request_id};
use super::versions::PlainBody;
use crate::api::Context;
use crate::api::handlers::{self, Caller};

/// The new alert configuration.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AlertsBody {
    /// The text of alerts.yml.
    file: String,
    /// Secret values by channel and key, such as `oncall.token`. Secrets that are not listed keep their
    /// values.
    #[serde(default)]
    secrets: BTreeMap<String, String>,
    /// Rejects the write unless the current configuration has this version.
    #[serde(default)]
    expected_version: Option<u64>,
    /// An idempotency key of 32 hexadecimal digits.
    #[serde(default)]
    request_id: Option<String>,
}

/// A request to mute or unmute alerts.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MuteBody {
    /// A job, a node, or `*` for all alerts. `node NAME` selects a node even if a job has the same name.
    target: String,
    /// The job's namespace. Defaults to the token's namespace, or else `default`.
    #[serde(default)]
    namespace: String,
    /// The duration of the mute, such as `2h`. If omitted, the mute is removed.
    #[serde(default, rename = "for")]
    time: Option<String>,
    /// An idempotency key of 32 hexadecimal digits.
    #[serde(default)]
    request_id: Option<String>,
}

pub(crate) async fn list(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<AlertList>, HttpError> {
    Ok(Json(handlers::list_alerts(&context.cluster, &caller)?))
}

pub(crate) async fn put(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Body(body): Body<AlertsBody>,
) -> Result<Json<WriteResult>, HttpError> {
    let id = request_id(body.request_id.as_deref())?;
    let (file, Context { cluster, secret_store, .. }) = ((body.file, body.secrets), &context);
    Ok(Json(handlers::put_alerts(cluster, secret_store, &caller, id, file, body.expected_version).await?))
}

pub(crate) async fn test(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Body(_): Body<PlainBody>,
) -> Result<Json<WriteResult>, HttpError> {
    Ok(Json(handlers::test_channel(&context.cluster, &context.secret_store, &caller, &name).await?))
}

pub(crate) async fn acknowledge(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<u64>,
    Body(body): Body<PlainBody>,
) -> Result<Json<WriteResult>, HttpError> {
    let request = request_id(body.request_id.as_deref())?;
    Ok(Json(handlers::acknowledge_alert(&context.cluster, &caller, request, id).await?))
}

pub(crate) async fn mute(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Body(body): Body<MuteBody>,
) -> Result<Json<WriteResult>, HttpError> {
    let id = request_id(body.request_id.as_deref())?;
    let time = body.time.as_deref().map(parse_duration).transpose();
    let time = time.map_err(|error| Error::new(Kind::Invalid, format!("`for`: {error}")))?;
    let target = (body.namespace.as_str(), body.target.as_str());
    Ok(Json(handlers::mute_alerts(&context.cluster, &caller, id, target, time).await?))
}
