//! Connects `instant-acme` to the HTTP client that the server also uses for alerts, which honors `HTTPS_PROXY`.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::{BodyExt as _, Limited};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use parking_lot::Mutex;
use pki::tls::ExternalTls;
use tower::BoxError;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The largest response is a certificate chain, which the state stores.
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// The `Retry-After` of the latest response if that was an error, and otherwise zero. The library's errors omit it.
pub(super) type RetryAfter = Arc<Mutex<Duration>>;

#[derive(Clone)]
struct Client {
    http: reqwest::Client,
    retry_after: RetryAfter,
}

/// `ca` holds the certificates that verify the server, in PEM.
pub(super) fn new(ca: Option<&str>, retry_after: RetryAfter) -> Result<Box<dyn HttpClient>, BoxError> {
    let builder = reqwest::Client::builder().tls_backend_preconfigured(ExternalTls::config(ca)?);
    let http = builder.timeout(REQUEST_TIMEOUT).user_agent("minijob").build()?;
    Ok(Box::new(Client { http, retry_after }))
}

impl HttpClient for Client {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let client = self.clone();
        Box::pin(async move { send(&client, request).await.map_err(Error::Other) })
    }
}

async fn send(
    client: &Client,
    request: http::Request<BodyWrapper<Bytes>>,
) -> Result<BytesResponse, BoxError> {
    let (head, body) = request.into_parts();
    let request = http::Request::from_parts(head, body.collect().await?.to_bytes());

    let response = http::Response::from(client.http.execute(request.try_into()?).await?);
    let now = SystemTime::UNIX_EPOCH + Duration::from_millis(proto::time::now().0);
    *client.retry_after.lock() = requested_pause(&response, now).unwrap_or_default();

    Ok(response.map(|body| Limited::new(body, MAX_RESPONSE_BYTES)).into())
}

/// Reads the `Retry-After` of an error, which has seconds or a date (RFC 9110, section 10.2.3).
fn requested_pause<B>(response: &http::Response<B>, now: SystemTime) -> Option<Duration> {
    if response.status().is_success() {
        return None;
    }

    let text = response.headers().get(http::header::RETRY_AFTER)?.to_str().ok()?;
    match text.parse::<u32>() {
        Ok(seconds) => Some(Duration::from_secs(seconds.into())),
        Err(_) => httpdate::parse_http_date(text).ok()?.duration_since(now).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_is_read_only_from_an_error() {
        for (status, text, seconds) in [
            (429, "3600", Some(3600)),
            (503, "Thu, 01 Jan 1970 00:02:00 GMT", Some(120)),
            (429, "soon", None),
            (200, "3", None),
        ] {
            let response =
                http::Response::builder().status(status).header("retry-after", text).body(()).unwrap();
            assert_eq!(requested_pause(&response, SystemTime::UNIX_EPOCH), seconds.map(Duration::from_secs));
        }
    }
}
