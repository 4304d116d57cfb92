//! Connects `instant-acme` to the HTTP client that the server also uses for alerts, which honors `HTTPS_PROXY`.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::{BodyExt as _, Limited};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use pki::tls::ExternalTls;
use tower::BoxError;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The largest response is a certificate chain, which the state stores.
const MAX_RESPONSE_BYTES: usize = 64 << 10;

struct Client(reqwest::Client);

/// `ca` holds the certificates that verify the server, in PEM.
pub(super) fn new(ca: Option<&str>) -> Result<Box<dyn HttpClient>, BoxError> {
    let client = reqwest::Client::builder().use_preconfigured_tls(ExternalTls::config(ca)?);
    Ok(Box::new(Client(client.timeout(REQUEST_TIMEOUT).user_agent("minijob").build()?)))
}

impl HttpClient for Client {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let client = self.0.clone();
        Box::pin(async move { send(&client, request).await.map_err(Error::Other) })
    }
}

async fn send(
    client: &reqwest::Client,
    request: http::Request<BodyWrapper<Bytes>>,
) -> Result<BytesResponse, BoxError> {
    let (head, body) = request.into_parts();
    let request = http::Request::from_parts(head, body.collect().await?.to_bytes());

    let response = http::Response::from(client.execute(request.try_into()?).await?);
    Ok(response.map(|body| Limited::new(body, MAX_RESPONSE_BYTES)).into())
}
