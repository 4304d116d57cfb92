//! HTTP health check. Each check opens a new connection.

use http_body_util::BodyExt as _;
use hyper::Request;
use hyper::body::Incoming;
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use pki::tls::ExternalTls;
use proto::model::HttpProbe;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use super::{Address, CHECK_OUTPUT_BYTES};
use crate::discovery::http::describe_io_error;

/// Sends the probe's request. The check passes with a status from 200 to 299.
///
/// # Errors
/// If the request fails or has another status.
pub(super) async fn call((host, port): &Address, probe: &HttpProbe) -> Result<(), String> {
    let stream =
        TcpStream::connect((host.as_str(), *port)).await.map_err(|error| describe_io_error(&error))?;
    if !probe.tls {
        return exchange((host, *port), probe, stream).await;
    }
    let tls = ExternalTls::insecure_skip_verify().map_err(|error| describe_io_error(&error))?;
    let tls_stream = tls.connect(host, stream).await;
    let tls_stream =
        tls_stream.map_err(|error| format!("TLS handshake failed: {}", describe_io_error(&error)))?;
    exchange((host, *port), probe, tls_stream).await
}

async fn exchange<S>((host, port): (&str, u16), probe: &HttpProbe, stream: S) -> Result<(), String>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let authority = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let default_headers =
        [("host", authority.as_str()), ("user-agent", "minijob-check"), ("connection", "close")];
    let mut request = Request::builder().method(probe.method.as_str()).uri(&probe.path);
    for (name, value) in default_headers.iter().filter(|(name, _)| !probe.headers.contains_key(*name)) {
        request = request.header(*name, *value);
    }
    for (name, value) in &probe.headers {
        // As a string, the value could only be ASCII.
        request = request.header(name, value.as_bytes());
    }
    let request = request.body(probe.body.clone()).map_err(|error| format!("invalid request: {error}"))?;
    let http_error = |error: hyper::Error| format!("HTTP request failed: {error}");
    let (mut sender, connection) = handshake(TokioIo::new(stream)).await.map_err(http_error)?;
    let exchange = async {
        let response = sender.send_request(request).await.map_err(http_error)?;
        let status = response.status();
        // Closing the connection in the middle of a response would fill the server's log with errors.
        drain(response.into_body()).await;
        if status.is_success() {
            return Ok(());
        }
        let hint = "; redirects are not followed, so check the target path instead";
        Err(format!("{status}{}", if status.is_redirection() { hint } else { "" }))
    };
    // The connection must be polled for the request to make progress.
    tokio::select! {
        outcome = exchange => outcome,
        Err(error) = connection => Err(http_error(error)),
    }
}

async fn drain(mut body: Incoming) {
    let mut bytes = 0;
    while bytes < CHECK_OUTPUT_BYTES {
        match body.frame().await {
            Some(Ok(frame)) => bytes += frame.data_ref().map_or(0, bytes::Bytes::len).max(1),
            Some(Err(_)) | None => return,
        }
    }
}
