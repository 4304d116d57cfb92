//! Alerts over HTTP.

use std::collections::BTreeMap;

use axum::extract::{Path, State};
use axum::{Extension, Json};
use proto::error::{Error, Kind};
use proto::units::parse_duration;
use proto::view::{AlertList, Written};
use schemars::JsonSchema;
use serde::Deserialize;

use super::Failure;
use super::query::{Body, request_id};
use super::versions::PlainBody;
use crate::api::Context;
use crate::api::handlers::{self, Caller};

/// Who is to be told.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AlertsBody {
    /// The text of alerts.yml.
    file: String,
    /// What its secrets are, by channel and key: `oncall.token`. One that is not named stays as it was.
    #[serde(default)]
    secrets: BTreeMap<String, String>,
    /// Refused unless the present file has this version.
    #[serde(default)]
    expected_version: Option<u64>,
    /// Names the write.
    #[serde(default)]
    request_id: Option<String>,
}

/// Of what nobody is to be told.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MuteBody {
    /// A job, a node, or `*` for everything.
    target: String,
    /// The job's namespace; none: the token's own, or `default`.
    #[serde(default)]
    namespace: String,
    /// For how long: `2h`; none: people are told again.
    #[serde(default, rename = "for")]
    time: Option<String>,
    /// Names the write.
    #[serde(default)]
    request_id: Option<String>,
}

pub(crate) async fn list(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<AlertList>, Failure> {
    Ok(Json(handlers::list_alerts(&context.cluster, &caller)?))
}

pub(crate) async fn put(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Body(body): Body<AlertsBody>,
) -> Result<Json<Written>, Failure> {
    let id = request_id(body.request_id.as_deref())?;
    let (file, Context { cluster, vault, .. }) = ((body.file, body.secrets), &context);
    Ok(Json(handlers::put_alerts(cluster, vault, &caller, id, file, body.expected_version).await?))
}

pub(crate) async fn test(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Body(_): Body<PlainBody>,
) -> Result<Json<Written>, Failure> {
    Ok(Json(handlers::test_channel(&context.cluster, &context.vault, &caller, &name).await?))
}

pub(crate) async fn acknowledge(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<u64>,
    Body(body): Body<PlainBody>,
) -> Result<Json<Written>, Failure> {
    let request = request_id(body.request_id.as_deref())?;
    Ok(Json(handlers::acknowledge_alert(&context.cluster, &caller, request, id).await?))
}

pub(crate) async fn mute(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Body(body): Body<MuteBody>,
) -> Result<Json<Written>, Failure> {
    let id = request_id(body.request_id.as_deref())?;
    let time = body.time.as_deref().map(parse_duration).transpose();
    let time = time.map_err(|error| Error::new(Kind::Invalid, format!("`for`: {error}")))?;
    let target = (body.namespace.as_str(), body.target.as_str());
    Ok(Json(handlers::mute_alerts(&context.cluster, &caller, id, target, time).await?))
}
