//! Join tokens over HTTP.

use axum::extract::{Path, State};
use axum::{Extension, Json};
use proto::error::{Error, Kind};
use proto::units::parse_duration;
use proto::view::{JoinTokenList, NewJoinToken, WriteResult};
use schemars::JsonSchema;
use serde::Deserialize;

use super::HttpError;
use super::query::{Body, request_id};
use super::versions::PlainBody;
use crate::api::Context;
use crate::api::handlers::{self, Caller, JoinTokenLimits};

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct JoinTokenBody {
    /// How long the token is valid, such as `10m`. Defaults to `1h`.
    ttl: Option<String>,
    /// The maximum number of enrollments. Defaults to 1 with `node`, and otherwise to no limit.
    uses: Option<u32>,
    /// The only name that the token can enroll. The agent may replace an existing node of this name.
    node: Option<String>,
    /// An idempotency key of 32 hexadecimal digits.
    request_id: Option<String>,
}

pub(crate) async fn create(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Body(body): Body<JoinTokenBody>,
) -> Result<Json<NewJoinToken>, HttpError> {
    let ttl = body.ttl.as_deref().map(parse_duration).transpose();
    let ttl = ttl.map_err(|error| Error::new(Kind::Invalid, format!("invalid `ttl`: {error}")))?;
    let (id, limits) =
        (request_id(body.request_id.as_deref())?, JoinTokenLimits { ttl, uses: body.uses, node: body.node });
    Ok(Json(
        handlers::create_join_token((&context.cluster, context.enrollment.as_ref()), &caller, id, limits)
            .await?,
    ))
}

pub(crate) async fn list(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<JoinTokenList>, HttpError> {
    Ok(Json(handlers::list_join_tokens(&context.cluster, &caller)?))
}

pub(crate) async fn revoke(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
    Body(body): Body<PlainBody>,
) -> Result<Json<WriteResult>, HttpError> {
    let request = request_id(body.request_id.as_deref())?;
    Ok(Json(handlers::revoke_join_token(&context.cluster, &caller, request, id).await?))
}
