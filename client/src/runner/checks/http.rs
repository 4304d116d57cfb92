//! HTTP health check. Each check opens a new connection.

use std::pin::Pin;

use hyper::body::{Body, Incoming};
use hyper::client::conn::http1::handshake;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use pki::tls::ExternalTls;
use proto::model::HttpProbe;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use super::{Address, CHECK_OUTPUT_BYTES, said};

/// Asks for a path. An answer of 200 to 299 is a good one.
///
/// # Errors
/// What it answered instead, or why it did not.
pub(super) async fn call((host, port): &Address, probe: &HttpProbe) -> Result<(), String> {
    let stream = TcpStream::connect((host.as_str(), *port)).await.map_err(|error| said(&error))?;
    if !probe.tls {
        return exchange((host, *port), probe, stream).await;
    }
    let outside = ExternalTls::insecure_skip_verify().map_err(|error| said(&error))?;
    let secured = outside.connect(host, stream).await.map_err(|error| format!("no TLS: {}", said(&error)))?;
    exchange((host, *port), probe, secured).await
}

async fn exchange<S>((host, port): (&str, u16), probe: &HttpProbe, stream: S) -> Result<(), String>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let shown = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let own = [("host", shown.as_str()), ("user-agent", "minijob-check"), ("connection", "close")];
    let mut request = Request::builder().method(probe.method.as_str()).uri(&probe.path);
    for (name, value) in own.iter().filter(|(name, _)| !probe.headers.contains_key(*name)) {
        request = request.header(*name, *value);
    }
    for (name, value) in &probe.headers {
        request = request.header(name, value);
    }
    let request = request.body(probe.body.clone()).map_err(|error| format!("it cannot be asked: {error}"))?;
    let foreign = |error: hyper::Error| format!("no answer of HTTP: {error}");
    let (mut sender, connection) = handshake(TokioIo::new(stream)).await.map_err(foreign)?;
    let exchange = async {
        let answer = sender.send_request(request).await.map_err(foreign)?;
        let status = answer.status();
        // Who hangs up in the middle of an answer fills the server's log with complaints.
        read_away(answer.into_body()).await;
        if status.is_success() { Ok(()) } else { Err(told(status)) }
    };
    // The connection has to be driven as long as somebody waits for something on it.
    tokio::select! {
        answer = exchange => answer,
        Err(error) = connection => Err(foreign(error)),
    }
}

fn told(status: StatusCode) -> String {
    let hint = if status.is_redirection() { "; write the path that it leads to" } else { "" };
    format!("{status}{hint}")
}

async fn read_away(mut body: Incoming) {
    let mut bytes = 0;
    while bytes < CHECK_OUTPUT_BYTES {
        match std::future::poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
            Some(Ok(frame)) => bytes += frame.data_ref().map_or(0, bytes::Bytes::len).max(1),
            Some(Err(_)) | None => return,
        }
    }
}
