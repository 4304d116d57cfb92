//! API tokens over HTTP.

use axum::extract::{Path, State};
use axum::{Extension, Json};
use proto::ids::random_request_id;
use proto::model::access::{Role, Scope};
use proto::view::{NewToken, TokenList, TokenView, WriteResult};
use schemars::JsonSchema;
use serde::Deserialize;
use server_core::state::TokenSpec;

use super::HttpError;
use super::query::{Body, DurationParam, request_id};
use super::versions::PlainBody;
use crate::api::Context;
use crate::api::handlers::{Caller, tokens};

/// A token to create.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CreateBody {
    name: String,
    role: Role,
    /// Each is `NAMESPACE` or `NAMESPACE/JOB-GLOB`. Without scopes, the token may access all jobs.
    #[serde(default)]
    scopes: Vec<Scope>,
    /// The token's lifetime, such as `30d`. By default, it never expires.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    ttl: Option<DurationParam>,
    /// The secret. By default, the server generates it. With the same secret, the request can be retried.
    #[serde(default)]
    token: Option<String>,
}

pub(crate) async fn create(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Body(CreateBody { name, role, scopes, ttl, token }): Body<CreateBody>,
) -> Result<Json<NewToken>, HttpError> {
    let spec = TokenSpec { name, role, scopes, ttl: ttl.map(|ttl| ttl.0) };
    Ok(Json(tokens::create(&context.cluster, &caller, random_request_id(), spec, token).await?))
}

pub(crate) async fn list(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<TokenList>, HttpError> {
    Ok(Json(tokens::list(&context.cluster, &caller)?))
}

pub(crate) async fn revoke(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Body(body): Body<PlainBody>,
) -> Result<Json<WriteResult>, HttpError> {
    let id = request_id(body.request_id.as_deref())?;
    Ok(Json(tokens::revoke(&context.cluster, &caller, id, name).await?))
}

pub(crate) async fn whoami(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<TokenView>, HttpError> {
    Ok(Json(tokens::find(&context.cluster, &caller.actor)?))
}
