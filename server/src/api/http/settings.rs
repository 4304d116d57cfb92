//! Settings of the cluster over HTTP.

use std::collections::BTreeMap;

use axum::extract::{Path, State};
use axum::{Extension, Json};
use proto::view::{SettingList, SettingView, WriteResult};
use schemars::JsonSchema;
use serde::Deserialize;

use super::HttpError;
use super::query::{Body, request_id};
use crate::api::Context;
use crate::api::handlers::{self, Caller};

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct SettingsBody {
    /// The new values by name. Settings that are not listed keep their values.
    settings: BTreeMap<String, NewValue>,
    /// An idempotency key of 32 hexadecimal digits.
    #[serde(default)]
    request_id: Option<String>,
}

/// A number, a Boolean, or a string as accepted by `operator settings set`, such as `4s` or `default`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(untagged)]
enum NewValue {
    Text(String),
    Number(u64),
    Switch(bool),
}

impl From<NewValue> for String {
    fn from(value: NewValue) -> Self {
        match value {
            NewValue::Text(text) => text,
            NewValue::Number(number) => number.to_string(),
            NewValue::Switch(on) => on.to_string(),
        }
    }
}

pub(crate) async fn list(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<SettingList>, HttpError> {
    Ok(Json(handlers::list_settings(&context.cluster, &caller)?))
}

pub(crate) async fn show(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Result<Json<SettingView>, HttpError> {
    Ok(Json(handlers::setting(&context.cluster, &caller, &name)?))
}

pub(crate) async fn set(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Body(body): Body<SettingsBody>,
) -> Result<Json<WriteResult>, HttpError> {
    let id = request_id(body.request_id.as_deref())?;
    let pairs: Vec<_> = body.settings.into_iter().map(|(name, value)| (name, value.into())).collect();
    Ok(Json(handlers::set_settings(&context.cluster, &caller, id, &pairs).await?))
}
