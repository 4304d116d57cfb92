//! Live updates: renders an open page again when the state changes, and sends it if it differs.

use std::time::Duration;

use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures::{Stream, StreamExt, stream};
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::Source;
use crate::api::Context;
use crate::api::handlers::{Call, Caller};
use crate::api::http::HttpError;

/// The bounds of the time between two updates of a page.
const MIN_PAUSE: Duration = Duration::from_millis(200);
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// While the state changes constantly, all pages together use about one part in this many of a core.
const CORE_FRACTION: u32 = 3;
/// How long a page shows one server's own state before the browser asks for the leader again.
const STALE_LIFETIME: Duration = Duration::from_secs(3);
/// Time between two comments, from which `assets/live.js` knows that the connection works.
const HEARTBEAT: Duration = Duration::from_secs(2);

pub(super) fn stream<S: Source>(source: S, context: Context, caller: Caller, is_stale: bool) -> Response {
    let permit = match context.cluster.limits().live_pages.try_acquire(&caller.owner(), 1) {
        Ok(permit) => permit,
        Err(exhausted) => return HttpError(exhausted.into()).into_response(),
    };
    let start = (source, context.clone(), caller, None, permit);
    let updates = stream::unfold(start, move |(mut source, context, caller, mut last, permit)| async move {
        let page = next(&mut source, context.call(&caller), &mut last).await;
        let update = json!({ "title": page.title(), "content": page.content(), "stale": is_stale });
        Some((update, (source, context, caller, last, permit)))
    });
    let retry =
        async move { if is_stale { sleep(STALE_LIFETIME).await } else { std::future::pending().await } };
    events(&context, updates.take_until(retry))
}

/// The latest rendering of a page.
struct Rendered {
    page: ui::Page,
    revision: proto::ids::Revision,
    cost: Duration,
}

/// Returns the page as soon as it differs from the last one.
async fn next<S: Source>(source: &mut S, call: Call<'_>, last: &mut Option<Rendered>) -> ui::Page {
    loop {
        if let Some(Rendered { revision, cost, .. }) = last {
            let open = call.cluster.limits().live_pages.used() as u32;
            let pause = (*cost * open * CORE_FRACTION).clamp(MIN_PAUSE, MAX_PAUSE);
            sleep(pause).await;
            let mut revisions = call.cluster.revisions();
            let changed = revisions.wait_for(|now| now != revision);
            timeout(source.refresh().saturating_sub(pause), changed).await.ok();
        }
        let revision = *call.cluster.revisions().borrow();
        let (page, cost) = busy_time(source.render(call)).await;
        let page = page.unwrap_or_else(|error| ui::pages::error::page(&error));
        let before = last.replace(Rendered { page: page.clone(), revision, cost });
        if before.is_none_or(|before| before.page != page) {
            return page;
        }
    }
}

/// Runs a future and measures how long it computes, without the time for which it waits.
async fn busy_time<T>(future: impl Future<Output = T>) -> (T, Duration) {
    let (mut future, mut total) = (std::pin::pin!(future), Duration::ZERO);
    let output = std::future::poll_fn(|context| {
        let start = Instant::now();
        let poll = future.as_mut().poll(context);
        total += start.elapsed();
        poll
    });
    (output.await, total)
}

/// Sends each item as a server-sent event. The stream ends when the leader changes, so that the browser connects
/// again and reaches the new leader.
pub(super) fn events(
    context: &Context,
    items: impl Stream<Item = impl Serialize> + Send + 'static,
) -> Response {
    let mut leadership = context.cluster.leadership();
    let leader = |it: &crate::raft::Leadership| (it.is_leader, it.leader.clone());
    let first = leader(&leadership.borrow());
    let changed = async move { leadership.wait_for(|now| leader(now) != first).await.is_ok() };
    let event = |item| Ok::<_, !>(Event::default().json_data(item).unwrap_or_default());
    let events =
        Sse::new(items.take_until(changed).map(event)).keep_alive(KeepAlive::new().interval(HEARTBEAT));
    // nginx would otherwise buffer the events.
    ([("x-accel-buffering", "no")], events).into_response()
}
