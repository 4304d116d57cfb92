//! A minimal HTTP/1.1 client: one request per connection, with an overall timeout.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use serde_json::Value;

/// An HTTP response.
#[derive(Clone, Debug)]
pub struct Response {
    pub status: u16,
    pub body: String,
}

impl Response {
    /// Parses the body as JSON. Returns `Null` if the body is not valid JSON.
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or(Value::Null)
    }
}

/// Sends `METHOD /path` with a bearer token and a JSON body, either of which may be empty, and reads the
/// response.
///
/// # Errors
/// If the connection fails, the response is incomplete, or the exchange exceeds `timeout`.
pub fn request(
    addr: &str,
    request: &str,
    token: &str,
    body: &str,
    timeout: Duration,
) -> io::Result<Response> {
    let bearer = if token.is_empty() { String::new() } else { format!("Authorization: Bearer {token}\r\n") };
    let head = format!(
        "{request} HTTP/1.1\r\nHost: {addr}\r\nConnection: close\r\n{bearer}Content-Type: application/json\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    exchange(addr, &(head + body), timeout)
}

/// Sends `GET /` with the given `Host` header, and returns the page without its final newline.
///
/// # Errors
/// If the request fails, takes more than 10 seconds, or returns a status other than 200.
pub fn page(addr: &str, host: &str) -> Result<String, String> {
    let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    match exchange(addr, &request, Duration::from_secs(10)).map_err(|error| error.to_string())? {
        Response { status: 200, body } => Ok(body.trim_end().to_owned()),
        Response { status, .. } => Err(format!("status {status}")),
    }
}

fn exchange(addr: &str, request: &str, timeout: Duration) -> io::Result<Response> {
    let end = Instant::now() + timeout;
    let to = addr.parse().map_err(io::Error::other)?;
    let mut stream = TcpStream::connect_timeout(&to, timeout)?;
    stream.set_write_timeout(Some(timeout))?;
    stream.write_all(request.as_bytes())?;
    let mut bytes = Vec::new();
    let mut buffer = [0; 16 << 10];
    // chromedriver keeps the connection open after its response.
    while body_range(&bytes).is_none_or(|body| body.end > bytes.len()) {
        let remaining = end.checked_duration_since(Instant::now()).filter(|remaining| !remaining.is_zero());
        stream.set_read_timeout(Some(remaining.ok_or(io::ErrorKind::TimedOut)?))?;
        match stream.read(&mut buffer) {
            Ok(0) => break,
            Ok(count) => bytes.extend_from_slice(&buffer[..count]),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                return Err(io::ErrorKind::TimedOut.into());
            }
            Err(error) => return Err(error),
        }
    }
    parse(&bytes)
}

/// Returns the position of the body, once the headers are complete and state its length.
fn body_range(bytes: &[u8]) -> Option<std::ops::Range<usize>> {
    let start = bytes.windows(4).position(|it| it == b"\r\n\r\n")? + 4;
    let length = String::from_utf8_lossy(&bytes[..start]).lines().find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse::<usize>().ok())?
    })?;
    Some(start..start + length)
}

fn parse(bytes: &[u8]) -> io::Result<Response> {
    let text = String::from_utf8_lossy(bytes);
    let truncated = || io::Error::new(io::ErrorKind::UnexpectedEof, format!("incomplete response: {text}"));
    let status = text.get(9..12).and_then(|status| status.parse().ok()).ok_or_else(truncated)?;
    let body = body_range(bytes).and_then(|body| bytes.get(body)).ok_or_else(truncated)?;
    Ok(Response { status, body: String::from_utf8_lossy(body).into_owned() })
}
