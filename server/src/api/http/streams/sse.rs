//! Cluster events as server-sent events. A browser's `EventSource` resumes after the last event that it received.

use axum::response::sse::{Event, KeepAlive};
use axum::response::{IntoResponse, Response, Sse};
use futures::{Stream, StreamExt, stream};
use http::{HeaderMap, header};
use proto::ids::Revision;
use proto::view::EventList;

/// An event's revision and its ordinal within that revision.
type EventId = (Revision, u32);

/// Returns whether the `Accept` header lists server-sent events.
pub(in crate::api) fn accepts_events(headers: &HeaderMap) -> bool {
    let accepted = headers.get_all(header::ACCEPT).into_iter().filter_map(|value| value.to_str().ok());
    accepted.flat_map(|value| value.split(',')).any(|kind| kind.trim().starts_with("text/event-stream"))
}

pub(super) fn last_event_id(headers: &HeaderMap) -> Option<EventId> {
    let (revision, ordinal) = headers.get("last-event-id")?.to_str().ok()?.split_once('.')?;
    Some((Revision(revision.parse().ok()?), ordinal.parse().ok()?))
}

/// Streams the events after `last`. A keep-alive comment every 15 s stops proxies from closing an idle connection.
pub(super) fn response(
    lists: impl Stream<Item = EventList> + Send + 'static,
    last: Option<EventId>,
) -> Response {
    let events = lists.flat_map(move |list| {
        let new = list.items.into_iter().filter(move |event| Some((event.revision, event.ordinal)) > last);
        stream::iter(new.map(|event| {
            let id = format!("{}.{}", event.revision, event.ordinal);
            Event::default().id(id).event(event.kind.as_str()).json_data(&event)
        }))
    });
    let sse = Sse::new(events).keep_alive(KeepAlive::default());
    ([(header::X_CONTENT_TYPE_OPTIONS, "nosniff")], sse).into_response()
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn accept_and_last_event_id_are_parsed() {
        let mut headers = HeaderMap::new();
        assert!(!accepts_events(&headers) && last_event_id(&headers).is_none());
        headers.insert(header::ACCEPT, HeaderValue::from_static("text/html, text/event-stream;q=0.9"));
        headers.insert("last-event-id", HeaderValue::from_static("42.1"));
        assert!(accepts_events(&headers));
        assert_eq!(last_event_id(&headers), Some((Revision(42), 1)));
        headers.insert("last-event-id", HeaderValue::from_static("x"));
        assert_eq!(last_event_id(&headers), None);
    }
}
