//! A minimal HTTP/1.0 client with one connection per request. HTTP/1.0 avoids chunked encoding: the response
//! ends when the connection closes.

use std::io::{Read, Write};
use std::time::Duration;

/// The timeout for each read and write.
const IO_TIMEOUT: Duration = Duration::from_secs(60);

/// A socket that supports timeouts.
pub trait Stream: Read + Write {
    /// Sets the read and write timeouts.
    ///
    /// # Errors
    /// If the socket option cannot be set.
    fn set_timeouts(&self, timeout: Duration) -> std::io::Result<()>;
}

impl Stream for std::os::unix::net::UnixStream {
    fn set_timeouts(&self, timeout: Duration) -> std::io::Result<()> {
        self.set_read_timeout(Some(timeout))?;
        self.set_write_timeout(Some(timeout))
    }
}

impl Stream for std::net::TcpStream {
    fn set_timeouts(&self, timeout: Duration) -> std::io::Result<()> {
        self.set_read_timeout(Some(timeout))?;
        self.set_write_timeout(Some(timeout))
    }
}

/// Sends a request with extra headers, such as `Content-Type: text/plain`, and returns the response body.
///
/// # Errors
/// On an I/O error or a status other than 2xx.
pub fn call(
    mut stream: impl Stream,
    request: &str,
    headers: &[&str],
    body: &[u8],
) -> Result<Vec<u8>, String> {
    let failed = |error: std::io::Error| format!("{request}: {error}");
    stream.set_timeouts(IO_TIMEOUT).map_err(failed)?;
    let mut head = format!("{request} HTTP/1.0\r\nHost: peer\r\nContent-Length: {}\r\n", body.len());
    for line in headers {
        head.extend([*line, "\r\n"]);
    }
    head.push_str("\r\n");

    // Docker resets the connection if a body that it does not need arrives late, although it has executed the request.
    stream.write_all(&[head.as_bytes(), body].concat()).map_err(failed)?;

    let mut response = Vec::new();
    stream.read_to_end(&mut response).map_err(failed)?;
    let end = response.windows(4).position(|window| window == b"\r\n\r\n");
    let body = response.split_off(end.map_or(response.len(), |end| end + 4));
    let head = String::from_utf8_lossy(&response);
    if head.split(' ').nth(1).is_some_and(|code| code.starts_with('2')) {
        return Ok(body);
    }
    let first = head.lines().next().unwrap_or_default();
    Err(format!("{request}: {first}: {}", String::from_utf8_lossy(&body)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;

    fn call_with_response(response: &'static [u8]) -> Result<Vec<u8>, String> {
        let (ours, mut theirs) = UnixStream::pair().expect("two ends");
        let daemon = std::thread::spawn(move || {
            let mut request = [0; 512];
            let read = theirs.read(&mut request).expect("a request");
            theirs.write_all(response).expect("a reader");
            String::from_utf8_lossy(&request[..read]).into_owned()
        });
        let result = call(ours, "POST /x", &["Content-Type: text/plain"], b"");
        assert!(daemon.join().expect("the server thread finishes").starts_with("POST /x HTTP/1.0\r\n"));
        result
    }

    #[test]
    fn non_success_status_is_an_error() {
        assert_eq!(call_with_response(b"HTTP/1.0 201 Created\r\nA: b\r\n\r\n{}"), Ok(b"{}".to_vec()));
        let refused = call_with_response(b"HTTP/1.0 409 Conflict\r\n\r\nin use").expect_err("a conflict");
        assert!(refused.contains("409") && refused.contains("in use"), "{refused}");
        assert!(call_with_response(b"").is_err(), "an empty response is an error");
    }
}
