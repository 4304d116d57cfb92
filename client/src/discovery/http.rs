//! HTTP client for registries. It sends requests sequentially over one keep-alive connection.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1::{Connection, SendRequest, handshake};
use hyper::{HeaderMap, Method, Request, StatusCode, header};
use hyper_util::rt::TokioIo;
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

async fn read(mut body: Incoming) -> Result<Bytes, String> {
    let mut all = Vec::new();
    while let Some(frame) = std::future::poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        if let Ok(data) = frame.map_err(said)?.into_data() {
            all.extend_from_slice(&data);
        }
        if all.len() > REGISTRY_ANSWER_BYTES {
            return Err(format!("an answer of more than {REGISTRY_ANSWER_BYTES} bytes"));
        }
    }
    Ok(all.into())
}

fn said(error: hyper::Error) -> String {
    format!("no answer of HTTP: {error}")
}

/// Writes what has a meaning of its own in an address, or in a form, as its number.
pub(super) fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'/' | b'-' | b'.' | b'_' | b'~' | b':' => {
                out.push(char::from(byte))
            }
            _ => out.push_str(&format!("%{byte:02X}")),
        }
    }
    out
}
