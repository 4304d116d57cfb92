//! The cookie that keeps a client on one copy. Its value is the ID of that allocation, so all ingress nodes understand it.

use hyper::header::{self, HeaderMap, HeaderValue};
use proto::ids::AllocId;

const COOKIE: &str = "minijob_copy";
/// A request has one cookie for each sticky route above its path.
const MAX_COOKIES: usize = 8;

/// Returns the copies that the cookies of a request name.
pub(super) fn copies(headers: &HeaderMap) -> Vec<AllocId> {
    // Another cookie in the same header may have bytes that are not ASCII.
    let values = headers.get_all(header::COOKIE).into_iter().map(HeaderValue::as_bytes);
    let cookies = values.flat_map(|value| value.split(|byte| *byte == b';'));
    let parse =
        |cookie| str::from_utf8(cookie).ok()?.trim().strip_prefix(COOKIE)?.strip_prefix('=')?.parse().ok();
    cookies.filter_map(parse).take(MAX_COOKIES).collect()
}

/// Adds the cookie for the paths below `path` to a response.
pub(super) fn remember(headers: &mut HeaderMap, copy: AllocId, path: &str, is_https: bool) {
    // The cookie grants nothing, and a page of another site needs it to use a Socket.IO server.
    let cross_site = if is_https { "; Secure; SameSite=None" } else { "" };
    if let Ok(cookie) = HeaderValue::try_from(format!("{COOKIE}={copy}; Path={path}; HttpOnly{cross_site}")) {
        headers.append(header::SET_COOKIE, cookie);
    }
}
