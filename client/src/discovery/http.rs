//! HTTP client for registries. It sends requests sequentially over one keep-alive connection.
//!
//! A lost connection is reported as an error instead of being reopened, as a connection pool would do. The
//! syncer relies on that error to notice a restarted registry and to compare its contents again.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Collected, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{Connection, SendRequest, handshake};
use hyper::{Method, Request, Response, header};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use pki::tls::{ExternalTls, ExternalTlsOptions, TlsStream};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::MAX_RESPONSE_BYTES;

pub(super) struct HttpClient {
    endpoint: Endpoint,
    /// The time limit of each request.
    timeout: Duration,
    conn: Option<OpenConnection>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Endpoint {
    /// `host:port`.
    pub address: String,
    /// CA and client certificate files. `None` means plain HTTP.
    pub tls: Option<ExternalTlsOptions>,
}

/// A byte stream to a registry, with or without TLS.
trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

type BoxedTransport = Box<dyn Transport>;

/// An open connection. It is polled only during a request, so a disconnect is detected by the next request.
struct OpenConnection {
    sender: SendRequest<String>,
    connection: Pin<Box<Connection<TokioIo<BoxedTransport>, String>>>,
}

pub(super) struct HttpRequest<'a> {
    pub method: Method,
    /// Path and query string.
    pub path: &'a str,
    /// Headers other than `host`.
    pub headers: &'a [(&'static str, String)],
    pub body: String,
}

impl HttpClient {
    pub(super) const fn new(endpoint: Endpoint, timeout: Duration) -> Self {
        Self { endpoint, timeout, conn: None }
    }

    /// Closes the connection. The next request opens a new one.
    pub(super) fn close(&mut self) {
        self.conn = None;
    }

    /// Sends a request and returns the response, whatever its status code.
    ///
    /// # Errors
    /// If no response arrives. The request may or may not have been processed. The next request opens a new
    /// connection.
    pub(super) async fn send(&mut self, request: HttpRequest<'_>) -> Result<Response<Bytes>, String> {
        let response = timeout(self.timeout, self.exchange(request)).await;
        let response = response.unwrap_or_else(|_| Err("timed out".into()));
        if response.is_err() {
            self.conn = None;
        }
        response.map_err(|message| format!("{}: {message}", self.endpoint.address))
    }

    async fn exchange(&mut self, spec: HttpRequest<'_>) -> Result<Response<Bytes>, String> {
        let OpenConnection { mut sender, mut connection } = match self.conn.take() {
            Some(open) => open,
            None => dial(self.endpoint.clone()).await?,
        };
        let mut builder = Request::builder().method(spec.method).uri(spec.path);
        builder = builder.header(header::HOST, &self.endpoint.address);
        for (name, text) in spec.headers {
            builder = builder.header(*name, text);
        }
        let request = builder.body(spec.body).map_err(|error| format!("invalid request: {error}"))?;
        let mut is_closed = false;
        let response = {
            let mut exchange = std::pin::pin!(async {
                let (head, body) = sender.send_request(request).await.map_err(describe_error)?.into_parts();
                Ok::<_, String>(Response::from_parts(head, read(body).await?))
            });
            loop {
                tokio::select! {
                    response = &mut exchange => break response?,
                    // The response may have arrived before the connection closed.
                    ended = &mut connection, if !is_closed => {
                        ended.map_err(describe_error)?;
                        is_closed = true;
                    }
                }
            }
        };
        self.conn = (!is_closed).then_some(OpenConnection { sender, connection });
        Ok(response)
    }
}

async fn dial(Endpoint { address, tls }: Endpoint) -> Result<OpenConnection, String> {
    let stream = TcpStream::connect(&address).await.map_err(|error| describe_io_error(&error))?;
    // Requests are small and sequential, so Nagle's algorithm would only add latency.
    let _ = stream.set_nodelay(true);
    let stream: BoxedTransport = match tls {
        None => Box::new(stream),
        Some(files) => Box::new(connect_tls(&address, files, stream).await?),
    };
    let (sender, connection) = handshake(TokioIo::new(stream)).await.map_err(describe_error)?;
    Ok(OpenConnection { sender, connection: Box::pin(connection) })
}

/// Performs the TLS handshake. The files are read for every connection, so they can be rotated.
async fn connect_tls(
    address: &str,
    files: ExternalTlsOptions,
    stream: TcpStream,
) -> Result<TlsStream<TcpStream>, String> {
    let opened = tokio::task::spawn_blocking(move || ExternalTls::open(&files)).await;
    let tls = opened.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    tls.connect(host, stream).await.map_err(|error| format!("TLS handshake failed: {error}"))
}

async fn read(body: Incoming) -> Result<Bytes, String> {
    let collected = Limited::new(body, MAX_RESPONSE_BYTES).collect().await;
    collected.map(Collected::to_bytes).map_err(|error| match error.downcast::<hyper::Error>() {
        Ok(error) => describe_error(*error),
        Err(_) => format!("response exceeds {MAX_RESPONSE_BYTES} bytes"),
    })
}

fn describe_error(error: hyper::Error) -> String {
    format!("HTTP request failed: {error}")
}

/// Describes an I/O error without its OS error number.
pub(crate) fn describe_io_error(error: &std::io::Error) -> String {
    match error.raw_os_error() {
        Some(number) => nix::errno::Errno::from_raw(number).desc().to_lowercase(),
        None => error.to_string(),
    }
}

/// Percent-encodes a URL path, query value or form value. `/` and `:` are kept.
pub(super) fn percent_encode(text: &str) -> String {
    const RESERVED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b':');
    utf8_percent_encode(text, RESERVED).to_string()
}
