//! HTTP endpoints for events, logs and the audit log, optionally streamed.

mod audit;
mod sse;

pub(crate) use audit::audit;
pub(in crate::api) use sse::accepts_events;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt};
use http::{HeaderMap, header};
use proto::error::{Error, Kind};
use proto::ids::Revision;
use proto::view::List;
use serde::Deserialize;

use super::HttpError;
use super::query::{DurationParam, Params, switch};
use crate::api::Context;
use crate::api::handlers::EVENTS_PER_LIST;
use crate::api::handlers::logs::{LogChunk, LogRange, LogsQuery};
use crate::api::handlers::{self, Caller, EventsQuery};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct EventsParams {
    #[serde(default)]
    namespace: String,
    #[serde(default)]
    subject: String,
    #[serde(default, deserialize_with = "switch")]
    follow: bool,
    #[serde(default)]
    after: u64,
    #[serde(default)]
    limit: Option<usize>,
    #[serde(default)]
    severity: String,
    #[serde(default)]
    kinds: String,
    #[serde(default)]
    since: Option<DurationParam>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LogsParams {
    #[serde(default)]
    namespace: String,
    #[serde(default)]
    task: String,
    #[serde(default, deserialize_with = "switch")]
    follow: bool,
    #[serde(default)]
    tail: Option<u32>,
    #[serde(default)]
    since: Option<DurationParam>,
    #[serde(default, deserialize_with = "switch")]
    stdout: bool,
    #[serde(default, deserialize_with = "switch")]
    stderr: bool,
    #[serde(default, deserialize_with = "switch")]
    all: bool,
    #[serde(default, deserialize_with = "switch")]
    timestamps: bool,
    #[serde(default)]
    run: Option<u64>,
}

/// Returns one list of the most recent events. With `follow`, streams one event per line indefinitely.
pub(crate) async fn events(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Params(params): Params<EventsParams>,
    headers: HeaderMap,
) -> Result<Response, HttpError> {
    let max = EVENTS_PER_LIST;
    let (is_sse, seen) = (accepts_events(&headers), sse::last_event_id(&headers));
    let query = EventsQuery {
        namespace: params.namespace,
        subject: params.subject,
        follow: params.follow || is_sse,
        // Resume at the last revision that the client saw, because it may not have received all events of
        // that revision.
        after: seen.map_or(Revision(params.after), |(revision, _)| Revision(revision.0.saturating_sub(1))),
        limit: params.limit.unwrap_or(max).clamp(1, max),
        severity: params.severity,
        kinds: params.kinds.split(',').filter(|kind| !kind.is_empty()).map(str::to_owned).collect(),
        last: params.since.map(|since| since.0),
    };
    let lists = handlers::events(&context.cluster, &caller, query)?;
    if is_sse {
        return Ok(sse::response(lists, seen));
    }
    if params.follow {
        return Ok(streamed("application/x-ndjson", lists.map(|list| lines(&list))));
    }
    let list = std::pin::pin!(lists).next().await;
    let none = || HttpError(Error::new(Kind::Internal, "the event stream ended without a list"));
    list.map(|list| Json(list).into_response()).ok_or_else(none)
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
    Path(target): Path<String>,
    Params(params): Params<LogsParams>,
) -> Result<Response, HttpError> {
    let query = LogsQuery {
        namespace: params.namespace,
        target,
        task: params.task,
        follow: params.follow,
        range: LogRange { tail: params.tail, last: params.since.map(|since| since.0) },
        stdout: params.stdout,
        stderr: params.stderr,
        all: params.all,
        omit_quietly: false,
        timestamps: params.timestamps,
        run: params.run,
    };
    let pieces = handlers::logs::logs(&context.cluster, &context.sources, &caller, query)?;
    let times = params.timestamps;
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
    let time = piece.time.map_or_else(|| "-".to_owned(), |time| time.to_string());
    let mut text = BytesMut::with_capacity(piece.data.len() + 64);
    for line in piece.data.split_inclusive(|byte| *byte == b'\n') {
        text.extend_from_slice(time.as_bytes());
        text.extend_from_slice(b" ");
        text.extend_from_slice(line);
    }
    text.freeze()
}

fn streamed(content_type: &'static str, stream: impl Stream<Item = Bytes> + Send + 'static) -> Response {
    let body = Body::from_stream(stream.map(Ok::<_, std::convert::Infallible>));
    ([(header::CONTENT_TYPE, content_type), (header::X_CONTENT_TYPE_OPTIONS, "nosniff")], body)
        .into_response()
}
