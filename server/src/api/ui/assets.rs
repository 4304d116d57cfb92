//! Serves the style sheet and the scripts.

use axum::extract::Path;
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, StatusCode, header};

/// Browsers revalidate a file before each use, so that an upgrade never mixes new pages with old scripts.
pub(in crate::api) async fn show(Path(name): Path<String>, headers: HeaderMap) -> Response {
    let Some(asset) = ui::assets::find(&name) else { return StatusCode::NOT_FOUND.into_response() };
    let tag = format!("\"{:08x}\"", crc32fast::hash(asset.text.as_bytes()));
    let caching = [(header::ETAG, tag.as_str()), (header::CACHE_CONTROL, "no-cache")];
    if headers.get(header::IF_NONE_MATCH).is_some_and(|known| known == &tag) {
        return (StatusCode::NOT_MODIFIED, caching).into_response();
    }
    (caching, [(header::CONTENT_TYPE, asset.content_type)], asset.text).into_response()
}
