//! HTTP endpoints for events, logs and the audit log, optionally streamed.

mod sse;

pub(in crate::api) use sse::accepts_events;

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt, TryStreamExt as _, stream};
use http::{HeaderMap, header};
use proto::api::streams::{Events, ListAudit, Logs};
use proto::error::Error;
use proto::ids::Revision;
use proto::time::Timestamp;
use proto::view::{AuditList, List};
use proto::wire::v1::LogChunk;

use super::HttpError;
use super::extract::Decoded;
use crate::api::Context;
use crate::api::handlers::{self, Caller, EVENTS_PER_LIST};

/// Returns one list of the most recent events. With `follow`, streams one event per line indefinitely.
pub(crate) async fn events(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    Decoded(params, _): Decoded<Events>,
) -> Result<Response, HttpError> {
    let limit = params.limit.unwrap_or(EVENTS_PER_LIST);
    if !(1..=EVENTS_PER_LIST).contains(&limit) {
        return Err(Error::invalid(format!("`limit` is {limit}, expected 1 to {EVENTS_PER_LIST}")).into());
    }

    let (is_sse, seen) = (accepts_events(&headers), sse::last_event_id(&headers));
    let follow = params.follow;
    let query = Events {
        follow: follow || is_sse,
        // Resume at the last revision that the client saw, because it may not have received all events of
        // that revision.
        after: seen.map_or(params.after, |(revision, _)| Revision(revision.0.saturating_sub(1))),
        limit: Some(limit),
        ..params
    };
    let lists = handlers::events(context.call(&caller), query)?;
    if is_sse {
        return Ok(sse::response(lists, seen));
    }
    if follow {
        return Ok(streamed("application/x-ndjson", lists.map(|list| lines(&list))));
    }
    let list = std::pin::pin!(lists).next().await;
    let none = || HttpError(Error::internal("the event stream ended without a list"));
    list.map(|list| Json(list).into_response()).ok_or_else(none)
}

/// Returns one list of entries. With `follow`, streams one entry per line until the leader changes.
pub(crate) async fn audit(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Decoded(query, _): Decoded<ListAudit>,
) -> Result<Response, HttpError> {
    let follow = query.follow;
    let lists = handlers::list_audit(context.call(&caller), query)?;
    if follow {
        return Ok(streamed("application/x-ndjson", lists.flat_map(stream::iter).map(|list| lines(&list))));
    }
    let lists: Vec<AuditList> = lists.try_collect().await?;
    let all =
        lists.into_iter().reduce(|all, list| AuditList { items: [all.items, list.items].concat(), ..list });
    Ok(Json(all).into_response())
}

fn lines(list: &List<impl serde::Serialize>) -> Bytes {
    let mut text = Vec::new();
    for event in &list.items {
        // Serializing an event cannot fail.
        if serde_json::to_writer(&mut text, event).is_ok() {
            text.push(b'\n');
        }
    }
    text.into()
}

/// Returns the logs of a job or allocation as plain text. Notices are lines that start with `minijob: `.
pub(crate) async fn logs(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Decoded(params, _): Decoded<Logs>,
) -> Result<Response, HttpError> {
    let times = params.timestamps;
    let pieces = handlers::logs::read_or_search(context.call(&caller), params)?;
    Ok(streamed("text/plain; charset=utf-8", pieces.map(move |piece| text(piece, times))))
}

fn text(piece: LogChunk, times: bool) -> Bytes {
    let LogChunk { group, index, task, notice, .. } = &piece;
    if notice.is_empty() {
        return if times { with_timestamps(&piece) } else { piece.data };
    }
    // A notice that does not concern a single task needs no prefix.
    let text = if group.is_empty() { notice.clone() } else { format!("{group}.{index} {task}: {notice}") };
    format!("minijob: {text}\n").into()
}

/// Prefixes every line with its timestamp, or with `-` if it is unknown.
fn with_timestamps(piece: &LogChunk) -> Bytes {
    let time = piece.at_ms.map_or_else(|| "-".to_owned(), |ms| Timestamp(ms).to_string());
    let mut text = BytesMut::with_capacity(piece.data.len() + 64);
    for line in piece.data.split_inclusive(|byte| *byte == b'\n') {
        text.extend_from_slice(time.as_bytes());
        text.extend_from_slice(b" ");
        text.extend_from_slice(line);
    }
    text.freeze()
}

fn streamed(content_type: &'static str, stream: impl Stream<Item = Bytes> + Send + 'static) -> Response {
    let body = Body::from_stream(stream.map(Ok::<_, !>));
    ([(header::CONTENT_TYPE, content_type), (header::X_CONTENT_TYPE_OPTIONS, "nosniff")], body)
        .into_response()
}
