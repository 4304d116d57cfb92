//! The HTTP endpoint for the audit log.

use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use proto::time::millis;
use proto::view::AuditList;
use proto::wire::v1::AuditRequest;
use serde::Deserialize;

use super::{DurationParam, HttpError, Params, lines, streamed, switch};
use crate::api::Context;
use crate::api::handlers::{self, Caller};

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct AuditParams {
    after: u64,
    actor: String,
    since: Option<DurationParam>,
    limit: u32,
    #[serde(deserialize_with = "switch")]
    follow: bool,
}

/// Returns one list of entries. With `follow`, streams one entry per line until the leader changes.
pub(crate) async fn audit(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Params(AuditParams { after, actor, since, limit, follow }): Params<AuditParams>,
) -> Result<Response, HttpError> {
    let query = AuditRequest { after, actor, last_ms: since.map(|since| millis(since.0)), limit, follow };
    let lists = handlers::list_audit(&context.cluster, &caller, query)?;
    if follow {
        return Ok(streamed("application/x-ndjson", lists.flat_map(stream::iter).map(|list| lines(&list))));
    }
    let lists: Vec<AuditList> = lists.try_collect().await?;
    let all =
        lists.into_iter().reduce(|all, list| AuditList { items: [all.items, list.items].concat(), ..list });
    Ok(Json(all).into_response())
}
