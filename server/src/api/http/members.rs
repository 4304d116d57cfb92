//! Members over HTTP.

use axum::extract::{Path, State};
use axum::{Extension, Json};
use proto::view::{MemberList, WriteResult};

use super::HttpError;
use super::query::{Body, request_id};
use super::versions::PlainBody;
use crate::api::Context;
use crate::api::handlers::{self, Caller};

pub(crate) async fn list(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<MemberList>, HttpError> {
    Ok(Json(handlers::list_members(&context.cluster, &caller)?))
}

pub(crate) async fn revoke(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Body(body): Body<PlainBody>,
) -> Result<Json<WriteResult>, HttpError> {
    let id = request_id(body.request_id.as_deref())?;
    Ok(Json(
        handlers::revoke_member(&context.cluster, context.membership.as_ref(), &caller, id, &name).await?,
    ))
}

pub(crate) async fn reinstate(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Body(body): Body<PlainBody>,
) -> Result<Json<WriteResult>, HttpError> {
    let id = request_id(body.request_id.as_deref())?;
    Ok(Json(handlers::reinstate_member(&context.cluster, &caller, id, &name).await?))
}
