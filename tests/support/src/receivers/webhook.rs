//! A webhook receiver that records requests, and the HTTP server behind it. The server supports keep-alive
//! and uses one thread per connection.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, BufRead, BufReader, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Instant;

use serde_json::{Map, Value};

use super::wait_for;

/// A webhook receiver that records requests. It also stands in for Slack and Mattermost.
pub struct Webhook {
    server: Server,
    state: Arc<Mutex<WebhookState>>,
}

struct WebhookState {
    requests: Vec<ReceivedRequest>,
    status: u16,
    hangs: bool,
}

/// A received HTTP request.
#[derive(Clone)]
pub struct ReceivedRequest {
    /// The time at which the whole request had arrived.
    pub at: Instant,
    /// Such as `POST`.
    pub method: String,
    /// The path, including the query string.
    pub path: String,
    /// The headers, keyed by lowercase name.
    pub headers: BTreeMap<String, String>,
    /// The body, with any chunked encoding removed.
    pub body: Vec<u8>,
}

impl fmt::Debug for ReceivedRequest {
    /// Shows the body as text, to keep test failures readable.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { method, path, headers, body, .. } = self;
        write!(out, "{method} {path} {headers:?} {}", String::from_utf8_lossy(body))
    }
}

impl ReceivedRequest {
    /// Returns the parameters from the query string and from a form or JSON body. Returns `None` if a JSON
    /// body is invalid.
    pub(super) fn fields(&self) -> Option<Fields> {
        let kind = self.headers.get("content-type").map_or("", String::as_str);
        let is_json = kind.starts_with("application/json");
        let mut fields = if is_json { serde_json::from_slice(&self.body).ok()? } else { Map::new() };
        let is_form = kind.starts_with("application/x-www-form-urlencoded");
        let form = if is_form { String::from_utf8_lossy(&self.body) } else { "".into() };
        let query = self.path.split_once('?').unwrap_or_default().1;
        for (name, value) in form.split('&').chain(query.split('&')).filter_map(|pair| pair.split_once('=')) {
            fields.insert(form_decode(name), form_decode(value).into());
        }
        Some(Fields(fields))
    }
}

/// Decodes a form-encoded name or value.
fn form_decode(escaped: &str) -> String {
    let escaped = escaped.replace('+', " ");
    let mut parts = escaped.split('%');
    let mut decoded = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let byte = part.get(..2).and_then(|code| u8::from_str_radix(code, 16).ok());
        decoded.push(byte.unwrap_or(b'%'));
        decoded.extend(&part.as_bytes()[if byte.is_some() { 2 } else { 0 }..]);
    }
    String::from_utf8_lossy(&decoded).into_owned()
}

/// The parameters of a request. Form values are always strings, and JSON values may be strings too.
pub(super) struct Fields(Map<String, Value>);

impl Fields {
    /// Returns a parameter as a string, or an empty string if it is missing.
    pub(super) fn text(&self, name: &str) -> String {
        match self.0.get(name) {
            None | Some(Value::Null) => String::new(),
            Some(Value::String(text)) => text.clone(),
            Some(other) => other.to_string(),
        }
    }

    /// Returns a parameter as an integer.
    pub(super) fn number(&self, name: &str) -> Option<i64> {
        self.text(name).parse().ok()
    }

    /// Parses a parameter as JSON, such as an object or an array.
    pub(super) fn value(&self, name: &str) -> Value {
        serde_json::from_str(&self.text(name)).unwrap_or_default()
    }
}

impl Webhook {
    /// Starts a receiver on a free port. It initially responds with status 200.
    #[must_use]
    pub fn start() -> Self {
        let state = Arc::new(Mutex::new(WebhookState { requests: Vec::new(), status: 200, hangs: false }));
        let shared = state.clone();
        let server = Server::start(move |request| {
            let mut state = lock(&shared);
            state.requests.push(request);
            // Slack and Mattermost respond with this body.
            let text = if state.status == 200 { "ok" } else { "" };
            if state.hangs { Reply::Never } else { Reply::Text(state.status, "text/plain", text.to_owned()) }
        });
        Self { server, state }
    }

    /// Returns the URL for a path, such as `/services/T0/B0/x`. The receiver accepts any path.
    #[must_use]
    pub fn url(&self, path: &str) -> String {
        format!("{}/{}", self.server.url(), path.trim_start_matches('/'))
    }

    /// Returns the received requests in order.
    #[must_use]
    pub fn requests(&self) -> Vec<ReceivedRequest> {
        lock(&self.state).requests.clone()
    }

    /// Waits until a request matches the predicate, and returns the first match.
    ///
    /// # Panics
    /// On timeout. The message lists all received requests.
    pub fn wait_for(
        &self,
        description: &str,
        predicate: impl Fn(&ReceivedRequest) -> bool,
    ) -> ReceivedRequest {
        wait_for(description, || self.requests(), predicate)
    }

    /// Sets the status of all future responses.
    pub fn set_status(&self, status: u16) {
        lock(&self.state).status = status;
    }

    /// While `on`, records new requests but never responds to them. Turning it off does not release requests
    /// that already hang.
    pub fn hang(&self, on: bool) {
        lock(&self.state).hangs = on;
    }
}

/// Locks a mutex and ignores poisoning. A failed test never leaves this state half updated.
pub(super) fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The server's reaction to a request.
pub(super) enum Reply {
    /// Respond with a status, a content type and a body.
    Text(u16, &'static str, String),
    /// Close the connection without a response.
    HangUp,
    /// Keep the connection open and never respond.
    Never,
}

/// An HTTP server on a free port. Dropping it closes its connections and releases the port.
pub(super) struct Server {
    addr: SocketAddr,
    /// The open connections by sequence number, or `None` once the server is shutting down.
    open: Arc<Mutex<Option<BTreeMap<usize, TcpStream>>>>,
    listener: Option<JoinHandle<()>>,
}

impl Server {
    /// Starts a server that passes each request to `handler`.
    pub(super) fn start(handler: impl Fn(ReceivedRequest) -> Reply + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let addr = listener.local_addr().expect("it is bound");
        let (open, handler) = (Arc::new(Mutex::new(Some(BTreeMap::new()))), Arc::new(handler));
        let shared = open.clone();
        let listener = std::thread::spawn(move || {
            for (number, stream) in listener.incoming().enumerate() {
                let mut all = lock(&shared);
                let Some(all) = all.as_mut() else { return };
                let Some((stream, other)) = stream.and_then(|one| Ok((one.try_clone()?, one))).ok() else {
                    continue;
                };
                all.insert(number, other);
                let (handler, open) = (handler.clone(), shared.clone());
                std::thread::spawn(move || {
                    // Malformed requests and disconnects are client errors, so ignore them.
                    serve_connection(&stream, &*handler).ok();
                    stream.shutdown(Shutdown::Both).ok();
                    lock(&open).as_mut().and_then(|all| all.remove(&number));
                });
            }
        });
        Self { addr, open, listener: Some(listener) }
    }

    /// Returns the base URL, `http://host:port`.
    pub(super) fn url(&self) -> String {
        format!("http://{}", self.addr)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let open = lock(&self.open).take();
        open.iter().flat_map(BTreeMap::values).for_each(|stream| drop(stream.shutdown(Shutdown::Both)));
        // Wake the listener thread from `accept`, so that it notices the shutdown.
        TcpStream::connect(self.addr).ok();
        self.listener.take().map(JoinHandle::join);
    }
}

fn serve_connection(stream: &TcpStream, handler: &impl Fn(ReceivedRequest) -> Reply) -> io::Result<()> {
    let (mut reader, mut writer) = (BufReader::new(stream), stream);
    while let Some((request, is_last)) = read(&mut reader, writer)? {
        match handler(request) {
            Reply::Text(status, kind, text) => {
                let length = text.len();
                let head = format!("HTTP/1.1 {status} \r\nContent-Type: {kind}\r\nContent-Length: {length}");
                writer.write_all(format!("{head}\r\n\r\n{text}").as_bytes())?;
            }
            Reply::HangUp => break,
            Reply::Never => return io::copy(&mut reader, &mut io::sink()).map(drop),
        }
        if is_last {
            break;
        }
    }
    Ok(())
}

/// Reads a request, and whether to close the connection after the response. Returns `None` if the client has
/// no more requests.
fn read(reader: &mut impl BufRead, mut writer: &TcpStream) -> io::Result<Option<(ReceivedRequest, bool)>> {
    let first = line(reader)?;
    let mut words = first.split(' ').map(str::to_owned);
    let (Some(method), Some(path), Some(version)) = (words.next(), words.next(), words.next()) else {
        return Ok(None);
    };
    let mut headers = BTreeMap::new();
    while let Some((name, value)) = line(reader)?.split_once(':') {
        headers.insert(name.to_ascii_lowercase(), value.trim().to_owned());
    }
    let has_header =
        |name: &str, value: &str| headers.get(name).is_some_and(|it| it.eq_ignore_ascii_case(value));
    if has_header("expect", "100-continue") {
        writer.write_all(b"HTTP/1.1 100 Continue\r\n\r\n")?;
    }
    let mut body = Vec::new();
    let is_chunked = has_header("transfer-encoding", "chunked");
    let mut remaining = headers.get("content-length").map_or(Ok(0), |length| size(length, 10))?;
    loop {
        if is_chunked {
            remaining = size(line(reader)?.split(';').next().unwrap_or_default(), 16)?;
        }
        if reader.by_ref().take(remaining).read_to_end(&mut body)? as u64 != remaining {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        // A line break follows each chunk, including the final empty one.
        if is_chunked {
            line(reader)?;
        }
        if !is_chunked || remaining == 0 {
            break;
        }
    }
    let is_last = has_header("connection", "close") || version == "HTTP/1.0";
    Ok(Some((ReceivedRequest { at: Instant::now(), method, path, headers, body }, is_last)))
}

fn size(text: &str, radix: u32) -> io::Result<u64> {
    u64::from_str_radix(text.trim(), radix).map_err(io::Error::other)
}

fn line(reader: &mut impl BufRead) -> io::Result<String> {
    let mut line = String::new();
    reader.read_line(&mut line)?;
    Ok(line.trim_end().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connect(webhook: &Webhook) -> TcpStream {
        TcpStream::connect(webhook.server.addr).expect("it listens")
    }

    /// Sends a request and reads the response up to and including `until`.
    fn exchange(mut stream: &TcpStream, request: &str, until: &str) -> String {
        stream.write_all(request.as_bytes()).expect("it reads");
        let mut answer = Vec::new();
        while !answer.ends_with(until.as_bytes()) {
            let mut byte = [0];
            stream.read_exact(&mut byte).expect("it answers");
            answer.push(byte[0]);
        }
        String::from_utf8(answer).expect("text")
    }

    #[test]
    fn connection_carries_chunked_and_sized_requests() {
        let webhook = Webhook::start();
        let stream = connect(&webhook);
        let chunked =
            "POST /a?b HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n3;x=y\r\nabc\r\n2\r\nde\r\n0\r\n\r\n";
        assert!(exchange(&stream, chunked, "ok").starts_with("HTTP/1.1 200 "));
        webhook.set_status(503);
        let sized = "PUT /c HTTP/1.1\r\nX-It: Is\r\ncontent-length: 2\r\n\r\nfg";
        assert!(exchange(&stream, sized, "\r\n\r\n").starts_with("HTTP/1.1 503 "));
        let request = webhook.requests();
        let seen = |request: &ReceivedRequest| {
            (request.path.clone(), String::from_utf8_lossy(&request.body).into_owned())
        };
        assert_eq!(
            request.iter().map(seen).collect::<Vec<_>>(),
            [("/a?b".to_owned(), "abcde".to_owned()), ("/c".to_owned(), "fg".to_owned())]
        );
        assert_eq!(request[1].headers["x-it"], "Is");
    }

    #[test]
    fn hanging_webhook_records_requests_and_closes_on_drop() {
        let webhook = Webhook::start();
        webhook.hang(true);
        let mut stream = connect(&webhook);
        stream.write_all(b"GET / HTTP/1.1\r\n\r\n").expect("it reads");
        webhook.wait_for("a request", |request| request.method == "GET");
        let addr = webhook.server.addr;
        drop(webhook);
        assert_eq!(stream.read(&mut [0]).unwrap_or(0), 0, "its connections are closed");
        assert!(TcpStream::connect(addr).is_err(), "the port is closed");
    }
}
