//! Serves the web UI. Each page has a [`Source`], which calls the API's handlers with the caller's permissions and
//! passes their documents to the `ui` crate. See docs/design/ui.md.

pub(super) mod alloc;
pub(super) mod cluster;
pub(super) mod editor;
pub(super) mod job;
mod live;
pub(super) mod login;
pub(super) mod logs;
pub(super) mod nodes;
pub(super) mod overview;
pub(super) mod responses;
pub(super) mod search;
pub(super) mod servers;
pub(super) mod session;
pub(super) mod usage;

use std::time::Duration;

use axum::Extension;
use axum::extract::{Query, RawPathParams, State};
use axum::response::{Html, IntoResponse, Response};
use http::{HeaderMap, StatusCode, Uri};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use proto::api::Capability;
use proto::error::Error;
use proto::model::access::show_scopes;
use serde::de::DeserializeOwned;
use ui::layout::Document;
use ui::{Page, Viewer};

use super::Context;
use super::handlers::{Call, Caller};

/// Time between two renderings of an unchanged state. Some values, such as uptime, change slowly by themselves.
const IDLE_REFRESH: Duration = Duration::from_secs(60);

/// Collects the documents of one page. It is deserialized from the parameters in the path and the query string, and
/// lives for as long as the page is open.
pub(super) trait Source: DeserializeOwned + Send + 'static {
    /// The longest time between two updates. A page is also updated whenever the cluster state changes, so only a
    /// page with other data needs a shorter time.
    fn refresh(&self) -> Duration {
        IDLE_REFRESH
    }

    fn render(&mut self, call: Call<'_>) -> impl Future<Output = Result<Page, Error>> + Send;
}

/// Marks a request that this server answers from its own state, because no leader has answered it.
#[derive(Clone, Copy)]
pub(super) struct Stale;

/// Responds with a page, or with its live updates if the client accepts server-sent events.
pub(super) async fn serve<S: Source>(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    stale: Option<Extension<Stale>>,
    (path, uri, headers): (RawPathParams, Uri, HeaderMap),
) -> Response {
    let page = match parse::<S>(&path, &uri) {
        Ok(source) if super::http::streams::accepts_events(&headers) => {
            return live::stream(source, context, caller, stale.is_some());
        }
        Ok(mut source) => source.render(context.call(&caller)).await,
        Err(error) => Err(error),
    };
    document(page, Some(&viewer(&caller)), stale.is_some(), &context)
}

fn parse<S: Source>(path: &RawPathParams, uri: &Uri) -> Result<S, Error> {
    let pair = |(name, value)| format!("{name}={}&", utf8_percent_encode(value, NON_ALPHANUMERIC));
    let all = format!("/?{}{}", path.iter().map(pair).collect::<String>(), uri.query().unwrap_or_default());
    let invalid = |reason: String| Error::invalid(format!("the URL is invalid: {reason}"));
    let all: Uri = all.parse().map_err(|error| invalid(format!("{error}")))?;
    Query::try_from_uri(&all).map(|Query(source)| source).map_err(|error| invalid(error.body_text()))
}

/// Responds with a complete HTML document for a page or an error.
fn document(
    page: Result<Page, Error>,
    viewer: Option<&Viewer>,
    is_stale: bool,
    context: &Context,
) -> Response {
    let (page, error) = match page {
        Ok(page) => (page, None),
        Err(error) => (ui::pages::error::page(&error), Some(error)),
    };
    let html = Document { page: &page, viewer, is_stale, now: context.cluster.now() }.to_string();
    let status = error.as_ref().and_then(|error| StatusCode::from_u16(error.kind.http_status()).ok());
    // The access middleware reads the error for the audit log.
    (status.unwrap_or_default(), error.map(Extension), Html(html)).into_response()
}

fn viewer(caller: &Caller) -> Viewer {
    let mut role = caller.role.map_or("", |role| role.as_str()).to_owned();
    if caller.is_scoped() {
        role = format!("{role} in {}", show_scopes(&caller.scopes));
    }
    Viewer {
        name: caller.actor.clone(),
        role,
        is_scoped: caller.is_scoped(),
        can_deploy: caller.has(Capability::Submit),
        can_mute: caller.has(Capability::Mute),
        can_operate: caller.has(Capability::Operator),
        is_admin: caller.has(Capability::Admin),
    }
}
