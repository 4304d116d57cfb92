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
use hyper::{HeaderMap, Method, Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use pki::tls::{ExternalTls, Files, TlsStream};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{REGISTRY_ANSWER_BYTES, REGISTRY_TIMEOUT};

/// See the module.
pub(super) struct Link {
    place: Endpoint,
    open: Option<Open>,
}

/// Where a registry is, and how it is spoken to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Endpoint {
    /// `host:port`.
    pub address: String,
    /// Whom to believe there, and what to show; none: plain HTTP.
    pub tls: Option<Files>,
}

/// Bytes to and from a registry, with TLS or without.
trait Wire: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Wire for T {}

type BoxedWire = Box<dyn Wire>;

/// A connection. It moves only while somebody waits for an answer, so that one that was lost meanwhile is found by the next request.
struct Open {
    sender: SendRequest<String>,
    connection: Pin<Box<Connection<TokioIo<BoxedWire>, String>>>,
}

/// What is asked.
pub(super) struct Question<'a> {
    pub method: Method,
    /// With its query.
    pub path: &'a str,
    /// Headers beside `host`.
    pub headers: &'a [(&'static str, String)],
    pub body: String,
}

/// What is answered.
pub(super) struct Reply {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl Link {
    pub(super) const fn new(place: Endpoint) -> Self {
        Self { place, open: None }
    }

    /// Asks, and returns what is answered whatever it says.
    ///
    /// # Errors
    /// Why there is no answer; the next request then begins with a new connection. Whether this one was done is not known.
    pub(super) async fn ask(&mut self, question: Question<'_>) -> Result<(StatusCode, Bytes), String> {
        self.ask_within(REGISTRY_TIMEOUT, question).await.map(|reply| (reply.status, reply.body))
    }

    /// The same with another patience, for what is answered when there is news.
    ///
    /// # Errors
    /// See [`Link::ask`].
    pub(super) async fn ask_within(
        &mut self,
        patience: Duration,
        question: Question<'_>,
    ) -> Result<Reply, String> {
        let answer = timeout(patience, self.exchange(question)).await;
        let answer = answer.unwrap_or_else(|_| Err("no answer".into()));
        if answer.is_err() {
            self.open = None;
        }
        answer.map_err(|why| format!("{}: {why}", self.place.address))
    }

    async fn exchange(&mut self, question: Question<'_>) -> Result<Reply, String> {
        let Open { mut sender, mut connection } = match self.open.take() {
            Some(open) => open,
            None => dial(self.place.clone()).await?,
        };
        let mut request = Request::builder().method(question.method).uri(question.path);
        request = request.header(header::HOST, &self.place.address);
        for (name, text) in question.headers {
            request = request.header(*name, text);
        }
        let request = request.body(question.body).map_err(|error| format!("it cannot be asked: {error}"))?;
        let mut has_hung_up = false;
        let answer = {
            let mut exchange = std::pin::pin!(async {
                let answer = sender.send_request(request).await.map_err(said)?;
                let (status, headers) = (answer.status(), answer.headers().clone());
                Ok::<_, String>(Reply { status, headers, body: read(answer.into_body()).await? })
            });
            loop {
                tokio::select! {
                    answer = &mut exchange => break answer?,
                    // Its answer may have come before.
                    ended = &mut connection, if !has_hung_up => {
                        ended.map_err(said)?;
                        has_hung_up = true;
                    }
                }
            }
        };
        self.open = (!has_hung_up).then_some(Open { sender, connection });
        Ok(answer)
    }
}

async fn dial(Endpoint { address, tls }: Endpoint) -> Result<Open, String> {
    let stream = TcpStream::connect(&address).await.map_err(|error| match error.raw_os_error() {
        Some(number) => nix::errno::Errno::from_raw(number).desc().to_lowercase(),
        None => error.to_string(),
    })?;
    // Small requests, each waited for.
    let _ = stream.set_nodelay(true);
    let stream: BoxedWire = match tls {
        None => Box::new(stream),
        Some(files) => Box::new(secured(&address, files, stream).await?),
    };
    let (sender, connection) = handshake(TokioIo::new(stream)).await.map_err(said)?;
    Ok(Open { sender, connection: Box::pin(connection) })
}

/// Shakes hands. Files are read anew each time, so that they may be replaced.
async fn secured(address: &str, files: Files, stream: TcpStream) -> Result<TlsStream<TcpStream>, String> {
    let opened = tokio::task::spawn_blocking(move || ExternalTls::open(&files)).await;
    let outside = opened.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    outside.connect(host, stream).await.map_err(|error| format!("no TLS: {error}"))
}

async fn read(body: Incoming) -> Result<Bytes, String> {
    let collected = Limited::new(body, REGISTRY_ANSWER_BYTES).collect().await;
    collected.map(Collected::to_bytes).map_err(|error| match error.downcast::<hyper::Error>() {
        Ok(error) => said(*error),
        Err(_) => format!("an answer of more than {REGISTRY_ANSWER_BYTES} bytes"),
    })
}

fn said(error: hyper::Error) -> String {
    format!("no answer of HTTP: {error}")
}

/// Percent-encodes a URL path, query value or form value. `/` and `:` are kept.
pub(super) fn escaped(text: &str) -> String {
    const RESERVED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b':');
    utf8_percent_encode(text, RESERVED).to_string()
}
