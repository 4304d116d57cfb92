//! The HTTP endpoint that resumes rescheduling after a mass node loss.

use axum::extract::State;
use axum::{Extension, Json};
use proto::view::WriteResult;

use super::HttpError;
use super::query::{Body, request_id};
use super::versions::PlainBody;
use crate::api::Context;
use crate::api::handlers::{self, Caller};

pub(crate) async fn resume(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Body(body): Body<PlainBody>,
) -> Result<Json<WriteResult>, HttpError> {
    let id = request_id(body.request_id.as_deref())?;
    Ok(Json(handlers::resume_rescheduling(&context.cluster, &caller, id).await?))
}
