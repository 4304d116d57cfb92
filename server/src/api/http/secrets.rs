//! Secrets over HTTP.

use axum::extract::{Path, State};
use axum::{Extension, Json};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proto::error::{Error, Kind};
use proto::view::{SecretList, SecretValueView, SecretWrite, WriteResult};
use schemars::JsonSchema;
use serde::Deserialize;
use server_core::state::secrets::SecretId;

use super::HttpError;
use super::query::{Body, NamespaceParams, Params, request_id};
use crate::api::Context;
use crate::api::handlers::Caller;
use crate::api::handlers::secrets::{self, SetSecret};

/// The new value of a secret. Exactly one of `value` and `value_base64` is required.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct SetSecretBody {
    value: Option<String>,
    value_base64: Option<String>,
    /// Destroys the older values, and does not roll back a job whose deployment fails.
    no_rollback: bool,
    /// An idempotency key of 32 hexadecimal digits.
    request_id: Option<String>,
}

/// The version of a secret to read.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RevealBody {
    /// Defaults to the current version.
    version: Option<u64>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RemoveParams {
    namespace: String,
    request_id: Option<String>,
}

pub(crate) async fn list(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Params(params): Params<NamespaceParams>,
) -> Result<Json<SecretList>, HttpError> {
    Ok(Json(secrets::list(&context.cluster, &caller, &params.namespace)?))
}

pub(crate) async fn history(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Params(params): Params<NamespaceParams>,
) -> Result<Json<SecretList>, HttpError> {
    Ok(Json(secrets::history(&context.cluster, &caller, SecretId::new(params.namespace, name))?))
}

pub(crate) async fn set(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Params(params): Params<NamespaceParams>,
    Body(body): Body<SetSecretBody>,
) -> Result<Json<SecretWrite>, HttpError> {
    let value = match (body.value, body.value_base64) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(encoded)) => STANDARD.decode(encoded).map_err(|_| "`value_base64` is not valid base64"),
        // The handler refuses an empty value, after it has checked the caller's permissions.
        (None, None) => Ok(Vec::new()),
        (Some(_), Some(_)) => Err("`value` and `value_base64` are mutually exclusive"),
    };
    let value = value.map_err(|message| Error::new(Kind::Invalid, message))?.into();
    let (request, id) = (request_id(body.request_id.as_deref())?, SecretId::new(params.namespace, name));
    let set = SetSecret { request, id, value, no_rollback: body.no_rollback };
    Ok(Json(secrets::set((&context.cluster, &context.secret_store), &caller, set).await?))
}

pub(crate) async fn remove(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Params(params): Params<RemoveParams>,
) -> Result<Json<WriteResult>, HttpError> {
    let (request, id) = (request_id(params.request_id.as_deref())?, SecretId::new(params.namespace, name));
    Ok(Json(secrets::remove(&context.cluster, &caller, request, id).await?))
}

pub(crate) async fn reveal(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Params(params): Params<NamespaceParams>,
    Body(body): Body<RevealBody>,
) -> Result<Json<SecretValueView>, HttpError> {
    let id = SecretId::new(params.namespace, name);
    Ok(Json(secrets::get((&context.cluster, &context.secret_store), &caller, id, body.version).await?))
}
