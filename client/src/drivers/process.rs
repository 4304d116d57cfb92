//! The process driver, a client of the executor.
//!
//! One tokio task owns the connection. After a reconnect the executor resends exits, and the driver retries
//! pending requests. Signals are not retried because they could be delivered twice; they fail with [`Gone`].

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::BytesMut;
use executor::protocol::frame::FRAME_BYTES_MAX;
use executor::protocol::{self, Answer, Ask, Hello, Request, Say, VERSION, frame};
use executor::{Connector, with_short_path};
use prost::Message as _;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout_at};

use super::convert::message_of;
use super::exits::{Ends, ExitQueue};
use super::{
    AttemptId, BoxFuture, Driver, Gone, Known, KnownState, Reply, StartFailure, StartSpec, Started, Usage,
};

/// How long a request waits for a connection to the executor before it fails.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Capacity of the queue of requests to the executor. Callers wait when it is full.
const REQUEST_QUEUE: usize = 256;

/// The pauses between two tries to reach the executor.
const RETRY_MIN: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_millis(500);

/// Whether the executor can be reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Status {
    /// Connected to the executor with this process id.
    Connected {
        /// The executor's process.
        executor_pid: u32,
        /// How many executors died under its guard.
        deaths: u32,
    },
    /// Not connected; the driver goes on trying. An executor whose guard lives is back within milliseconds; one that stays away
    /// can only be made anew by a new agent process.
    Away {
        /// What the last try met.
        why: String,
    },
}

/// The driver. Dropping it and its [externals](Self::externals) closes the connection and touches no task.
#[derive(Debug)]
pub struct Processes {
    requests: mpsc::Sender<Call>,
    boards: Boards,
    status: watch::Receiver<Status>,
    /// Whether this is the view of what others have started.
    externals: bool,
}

/// Ends of what the executor started, and of what it only took in.
#[derive(Debug, Clone, Default)]
struct Boards {
    own: ExitQueue,
    externals: ExitQueue,
}

impl Boards {
    const fn of(&self, externals: bool) -> &ExitQueue {
        if externals { &self.externals } else { &self.own }
    }
}

#[derive(Debug)]
struct Call {
    ask: Ask,
    /// Whether it may be sent again on another connection.
    repeatable: bool,
    reply: oneshot::Sender<Result<Say, Gone>>,
}

impl Processes {
    /// Talks to the executor that `connector` names. Must be called within a tokio runtime.
    pub fn new(connector: &Connector) -> Processes {
        Processes::at(connector.socket.clone())
    }

    /// Talks to whichever executor serves `socket`, now or later.
    pub fn at(socket: PathBuf) -> Processes {
        let (requests, queue) = mpsc::channel(REQUEST_QUEUE);
        let boards = Boards::default();
        let (status, watched) = watch::channel(Status::Away { why: "not tried yet".into() });
        let worker =
            Worker { socket, queue, boards: boards.clone(), status, waiting: HashMap::new(), next_seq: 1 };
        tokio::spawn(worker.run());
        Processes { requests, boards, status: watched, externals: false }
    }

    /// Returns the other half of what the executor holds, on the same connection: main processes that somebody else has started. A start is
    /// refused there, see [`Self::take_in`]; the cause of an end says only what the executor did, [`super::EndCause::Lost`] being nothing.
    pub fn externals(&self) -> Processes {
        let (requests, boards, status) = (self.requests.clone(), self.boards.clone(), self.status.clone());
        Processes { requests, boards, status, externals: true }
    }

    /// Has the executor look after a process that runs: its signals, its stop, its fence, and its end.
    ///
    /// # Errors
    /// When the process has exited.
    pub async fn take_in(&self, start: protocol::Start) -> Reply<Started, StartFailure> {
        self.begin(start).await
    }

    async fn begin(&self, start: protocol::Start) -> Reply<Started, StartFailure> {
        match self.call(Ask::Start(Box::new(start)), true).await? {
            Say::Started(started) => Ok(Ok(Started { pid: started.pid, started_at_ms: started.at_wall_ms })),
            Say::StartFailed(failed) => Ok(Err(StartFailure {
                step: failed.step,
                errno: (failed.errno != 0).then_some(failed.errno),
                message: failed.message,
                hopeless: failed.hopeless,
            })),
            Say::Refused(refused) => Ok(Err(StartFailure {
                step: "keeper".into(),
                errno: None,
                hopeless: refused.kind == "invalid",
                message: format!("keeper: {}", refused.message),
            })),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the state of the connection, to be watched.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }

    async fn call(&self, ask: Ask, repeatable: bool) -> Result<Say, Gone> {
        let until = Instant::now() + CONNECT_TIMEOUT;
        let (reply, answer) = oneshot::channel();
        let late = |_| Gone { why: format!("no answer within {CONNECT_TIMEOUT:?}") };
        let closed = || Gone { why: "the driver was shut down".into() };
        timeout_at(until, self.requests.send(Call { ask, repeatable, reply }))
            .await
            .map_err(late)?
            .map_err(|_| closed())?;
        timeout_at(until, answer).await.map_err(late)?.map_err(|_| closed())?
    }

    async fn order(&self, ask: Ask, repeatable: bool) -> Reply<()> {
        match self.call(ask, repeatable).await? {
            Say::Done(_) => Ok(Ok(())),
            Say::Refused(refused) => Ok(Err(refused.into())),
            other => Err(unexpected(&other)),
        }
    }
}

impl Driver for Processes {
    fn start(&self, spec: StartSpec) -> BoxFuture<'_, Reply<Started, StartFailure>> {
        Box::pin(async move {
            let start = match message_of(spec) {
                Ok(start) => start,
                Err(failure) => return Ok(Err(failure)),
            };
            if start.encoded_len() > FRAME_BYTES_MAX / 2 {
                return Ok(Err(StartFailure {
                    step: "args".into(),
                    errno: Some(libc::E2BIG),
                    message: "args: arguments and environment are larger than the kernel takes".into(),
                    hopeless: true,
                }));
            }
            self.begin(start).await
        })
    }

    fn signal(&self, id: AttemptId, signal: i32) -> BoxFuture<'_, Reply<()>> {
        Box::pin(self.order(Ask::Signal(protocol::Signal { id: id.into(), signal }), false))
    }

    fn stop(&self, id: AttemptId, signal: i32, timeout: Duration) -> BoxFuture<'_, Reply<()>> {
        let timeout_ms = timeout.as_millis() as u64;
        Box::pin(self.order(Ask::Stop(protocol::Stop { id: id.into(), signal, timeout_ms }), true))
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<Known>, Gone>> {
        Box::pin(async move {
            let mut known = Vec::new();
            let mut after = 0;
            loop {
                match self.call(Ask::List(protocol::List { after }), true).await? {
                    Say::Listing(page) => {
                        let mine = page.items.into_iter().filter(|item| item.external == self.externals);
                        known.extend(mine.map(|item| self.known(item)));
                        if page.next == 0 {
                            return Ok(known);
                        }
                        after = page.next;
                    }
                    other => return Err(unexpected(&other)),
                }
            }
        })
    }

    fn ends(&self) -> Ends {
        self.boards.of(self.externals).subscribe()
    }

    fn collect(&self, id: AttemptId) -> BoxFuture<'_, Reply<()>> {
        Box::pin(async move {
            let reply = self.order(Ask::Collect(protocol::Collect { id: id.clone().into() }), true).await?;
            if reply.is_ok() {
                self.boards.of(self.externals).remove(&id);
            }
            Ok(reply)
        })
    }

    fn set_deadline(&self, id: AttemptId, boot_ms: Option<u64>) -> BoxFuture<'_, Reply<()>> {
        let fence = protocol::SetDeadline { id: id.into(), boot_ms: boot_ms.unwrap_or(0) };
        Box::pin(self.order(Ask::SetDeadline(fence), true))
    }

    fn stats(&self, id: AttemptId) -> BoxFuture<'_, Reply<Usage>> {
        Box::pin(async move {
            match self.call(Ask::Stats(protocol::Stats { id: id.into() }), true).await? {
                Say::Usage(usage) => Ok(Ok(usage.into())),
                Say::Refused(refused) => Ok(Err(refused.into())),
                other => Err(unexpected(&other)),
            }
        })
    }
}

impl Processes {
    fn known(&self, item: protocol::Item) -> Known {
        let id = AttemptId::from(item.id);
        let state = match item.ended {
            None => KnownState::Running { stopping: item.stopping },
            // The pushed one has the tail.
            Some(ended) => {
                let told = self.boards.of(self.externals).get(&id);
                KnownState::Ended(Box::new(told.unwrap_or_else(|| ended.into())))
            }
        };
        Known { id, pid: item.pid, started_at_ms: item.started_wall_ms, state }
    }
}

/// Owns the connection.
struct Worker {
    socket: PathBuf,
    queue: mpsc::Receiver<Call>,
    boards: Boards,
    status: watch::Sender<Status>,
    /// Sent and not answered, bounded like the queue.
    waiting: HashMap<u64, Call>,
    next_seq: u64,
}

impl Worker {
    async fn run(mut self) {
        let mut pause = RETRY_MIN;
        loop {
            match self.connect().await {
                Ok((stream, buffer)) => {
                    pause = RETRY_MIN;
                    let Err(error) = self.serve(stream, buffer).await else { return };
                    self.status.send_replace(Status::Away { why: error.to_string() });
                    self.give_up_unrepeatable();
                }
                Err(error) => {
                    self.status.send_replace(Status::Away { why: error.to_string() });
                    self.waiting.retain(|_, call| !call.reply.is_closed());
                    if self.queue.is_closed() {
                        return;
                    }
                    tokio::time::sleep(pause).await;
                    pause = (pause * 2).min(RETRY_MAX);
                }
            }
        }
    }

    /// Connects and greets.
    async fn connect(&mut self) -> io::Result<(UnixStream, BytesMut)> {
        let mut stream = connect(&self.socket).await?;
        let hello = Ask::Hello(Hello { version: VERSION, watch: true });
        stream.write_all(&encode(1, &hello)?).await?;
        let mut buffer = BytesMut::new();
        let answer = loop {
            match frame::decode::<Answer>(&mut buffer).map_err(io::Error::other)? {
                Some(answer) => break answer,
                None if stream.read_buf(&mut buffer).await? == 0 => {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                None => {}
            }
        };
        let Some(Say::Welcome(welcome)) = answer.say else { return Err(io::Error::other("no welcome")) };
        if welcome.version != VERSION {
            return Err(io::Error::other(format!("the keeper speaks protocol {}", welcome.version)));
        }
        self.status
            .send_replace(Status::Connected { executor_pid: welcome.executor_pid, deaths: welcome.deaths });
        Ok((stream, buffer))
    }

    /// Serves one connection. Returns when the driver was dropped, fails when the connection breaks.
    async fn serve(&mut self, stream: UnixStream, mut buffer: BytesMut) -> io::Result<()> {
        let (mut reader, mut writer) = stream.into_split();
        let mut out = Vec::new();
        for (seq, call) in std::mem::take(&mut self.waiting) {
            self.send(seq, call, &mut out);
        }
        loop {
            while let Some(answer) = frame::decode::<Answer>(&mut buffer).map_err(io::Error::other)? {
                self.hear(answer);
            }
            let may_take = self.waiting.len() < REQUEST_QUEUE && out.is_empty();
            tokio::select! {
                // A write must not keep answers from being read, or both sides could wait for each other.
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
                    self.take(call, &mut out);
                    while out.len() < 64 << 10 && self.waiting.len() < REQUEST_QUEUE {
                        let Ok(call) = self.queue.try_recv() else { break };
                        self.take(call, &mut out);
                    }
                }
            }
        }
    }

    /// Answers those calls whose first sending may have arrived and whose second would do harm.
    fn give_up_unrepeatable(&mut self) {
        let (kept, lost) = self.waiting.drain().partition(|(_, call)| call.repeatable);
        self.waiting = kept;
        let lost: HashMap<u64, Call> = lost;
        for call in lost.into_values() {
            let _ = call.reply.send(Err(Gone { why: "the connection to the keeper broke".into() }));
        }
    }

    fn take(&mut self, call: Call, out: &mut Vec<u8>) {
        self.waiting.retain(|_, call| !call.reply.is_closed());
        let seq = self.next_seq;
        self.next_seq += 1;
        self.send(seq, call, out);
    }

    fn send(&mut self, seq: u64, call: Call, out: &mut Vec<u8>) {
        match encode(seq, &call.ask) {
            Ok(bytes) => {
                out.extend(bytes);
                self.waiting.insert(seq, call);
            }
            Err(error) => drop(call.reply.send(Err(Gone { why: error.to_string() }))),
        }
    }

    fn hear(&mut self, answer: Answer) {
        match answer.say {
            Some(Say::Ended(ended)) => self.boards.of(ended.external).put(ended.into()),
            Some(say) => {
                if let Some(call) = self.waiting.remove(&answer.seq) {
                    // The caller may have given up.
                    let _ = call.reply.send(Ok(say));
                }
            }
            None => {}
        }
    }
}

async fn connect(socket: &Path) -> io::Result<UnixStream> {
    // Connecting to a local socket does not wait unless the backlog is full, so that the open directory may be kept in a
    // closure that cannot be async.
    let stream = with_short_path(socket, |path| std::os::unix::net::UnixStream::connect(path))?;
    stream.set_nonblocking(true)?;
    UnixStream::from_std(stream)
}

fn encode(seq: u64, ask: &Ask) -> io::Result<Vec<u8>> {
    let mut out = Vec::new();
    frame::encode(&Request { seq, ask: Some(ask.clone()) }, &mut out).map_err(io::Error::other)?;
    Ok(out)
}

fn unexpected(say: &Say) -> Gone {
    Gone { why: format!("the keeper answered something else: {say:?}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn without_an_executor_nobody_answers_and_the_status_says_why() {
        let driver = Processes::at("/nonexistent/keeper.sock".into());
        let begun = Instant::now();
        driver.list().await.expect_err("there is no keeper");
        assert!(begun.elapsed() >= CONNECT_TIMEOUT);
        let Status::Away { why } = driver.status().borrow().clone() else { panic!("it cannot be connected") };
        assert!(why.contains("No such file"), "{why}");
    }

    #[tokio::test]
    async fn a_start_that_no_frame_can_carry_fails_by_itself() {
        let driver = Processes::at("/nonexistent/keeper.sock".into());
        let id = AttemptId { alloc: 1, task: "web".into(), attempt: 1 };
        let mut spec = StartSpec::new(id, "/bin/true", "/logs");
        spec.args = vec!["x".repeat(3 << 20)];
        let failure = driver.start(spec).await.expect("decided here").expect_err("too large");
        assert_eq!(
            (failure.step.as_str(), failure.errno, failure.hopeless),
            ("args", Some(libc::E2BIG), true)
        );
    }
}
