//! The access log: one JSON object per line. A slow disk never delays a request.

use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use hyper::header;
use hyper::http::request::Parts;
use serde::Serialize;
use tokio::sync::watch;

use super::connection::Peer;
use super::headers::Origin;

/// The current file and the previous one, in the working directory.
const FILES: [&str; 2] = ["access.log", "access.log.1"];
const MAX_FILE_BYTES: u64 = 64 << 20;
const QUEUE_LINES: usize = 4096;
const MAX_FIELD_CHARS: usize = 1024;
/// How long a lost line is reported.
const PROBLEM_TIME: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct AccessLog {
    lines: SyncSender<Vec<u8>>,
    last_loss: watch::Sender<Option<Loss>>,
}

/// A line that was not written.
#[derive(Debug)]
struct Loss {
    at: Instant,
    cause: String,
}

/// One line of the log. It omits the query, which may contain credentials.
#[derive(Debug, Serialize)]
pub(super) struct Entry {
    time: String,
    client: IpAddr,
    method: String,
    host: String,
    path: String,
    status: u16,
    latency_ms: u128,
    user_agent: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) copy: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) alloc: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) error: Option<String>,
}

impl Entry {
    pub(super) fn new(head: &Parts, peer: &Peer, origin: Option<&Origin>) -> Self {
        let field = |text: &str| text.chars().take(MAX_FIELD_CHARS).collect();
        let user_agent = head.headers.get(header::USER_AGENT).and_then(|value| value.to_str().ok());

        Self {
            time: proto::time::now().to_string(),
            client: origin.map_or(peer.address, |origin| origin.client),
            method: field(head.method.as_str()),
            host: field(origin.map_or("", |origin| &origin.host)),
            path: field(head.uri.path()),
            status: 0,
            latency_ms: 0,
            copy: None,
            alloc: None,
            error: None,
            user_agent: field(user_agent.unwrap_or("")),
        }
    }

    /// Returns the entry of a connection to a TCP route.
    pub(super) fn of_connection(client: IpAddr, route: String) -> Self {
        Self {
            time: proto::time::now().to_string(),
            client,
            method: "CONNECT".to_owned(),
            host: route,
            path: String::new(),
            status: 0,
            latency_ms: 0,
            copy: None,
            alloc: None,
            error: None,
            user_agent: String::new(),
        }
    }
}

impl AccessLog {
    /// Opens both files, because the process cannot open them once it has dropped its privileges.
    pub fn open() -> io::Result<Self> {
        let [current, previous] =
            FILES.map(|name| File::options().create(true).read(true).append(true).mode(0o600).open(name));
        let files = [current?, previous?];

        let (lines, queue) = sync_channel(QUEUE_LINES);
        let last_loss = watch::Sender::default();
        let log = Self { lines, last_loss: last_loss.clone() };

        std::thread::Builder::new().spawn(move || {
            while let Err(error) = write_lines(&queue, &files) {
                last_loss.send_replace(Some(Loss { at: Instant::now(), cause: error.to_string() }));
            }
        })?;
        Ok(log)
    }

    /// Returns a log without files, and the receiver of its lines.
    #[cfg(test)]
    pub(super) fn in_memory() -> (Self, Receiver<Vec<u8>>) {
        let (lines, queue) = sync_channel(QUEUE_LINES);
        (Self { lines, last_loss: watch::Sender::default() }, queue)
    }

    pub(super) fn write(&self, entry: Entry, status: u16, latency: Duration) {
        let entry = Entry { status, latency_ms: latency.as_millis(), ..entry };
        // Strings and numbers always serialize.
        let mut line = serde_json::to_vec(&entry).unwrap_or_default();
        line.push(b'\n');

        if self.lines.try_send(line).is_err() {
            let loss = Loss { at: Instant::now(), cause: "the disk is too slow".to_owned() };
            self.last_loss.send_replace(Some(loss));
        }
    }

    pub(super) fn problem(&self) -> Option<String> {
        let last_loss = self.last_loss.borrow();
        let loss = last_loss.as_ref().filter(|loss| loss.at.elapsed() < PROBLEM_TIME)?;
        Some(format!("the access log of the ingress has lost lines: {}", loss.cause))
    }
}

/// Writes the queued lines in batches, until a write fails or the log is dropped.
fn write_lines(queue: &Receiver<Vec<u8>>, files: &[File; 2]) -> io::Result<()> {
    let [mut current, mut previous] = files.each_ref();
    for mut batch in queue {
        for line in queue.try_iter().take(QUEUE_LINES) {
            batch.extend(line);
        }

        // The rotation copies, because the process can no longer rename or create files.
        if current.metadata()?.len() > MAX_FILE_BYTES {
            previous.set_len(0)?;
            current.rewind()?;
            io::copy(&mut current, &mut previous)?;
            current.set_len(0)?;
        }
        current.write_all(&batch)?;
    }
    Ok(())
}
