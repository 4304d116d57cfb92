//! The process driver, a client of the executor.
//!
//! One tokio task owns the connection. After a reconnect the executor resends exits, and the driver retries
//! pending requests. Signals are not retried because they could be delivered twice; they fail with
//! [`Unavailable`].

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::BytesMut;
use client_core::oom::AttemptKills;
use executor::protocol::frame::FRAME_BYTES_MAX;
use executor::protocol::{self, Hello, Request, RequestBody, Response, ResponseBody, VERSION, frame};
use executor::{Connector, with_short_path};
use prost::Message as _;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout_at};

use super::convert::{to_attempt_kills, to_start_request};
use super::exits::{ExitQueue, ExitStream};
use super::{
    AttemptId, AttemptInfo, AttemptState, Driver, Reply, StartFailure, StartSpec, Started, Unavailable, Usage,
};
use crate::drivers::RefusalKind;
use crate::node::problems::Conditions;

/// How long a request waits for a connection to the executor before it fails.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Capacity of the queue of requests to the executor. Callers wait when it is full.
const REQUEST_QUEUE: usize = 256;

const RETRY_MIN: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Status {
    Connected {
        executor_pid: u32,
        /// Number of executors that have died under the current reaper.
        deaths: u32,
    },
    /// Not connected. The driver keeps retrying. If the reaper is alive, it restarts the executor within
    /// milliseconds. Otherwise only a new agent process can start one.
    Unavailable {
        /// The error of the last connection attempt.
        message: String,
    },
}

/// The process driver. Dropping it and its [externals](Self::externals) closes the connection but does not
/// affect any task.
#[derive(Clone, Debug)]
pub struct ProcessDriver {
    requests: mpsc::Sender<Call>,
    exits: ExitQueues,
    status: watch::Receiver<Status>,
    responses: Arc<AtomicU64>,
    /// Whether this handle covers externally started processes instead of the executor's own.
    externals: bool,
    /// The executor's data directory and name, if they are known.
    pub(super) owner: Option<(PathBuf, String)>,
    conditions: Conditions,
}

/// Separate exit queues for processes that the executor started and for external processes that it
/// supervises.
#[derive(Debug, Clone, Default)]
struct ExitQueues {
    own: ExitQueue,
    externals: ExitQueue,
}

impl ExitQueues {
    const fn queue(&self, externals: bool) -> &ExitQueue {
        if externals { &self.externals } else { &self.own }
    }
}

#[derive(Debug)]
struct Call {
    request: RequestBody,
    /// Whether the request may be resent after a reconnect.
    idempotent: bool,
    reply: oneshot::Sender<Result<ResponseBody, Unavailable>>,
}

impl ProcessDriver {
    /// Creates a driver for the executor of `connector`. Must be called within a tokio runtime.
    pub fn new(connector: &Connector) -> ProcessDriver {
        let owner = connector.socket.parent().map(|dir| (dir.to_owned(), connector.name.clone()));
        ProcessDriver { owner, ..ProcessDriver::at(connector.socket.clone()) }
    }

    /// Creates a driver for the executor at `socket`, which does not have to be running yet.
    pub fn at(socket: PathBuf) -> ProcessDriver {
        let (requests, queue) = mpsc::channel(REQUEST_QUEUE);
        let exits = ExitQueues::default();
        let (status, status_rx) = watch::channel(Status::Unavailable { message: "not connected yet".into() });
        let responses = Arc::<AtomicU64>::default();
        let worker = Worker {
            socket,
            queue,
            exits: exits.clone(),
            status,
            responses: responses.clone(),
            pending: HashMap::new(),
            next_seq: 1,
        };
        tokio::spawn(worker.run());
        ProcessDriver {
            requests,
            exits,
            status: status_rx,
            responses,
            externals: false,
            owner: None,
            conditions: Conditions::default(),
        }
    }

    /// Returns a handle on the same connection for main processes that were started externally. Add processes
    /// with `send_start` instead of `start`.
    ///
    /// An exit cause only reflects the executor's own actions. [`super::ExitCause::Lost`] means that it took
    /// none.
    pub fn externals(&self) -> ProcessDriver {
        ProcessDriver { externals: true, ..self.clone() }
    }

    /// Returns how many requests the executor has answered, including those that had already timed out.
    pub(super) fn responses(&self) -> u64 {
        self.responses.load(Ordering::Relaxed)
    }

    /// Lists the attempts of process tasks, even on the handle for containers.
    pub(super) async fn list_processes(&self) -> Result<Vec<AttemptInfo>, Unavailable> {
        let items = self.items(false).await?.into_iter().filter(|item| !item.external);
        Ok(items.map(|item| self.attempt_info(item)).collect())
    }

    /// Asks the executor to start a process, or to supervise the running one in `start.external`: to signal, stop
    /// and fence it, and to detect its exit. The latter fails if the process has already exited.
    pub(super) async fn send_start(&self, start: protocol::Start) -> Reply<Started, StartFailure> {
        match self.call(RequestBody::Start(Box::new(start)), true).await? {
            ResponseBody::Started(started) => {
                Ok(Ok(Started { pid: started.pid, started_at_ms: started.at_wall_ms }))
            }
            ResponseBody::StartFailed(failed) => Ok(Err(StartFailure {
                job_fault: failed.job_fault,
                step: failed.step,
                errno: (failed.errno != 0).then_some(failed.errno),
                message: failed.message,
            })),
            ResponseBody::Refused(refused) => {
                let job_fault = refused.kind() == RefusalKind::Invalid;
                Ok(Err(StartFailure { job_fault, ..StartFailure::of_node("executor", refused.message) }))
            }
            other => Err(unexpected(&other)),
        }
    }

    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }

    async fn call(&self, request: RequestBody, idempotent: bool) -> Result<ResponseBody, Unavailable> {
        let until = Instant::now() + CONNECT_TIMEOUT;
        let (reply, response) = oneshot::channel();
        let timed_out = |_| Unavailable { message: format!("timed out after {CONNECT_TIMEOUT:?}") };
        let closed = || Unavailable { message: "the driver was shut down".into() };
        timeout_at(until, self.requests.send(Call { request, idempotent, reply }))
            .await
            .map_err(timed_out)?
            .map_err(|_| closed())?;
        timeout_at(until, response).await.map_err(timed_out)?.map_err(|_| closed())?
    }

    async fn command(&self, request: RequestBody, idempotent: bool) -> Reply<()> {
        match self.call(request, idempotent).await? {
            ResponseBody::Done(_) => Ok(Ok(())),
            ResponseBody::Refused(refused) => Ok(Err(refused.into())),
            other => Err(unexpected(&other)),
        }
    }
}

#[async_trait]
impl Driver for ProcessDriver {
    async fn start(&self, spec: StartSpec) -> Reply<Started, StartFailure> {
        let start = match to_start_request(spec) {
            Ok(start) => start,
            Err(failure) => return Ok(Err(failure)),
        };
        if start.encoded_len() > FRAME_BYTES_MAX / 2 {
            let failure =
                StartFailure::of_node("args", "arguments and environment exceed the kernel's size limit");
            return Ok(Err(StartFailure { errno: Some(libc::E2BIG), job_fault: true, ..failure }));
        }
        self.send_start(start).await
    }

    async fn signal(&self, id: AttemptId, signal: i32) -> Reply<()> {
        self.command(RequestBody::Signal(protocol::Signal { id, signal }), false).await
    }

    async fn stop(&self, id: AttemptId, signal: i32, timeout: Duration) -> Reply<()> {
        let timeout_ms = timeout.as_millis() as u64;
        self.command(RequestBody::Stop(protocol::Stop { id, signal, timeout_ms }), true).await
    }

    async fn list(&self) -> Result<Vec<AttemptInfo>, Unavailable> {
        let items = self.items(false).await?.into_iter().filter(|item| item.external == self.externals);
        Ok(items.map(|item| self.attempt_info(item)).collect())
    }

    async fn oom_kills(&self) -> Result<Vec<(AttemptId, AttemptKills)>, Unavailable> {
        let of_item = |item: protocol::Item| Some((item.id, to_attempt_kills(item.oom_kills?)));
        Ok(self.items(true).await?.into_iter().filter_map(of_item).collect())
    }

    fn conditions(&self) -> Conditions {
        self.conditions.clone()
    }

    async fn monitor(&self) -> ! {
        super::monitor::run(self).await
    }

    fn executor(&self) -> Option<(PathBuf, String)> {
        self.owner.clone()
    }

    fn exits(&self) -> ExitStream {
        self.exits.queue(self.externals).subscribe()
    }

    async fn collect(&self, id: AttemptId) -> Reply<()> {
        let collect = protocol::Collect { id: id.clone() };
        let reply = self.command(RequestBody::Collect(collect), true).await?;
        if reply.is_ok() {
            self.exits.queue(self.externals).remove(&id);
        }
        Ok(reply)
    }

    async fn set_deadline(&self, id: AttemptId, boot_ms: Option<u64>) -> Reply<()> {
        let fence = protocol::SetDeadline { id, boot_ms: boot_ms.unwrap_or(0) };
        self.command(RequestBody::SetDeadline(fence), true).await
    }

    async fn stats(&self, id: AttemptId) -> Reply<Usage> {
        match self.call(RequestBody::Stats(protocol::Stats { id }), true).await? {
            ResponseBody::Usage(usage) => Ok(Ok(usage)),
            ResponseBody::Refused(refused) => Ok(Err(refused.into())),
            other => Err(unexpected(&other)),
        }
    }
}

impl ProcessDriver {
    /// Lists processes and containers. See [`protocol::List::only_affected`].
    pub(super) async fn items(&self, only_affected: bool) -> Result<Vec<protocol::Item>, Unavailable> {
        let (mut items, mut after) = (Vec::new(), 0);
        loop {
            let response =
                self.call(RequestBody::List(protocol::List { after, only_affected }), true).await?;
            let ResponseBody::Listing(page) = response else { return Err(unexpected(&response)) };
            items.extend(page.items);
            if page.next == 0 {
                return Ok(items);
            }
            after = page.next;
        }
    }

    fn attempt_info(&self, item: protocol::Item) -> AttemptInfo {
        let id = item.id;
        let state = match item.exit {
            None => AttemptState::Running { stopping: item.stopping },
            // Prefer the exit from the event stream, which includes the output tail.
            Some(exit) => {
                let queued = self.exits.queue(self.externals).get(&id);
                AttemptState::Exited(Box::new(queued.unwrap_or_else(|| exit.into())))
            }
        };
        AttemptInfo { id, pid: item.pid, started_at_ms: item.started_wall_ms, state }
    }
}

/// The background task that owns the connection.
struct Worker {
    socket: PathBuf,
    queue: mpsc::Receiver<Call>,
    exits: ExitQueues,
    status: watch::Sender<Status>,
    responses: Arc<AtomicU64>,
    /// Requests awaiting a response, limited to `REQUEST_QUEUE`.
    pending: HashMap<u64, Call>,
    next_seq: u64,
}

impl Worker {
    async fn run(mut self) {
        let mut backoff = RETRY_MIN;
        loop {
            match self.connect().await {
                Ok((stream, buffer)) => {
                    backoff = RETRY_MIN;
                    let Err(error) = self.serve(stream, buffer).await else { return };
                    self.status.send_replace(Status::Unavailable { message: error.to_string() });
                    self.fail_non_idempotent();
                }
                Err(error) => {
                    self.status.send_replace(Status::Unavailable { message: error.to_string() });
                    self.pending.retain(|_, call| !call.reply.is_closed());
                    if self.queue.is_closed() {
                        return;
                    }
                    tokio::time::sleep(backoff).await;
                    backoff = (backoff * 2).min(RETRY_MAX);
                }
            }
        }
    }

    async fn connect(&mut self) -> io::Result<(UnixStream, BytesMut)> {
        let mut stream = connect(&self.socket).await?;
        let hello = RequestBody::Hello(Hello { version: VERSION, watch: true });
        stream.write_all(&encode(1, &hello)?).await?;
        let mut buffer = BytesMut::new();
        let frame = loop {
            match frame::decode::<Response>(&mut buffer).map_err(io::Error::other)? {
                Some(frame) => break frame,
                None if stream.read_buf(&mut buffer).await? == 0 => {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                None => {}
            }
        };
        let Some(ResponseBody::Welcome(welcome)) = frame.body else {
            return Err(io::Error::other("unexpected handshake response"));
        };
        self.status
            .send_replace(Status::Connected { executor_pid: welcome.executor_pid, deaths: welcome.crashes });
        Ok((stream, buffer))
    }

    /// Serves one connection. Returns `Ok` when the driver is dropped, and an error when the connection
    /// breaks.
    async fn serve(&mut self, stream: UnixStream, mut buffer: BytesMut) -> io::Result<()> {
        let (mut reader, mut writer) = stream.into_split();
        let mut out = Vec::new();
        for (seq, call) in std::mem::take(&mut self.pending) {
            self.send(seq, call, &mut out);
        }
        loop {
            while let Some(frame) = frame::decode::<Response>(&mut buffer).map_err(io::Error::other)? {
                self.handle_response(frame);
            }
            let may_take = self.pending.len() < REQUEST_QUEUE && out.is_empty();
            tokio::select! {
                // Keep reading while a write is pending, or both sides could deadlock.
                written = writer.write(&out), if !out.is_empty() => {
                    out.drain(..written?);
                }
                read = reader.read_buf(&mut buffer) => {
                    if read? == 0 {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                }
                call = self.queue.recv(), if may_take => {
                    let Some(call) = call else { return Ok(()) };
                    self.enqueue(call, &mut out);
                    while out.len() < 64 << 10 && self.pending.len() < REQUEST_QUEUE {
                        let Ok(call) = self.queue.try_recv() else { break };
                        self.enqueue(call, &mut out);
                    }
                }
            }
        }
    }

    /// Fails the pending requests that may have been delivered and are unsafe to resend.
    fn fail_non_idempotent(&mut self) {
        for (_, call) in self.pending.extract_if(|_, call| !call.idempotent) {
            let message = "lost the connection to the executor".into();
            let _ = call.reply.send(Err(Unavailable { message }));
        }
    }

    fn enqueue(&mut self, call: Call, out: &mut Vec<u8>) {
        self.pending.retain(|_, call| !call.reply.is_closed());
        let seq = self.next_seq;
        self.next_seq += 1;
        self.send(seq, call, out);
    }

    fn send(&mut self, seq: u64, call: Call, out: &mut Vec<u8>) {
        match encode(seq, &call.request) {
            Ok(bytes) => {
                out.extend(bytes);
                self.pending.insert(seq, call);
            }
            Err(error) => drop(call.reply.send(Err(Unavailable { message: error.to_string() }))),
        }
    }

    fn handle_response(&mut self, frame: Response) {
        match frame.body {
            Some(ResponseBody::Exited(exit)) => self.exits.queue(exit.external).put(exit.into()),
            Some(response) => {
                self.responses.fetch_add(1, Ordering::Relaxed);
                if let Some(call) = self.pending.remove(&frame.seq) {
                    // The caller may have timed out.
                    let _ = call.reply.send(Ok(response));
                }
            }
            None => {}
        }
    }
}

async fn connect(socket: &Path) -> io::Result<UnixStream> {
    // Connecting to a Unix socket only blocks if the backlog is full, so a synchronous call is acceptable.
    // `with_short_path` cannot take an async closure.
    let stream = with_short_path(socket, |path| std::os::unix::net::UnixStream::connect(path))?;
    stream.set_nonblocking(true)?;
    UnixStream::from_std(stream)
}

fn encode(seq: u64, request: &RequestBody) -> io::Result<Vec<u8>> {
    let mut out = Vec::new();
    frame::encode(&Request { seq, body: Some(request.clone()) }, &mut out).map_err(io::Error::other)?;
    Ok(out)
}

fn unexpected(response: &ResponseBody) -> Unavailable {
    Unavailable { message: format!("unexpected response from the executor: {response:?}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_time_out_without_executor_and_status_has_cause() {
        let driver = ProcessDriver::at("/nonexistent/executor.sock".into());
        let started_at = Instant::now();
        driver.list().await.expect_err("no executor is running");
        assert!(started_at.elapsed() >= CONNECT_TIMEOUT);
        let Status::Unavailable { message } = driver.status().borrow().clone() else {
            panic!("expected an unavailable status")
        };
        assert!(message.contains("No such file"), "{message}");
    }

    #[tokio::test]
    async fn oversized_start_fails_without_contacting_executor() {
        let driver = ProcessDriver::at("/nonexistent/executor.sock".into());
        let id = AttemptId { alloc: 1, task: "web".into(), attempt: 1 };
        let mut spec = StartSpec::new(id, "/bin/true", "/logs");
        spec.args = vec!["x".repeat(3 << 20)];
        let failure =
            driver.start(spec).await.expect("the driver responds by itself").expect_err("too large");
        assert_eq!(
            (failure.step.as_str(), failure.errno, failure.job_fault),
            ("args", Some(libc::E2BIG), true)
        );
    }
}
