//! Members over HTTP.

use axum::extract::{Path, State};
use axum::{Extension, Json};
use proto::view::{MemberList, Written};

use super::Failure;
use super::query::{Body, request_id};
use super::versions::PlainBody;
use crate::api::Context;
use crate::api::handlers::{self, Caller};

pub(crate) async fn list(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<MemberList>, Failure> {
    Ok(Json(handlers::list_members(&context.cluster, &caller)?))
}

pub(crate) async fn deny(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Body(body): Body<PlainBody>,
) -> Result<Json<Written>, Failure> {
    let id = request_id(body.request_id.as_deref())?;
    Ok(Json(handlers::deny_member(&context.cluster, context.forming.as_ref(), &caller, id, &name).await?))
}

pub(crate) async fn allow(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Body(body): Body<PlainBody>,
) -> Result<Json<Written>, Failure> {
    let id = request_id(body.request_id.as_deref())?;
    Ok(Json(handlers::allow_member(&context.cluster, &caller, id, &name).await?))
}
