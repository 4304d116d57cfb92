//! Compresses the responses of a route with `compress`.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body as _, Frame};
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::{Request, Response, StatusCode};
use pool::Permit;
use tower::{ServiceExt as _, service_fn};
use tower_http::CompressionLevel;
use tower_http::compression::predicate::SizeAbove;
use tower_http::compression::{Compression, CompressionBody};

use super::body::Reply;
use super::headers::tokens;

/// Each encoder takes about 350 kB. Further responses are sent as they are.
pub(super) const MAX_COMPRESSIONS: usize = 512;
/// A smaller response fits into one packet anyway.
const MIN_BYTES: u64 = 1024;
/// Higher levels take much more CPU time, and save only a few percent.
const LEVEL: CompressionLevel = CompressionLevel::Precise(4);

pub(super) struct Compressed {
    body: Pin<Box<CompressionBody<Reply>>>,
    _permit: Permit,
}

impl Compressed {
    pub(super) fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        self.body.as_mut().poll_frame(context).map_err(io::Error::other)
    }
}

/// Returns whether a response is text that has not been compressed yet, and is large enough.
pub(super) fn is_worthwhile(response: &Response<Reply>) -> bool {
    let headers = response.headers();
    let content_type = tokens(headers, header::CONTENT_TYPE).next().unwrap_or_default();
    let media_type = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    let is_text = media_type.starts_with("text/")
        || ["json", "javascript", "xml", "wasm"].iter().any(|suffix| media_type.ends_with(suffix));

    is_text
        && media_type != "text/event-stream"
        && response.status() != StatusCode::PARTIAL_CONTENT
        && response.body().size_hint().exact().is_none_or(|bytes| bytes >= MIN_BYTES)
        && !headers.contains_key(header::CONTENT_ENCODING)
        && !tokens(headers, header::CACHE_CONTROL).any(|token| token.eq_ignore_ascii_case("no-transform"))
}

/// Compresses a response if the `Accept-Encoding` of its request allows that.
pub(super) async fn apply(
    response: Response<Reply>,
    accepted: HeaderValue,
    permit: Permit,
) -> Response<Compressed> {
    // The library is a middleware, so it gets a request to read and a service that has the response ready.
    let mut request = Request::new(());
    request.headers_mut().insert(header::ACCEPT_ENCODING, accepted);
    let status = response.status();
    let mut response = Some(response);
    let backend =
        service_fn(move |_| std::future::ready(Ok::<_, !>(response.take().expect("there is one request"))));

    let compression = Compression::new(backend).quality(LEVEL).compress_when(SizeAbove::new(0));
    let Ok(mut response) = compression.oneshot(request).await;

    // If the client accepts no available encoding, the library reports 406, although the backend has done the work.
    *response.status_mut() = status;
    if response.headers().contains_key(header::CONTENT_ENCODING) {
        weaken_entity_tag(response.headers_mut());
    }
    response.map(|body| Compressed { body: Box::pin(body), _permit: permit })
}

/// A strong tag promises identical bytes, on which the resumption of a download relies (RFC 9110, section 8.8.1).
fn weaken_entity_tag(headers: &mut HeaderMap) {
    if let Some(tag) = headers.get_mut(header::ETAG)
        && !tag.as_bytes().starts_with(b"W/")
        && let Ok(weak) = HeaderValue::from_bytes(&[b"W/", tag.as_bytes()].concat())
    {
        *tag = weak;
    }
}
