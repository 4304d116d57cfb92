//! A webhook that keeps what it is sent, and the HTTP under it: a thread for each connection, which stays open as clients like it.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, BufRead, BufReader, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Instant;

use serde_json::{Map, Value};

use super::wait_for;

/// A webhook that keeps what it is sent; also takes the place of Slack or Mattermost.
pub struct Webhook {
    server: Server,
    kept: Arc<Mutex<Kept>>,
}

struct Kept {
    got: Vec<Got>,
    status: u16,
    hangs: bool,
}

/// A request that came.
#[derive(Clone)]
pub struct Got {
    /// When all of it was there.
    pub at: Instant,
    /// Such as `POST`.
    pub method: String,
    /// With what follows a `?`.
    pub path: String,
    /// By their names in lower case.
    pub headers: BTreeMap<String, String>,
    /// Without the marks of its chunks, if it came in such.
    pub body: Vec<u8>,
}

impl fmt::Debug for Got {
    /// The body as text: who reads this has a test that failed.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { method, path, headers, body, .. } = self;
        write!(out, "{method} {path} {headers:?} {}", String::from_utf8_lossy(body))
    }
}

impl Got {
    /// Returns what it says by names, in its address and in a body that is a form or JSON; nothing where that is no JSON.
    pub(super) fn fields(&self) -> Option<Fields> {
        let kind = self.headers.get("content-type").map_or("", String::as_str);
        let is_json = kind.starts_with("application/json");
        let mut fields = if is_json { serde_json::from_slice(&self.body).ok()? } else { Map::new() };
        let is_form = kind.starts_with("application/x-www-form-urlencoded");
        let form = if is_form { String::from_utf8_lossy(&self.body) } else { "".into() };
        let query = self.path.split_once('?').unwrap_or_default().1;
        for (name, value) in form.split('&').chain(query.split('&')).filter_map(|pair| pair.split_once('=')) {
            fields.insert(plain(name), plain(value).into());
        }
        Some(Fields(fields))
    }
}

/// Returns a part of a form without its escapes.
fn plain(escaped: &str) -> String {
    let escaped = escaped.replace('+', " ");
    let mut parts = escaped.split('%');
    let mut plain = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let byte = part.get(..2).and_then(|code| u8::from_str_radix(code, 16).ok());
        plain.push(byte.unwrap_or(b'%'));
        plain.extend(&part.as_bytes()[if byte.is_some() { 2 } else { 0 }..]);
    }
    String::from_utf8_lossy(&plain).into_owned()
}

/// What a request says by names. In a form all are texts, in JSON they may be too.
pub(super) struct Fields(Map<String, Value>);

impl Fields {
    /// Returns a text, which is empty where there is none.
    pub(super) fn text(&self, name: &str) -> String {
        match self.0.get(name) {
            None | Some(Value::Null) => String::new(),
            Some(Value::String(text)) => text.clone(),
            Some(other) => other.to_string(),
        }
    }

    /// Returns a whole number.
    pub(super) fn number(&self, name: &str) -> Option<i64> {
        self.text(name).parse().ok()
    }

    /// Returns an object or a list.
    pub(super) fn value(&self, name: &str) -> Value {
        serde_json::from_str(&self.text(name)).unwrap_or_default()
    }
}

impl Webhook {
    /// Starts one on a free port, which answers 200.
    #[must_use]
    pub fn start() -> Self {
        let kept = Arc::new(Mutex::new(Kept { got: Vec::new(), status: 200, hangs: false }));
        let theirs = kept.clone();
        let server = Server::start(move |got| {
            let mut kept = lock(&theirs);
            kept.got.push(got);
            // As Slack and Mattermost have it.
            let text = if kept.status == 200 { "ok" } else { "" };
            if kept.hangs { Answer::Never } else { Answer::Text(kept.status, "text/plain", text.to_owned()) }
        });
        Self { server, kept }
    }

    /// Returns the address of one of its paths, such as `/services/T0/B0/x`; all of them work.
    #[must_use]
    pub fn url(&self, path: &str) -> String {
        format!("{}/{}", self.server.url(), path.trim_start_matches('/'))
    }

    /// Returns what came, in order.
    #[must_use]
    pub fn got(&self) -> Vec<Got> {
        lock(&self.kept).got.clone()
    }

    /// Waits until such a request has come, and returns the first.
    ///
    /// # Panics
    /// When none comes in time: with all that came.
    pub fn wait_for(&self, what: &str, found: impl Fn(&Got) -> bool) -> Got {
        wait_for(what, || self.got(), found)
    }

    /// Answers with this status from now on.
    pub fn answer(&self, status: u16) {
        lock(&self.kept).status = status;
    }

    /// Keeps what comes from now on and never answers it, or answers again. Who is left without an answer stays so.
    pub fn hang(&self, on: bool) {
        lock(&self.kept).hangs = on;
    }
}

/// Locks what no test leaves half done, even where one has failed.
pub(super) fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// How a request ends.
pub(super) enum Answer {
    /// With a status, the type of a text, and the text.
    Text(u16, &'static str, String),
    /// The connection closes instead.
    HangUp,
    /// The connection stays open and silent.
    Never,
}

/// A server of HTTP on a free port. Dropped, it ends its connections and its port is free again.
pub(super) struct Server {
    addr: SocketAddr,
    /// Its connections by number; nothing once it has to end.
    open: Arc<Mutex<Option<BTreeMap<usize, TcpStream>>>>,
    listener: Option<JoinHandle<()>>,
}

impl Server {
    /// Starts one that answers so.
    pub(super) fn start(answer: impl Fn(Got) -> Answer + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let addr = listener.local_addr().expect("it is bound");
        let (open, answer) = (Arc::new(Mutex::new(Some(BTreeMap::new()))), Arc::new(answer));
        let theirs = open.clone();
        let listener = std::thread::spawn(move || {
            for (number, stream) in listener.incoming().enumerate() {
                let mut all = lock(&theirs);
                let Some(all) = all.as_mut() else { return };
                let Some((stream, other)) = stream.and_then(|one| Ok((one.try_clone()?, one))).ok() else {
                    continue;
                };
                all.insert(number, other);
                let (answer, open) = (answer.clone(), theirs.clone());
                std::thread::spawn(move || {
                    // Who talks nonsense or leaves is no fault of the server.
                    converse(&stream, &*answer).ok();
                    stream.shutdown(Shutdown::Both).ok();
                    lock(&open).as_mut().and_then(|all| all.remove(&number));
                });
            }
        });
        Self { addr, open, listener: Some(listener) }
    }

    /// Returns where it listens, as `http://host:port`.
    pub(super) fn url(&self) -> String {
        format!("http://{}", self.addr)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let open = lock(&self.open).take();
        open.iter().flat_map(BTreeMap::values).for_each(|stream| drop(stream.shutdown(Shutdown::Both)));
        // It waits for a connection, and looks whether it has to end.
        TcpStream::connect(self.addr).ok();
        self.listener.take().map(JoinHandle::join);
    }
}

fn converse(stream: &TcpStream, answer: &impl Fn(Got) -> Answer) -> io::Result<()> {
    let (mut reader, mut writer) = (BufReader::new(stream), stream);
    while let Some((got, is_last)) = read(&mut reader, writer)? {
        match answer(got) {
            Answer::Text(status, kind, text) => {
                let length = text.len();
                let head = format!("HTTP/1.1 {status} \r\nContent-Type: {kind}\r\nContent-Length: {length}");
                writer.write_all(format!("{head}\r\n\r\n{text}").as_bytes())?;
            }
            Answer::HangUp => break,
            Answer::Never => return io::copy(&mut reader, &mut io::sink()).map(drop),
        }
        if is_last {
            break;
        }
    }
    Ok(())
}

/// Reads a request, and whether the connection ends with its answer; nothing where the client is done.
fn read(reader: &mut impl BufRead, mut writer: &TcpStream) -> io::Result<Option<(Got, bool)>> {
    let first = line(reader)?;
    let mut words = first.split(' ').map(str::to_owned);
    let (Some(method), Some(path), Some(version)) = (words.next(), words.next(), words.next()) else {
        return Ok(None);
    };
    let mut headers = BTreeMap::new();
    while let Some((name, value)) = line(reader)?.split_once(':') {
        headers.insert(name.to_ascii_lowercase(), value.trim().to_owned());
    }
    let says = |name: &str, value: &str| headers.get(name).is_some_and(|it| it.eq_ignore_ascii_case(value));
    if says("expect", "100-continue") {
        writer.write_all(b"HTTP/1.1 100 Continue\r\n\r\n")?;
    }
    let mut body = Vec::new();
    let is_chunked = says("transfer-encoding", "chunked");
    let mut left = headers.get("content-length").map_or(Ok(0), |length| size(length, 10))?;
    loop {
        if is_chunked {
            left = size(line(reader)?.split(';').next().unwrap_or_default(), 16)?;
        }
        if reader.by_ref().take(left).read_to_end(&mut body)? as u64 != left {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        // An empty line follows each chunk, and all of them.
        if is_chunked {
            line(reader)?;
        }
        if !is_chunked || left == 0 {
            break;
        }
    }
    let is_last = says("connection", "close") || version == "HTTP/1.0";
    Ok(Some((Got { at: Instant::now(), method, path, headers, body }, is_last)))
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

    /// Says something, and returns what comes back until a text.
    fn ask(mut stream: &TcpStream, request: &str, until: &str) -> String {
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
    fn a_connection_carries_several_requests_of_any_length() {
        let webhook = Webhook::start();
        let stream = connect(&webhook);
        let chunked =
            "POST /a?b HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n3;x=y\r\nabc\r\n2\r\nde\r\n0\r\n\r\n";
        assert!(ask(&stream, chunked, "ok").starts_with("HTTP/1.1 200 "));
        webhook.answer(503);
        let sized = "PUT /c HTTP/1.1\r\nX-It: Is\r\ncontent-length: 2\r\n\r\nfg";
        assert!(ask(&stream, sized, "\r\n\r\n").starts_with("HTTP/1.1 503 "));
        let got = webhook.got();
        let seen = |got: &Got| (got.path.clone(), String::from_utf8_lossy(&got.body).into_owned());
        assert_eq!(
            got.iter().map(seen).collect::<Vec<_>>(),
            [("/a?b".to_owned(), "abcde".to_owned()), ("/c".to_owned(), "fg".to_owned())]
        );
        assert_eq!(got[1].headers["x-it"], "Is");
    }

    #[test]
    fn one_that_hangs_keeps_what_came_and_ends_when_dropped() {
        let webhook = Webhook::start();
        webhook.hang(true);
        let mut stream = connect(&webhook);
        stream.write_all(b"GET / HTTP/1.1\r\n\r\n").expect("it reads");
        webhook.wait_for("a request", |got| got.method == "GET");
        let addr = webhook.server.addr;
        drop(webhook);
        assert_eq!(stream.read(&mut [0]).unwrap_or(0), 0, "its connections are closed");
        assert!(TcpStream::connect(addr).is_err(), "nobody listens");
    }
}
