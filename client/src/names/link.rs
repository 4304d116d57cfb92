//! The connection to one network process. It sends every change, and kills a process that stops responding.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use client_core::names::local::Description;
use network::control::{self, Condition, Event, Request, Settings};
use network::tables::UnreportedTraffic;
use network::tick;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pki::tls::Credentials;
use proto::catalog::Change;
use proto::ids::AllocId;
use proto::ingress::Value;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};
use tokio::io::BufReader;
use tokio::net::UnixStream;
use tokio::net::unix::WriteHalf;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::catalog::SharedCatalog;
use super::local::{LocalAllocs, Wait};

const PING_INTERVAL: Duration = Duration::from_secs(1);

/// The number of the [`Request::Wait`] that serves as a ping. The other waits count from 1.
const PING: u64 = 0;

/// A process hangs if it has not answered this many pings. Counting them tolerates a suspended agent.
const MAX_MISSED_PINGS: u32 = 5;

const HANG_TIMEOUT: Duration = PING_INTERVAL.saturating_mul(MAX_MISSED_PINGS);

/// After this many pings, a new process no longer waits for allocations that have not found their tasks, which
/// happens while Docker is down.
const MAX_PINGS_BEFORE_SYNC: u32 = 4;

/// The number of events that may wait while a request is being written.
const EVENT_QUEUE: usize = 64;

/// The origins of everything that a network process receives.
#[derive(Clone)]
pub struct Inputs {
    pub catalog: SharedCatalog,
    pub allocs: LocalAllocs,
    /// Each receives the reports of an ingress process.
    pub traffic: [UnreportedTraffic; 2],
    /// `None` in a cluster without TLS.
    pub credentials: Option<Credentials>,
    /// Returns whether the agent has a session with the servers.
    pub has_session: Arc<dyn Fn() -> bool + Send + Sync>,
}

/// What a link has learned about its process.
#[derive(Clone, Debug)]
pub(super) struct Process {
    pub(super) settings: Settings,
    /// Canceled when the process has exited or a successor has taken over.
    pub(super) retired: CancellationToken,
    pub(super) problems: watch::Sender<BTreeMap<String, String>>,
}

#[derive(Debug)]
pub(super) struct Link {
    stream: UnixStream,
    socket: PathBuf,
    pub(super) process: Process,
}

/// Sends requests to a process, and remembers what it has sent, so that only changes follow.
struct Sender<'s> {
    stream: WriteHalf<'s>,
    allocs: BTreeMap<AllocId, Option<Arc<Description>>>,
    /// Whether [`Request::Retain`] has been sent at least once.
    has_retained: bool,
    is_synced: bool,
    /// The certificate and the trusted CAs.
    credentials: Option<(pki::CertificateInfo, String)>,
    /// The number of pings sent so far. See [`MAX_PINGS_BEFORE_SYNC`].
    pings: u32,
    /// The unanswered waits by their number.
    waits: BTreeMap<u64, Wait>,
    last_wait: u64,
}

impl Link {
    /// Connects to a process. An agent that is still starting also adopts its set of ready allocations. Kills
    /// a process that does not answer, and removes the socket of a dead one.
    pub(super) async fn attach(socket: PathBuf, allocs: &LocalAllocs) -> io::Result<Self> {
        let mut stream = connect(&socket)?;
        let handshake = async {
            control::send(&mut stream, &Request::Attach).await?;
            control::receive(&mut stream).await
        };
        let Ok(Ok(Event::Attached { settings, is_retired, ready })) = timeout(HANG_TIMEOUT, handshake).await
        else {
            terminate(&stream, &socket);
            return Err(io::Error::other("the network process does not respond"));
        };

        let process =
            Process { settings, retired: CancellationToken::new(), problems: watch::Sender::default() };
        if is_retired {
            process.retired.cancel();
        } else {
            allocs.table.send_if_modified(|table| {
                if !table.is_restored {
                    table.ready.extend(ready);
                }
                // No description has changed, so the links have nothing to send.
                false
            });
        }
        Ok(Self { stream, socket, process })
    }

    /// Tells the process to remove its rules, and waits for its exit.
    pub(super) async fn quit(mut self) {
        let exited = async {
            control::send(&mut self.stream, &Request::Quit).await?;
            tokio::io::copy(&mut self.stream, &mut tokio::io::sink()).await
        };
        // A process that does not exit in time is killed.
        timeout(HANG_TIMEOUT, exited).await.ok();
        terminate(&self.stream, &self.socket);
    }

    /// Returns a future that controls the process until its exit. Dropping the future leaves the process running.
    pub(super) fn run(mut self, inputs: Inputs) -> impl Future<Output = ()> {
        // A wait that begins before the first poll must include this process.
        let waits = inputs.allocs.waits.subscribe();
        async move {
            let (reader, writer) = self.stream.split();
            let (sender, events) = mpsc::channel(EVENT_QUEUE);
            let receive = async {
                let mut reader = BufReader::new(reader);
                loop {
                    let event: Event = control::receive(&mut reader).await?;
                    // The receiver is dropped only together with this future.
                    sender.send(event).await.ok();
                }
            };
            let Err(error): io::Result<!> = tokio::select! {
                ended = receive => ended,
                ended = Sender::new(writer).run(&inputs, &self.process, waits, events) => ended,
            };

            tracing::debug!(%error, "the connection to a network process has ended");
            terminate(&self.stream, &self.socket);
            self.process.retired.cancel();
        }
    }
}

impl<'s> Sender<'s> {
    fn new(stream: WriteHalf<'s>) -> Self {
        Self {
            stream,
            allocs: BTreeMap::new(),
            has_retained: false,
            is_synced: false,
            credentials: None,
            pings: 0,
            waits: BTreeMap::new(),
            last_wait: 0,
        }
    }

    /// Sends each change of the inputs to the process, until the connection fails or the process misses its pings.
    async fn run(
        mut self,
        inputs: &Inputs,
        process: &Process,
        mut waits: tokio::sync::broadcast::Receiver<Wait>,
        mut events: mpsc::Receiver<Event>,
    ) -> io::Result<!> {
        let mut catalog = inputs.catalog.subscribe();
        let mut table = inputs.allocs.table.subscribe();
        let mut ticks = tick::interval(PING_INTERVAL);
        let mut missed_pings = 0;

        loop {
            tokio::select! {
                // The order makes `Synced` and each wait follow the changes that were made before them.
                biased;
                Some(event) = events.recv() => match event {
                    Event::Done(PING) => missed_pings = 0,
                    // Dropping a wait completes it.
                    Event::Done(number) => drop(self.waits.remove(&number)),
                    Event::Problems(problems) => drop(process.problems.send_replace(problems)),
                    Event::Traffic(traffic) => inputs.traffic.iter().for_each(|sum| sum.add(&traffic)),
                    Event::Retired => process.retired.cancel(),
                    Event::Attached { .. } => {}
                },
                changes = catalog.next() => {
                    // The first catalog arrives after the node has enrolled, so there may be new credentials.
                    self.send_credentials(inputs, &process.settings).await?;
                    self.send_catalog(&changes, &process.settings).await?;
                }
                Ok(()) = table.changed() => self.send_allocs(&inputs.allocs).await?,
                _ = ticks.tick() => {
                    if missed_pings == MAX_MISSED_PINGS {
                        return Err(io::ErrorKind::TimedOut.into());
                    }
                    missed_pings += 1;
                    self.pings = self.pings.saturating_add(1);
                    self.send(&Request::Wait(PING, Condition::Received)).await?;
                    if (inputs.has_session)() {
                        self.send(&Request::InSession).await?;
                    }

                    // No event announces renewed credentials, or that `Synced` is due after enough pings.
                    self.send_credentials(inputs, &process.settings).await?;
                    self.send_allocs(&inputs.allocs).await?;
                }
                Ok(wait) = waits.recv() => {
                    self.last_wait += 1;
                    self.send(&Request::Wait(self.last_wait, wait.condition)).await?;
                    self.waits.insert(self.last_wait, wait);
                }
            }
        }
    }

    /// Only an ingress process gets the routes and their keys.
    async fn send_catalog(&mut self, changes: &[Change], settings: &Settings) -> io::Result<()> {
        let is_ingress = settings.ingress.is_some();
        let needed: Vec<Change> = changes
            .iter()
            .filter(|change| is_ingress || !matches!(change, Change::Ingress(_)))
            .cloned()
            .collect();
        self.send(&Request::Catalog(needed)).await
    }

    /// Sends the credentials if they have changed.
    async fn send_credentials(&mut self, inputs: &Inputs, settings: &Settings) -> io::Result<()> {
        let Some(credentials) = &inputs.credentials else { return Ok(()) };
        let current = credentials.identity().map(|certificate| (certificate, credentials.trust_pem()));
        // Replace credentials only during a session. New servers that await a restore grant no session, and
        // issue a certificate that no other node would accept.
        if current == self.credentials || (self.credentials.is_some() && !(inputs.has_session)()) {
            return Ok(());
        }
        self.credentials = current;

        if !credentials.is_enrolled() {
            return Ok(());
        }
        // The ingress process faces the internet, so it gets no key with which it could act as the node.
        let identity =
            if settings.ingress.is_some() { credentials.delegated_pem() } else { credentials.secret_pem() };
        let Some(identity) = identity else { return Ok(()) };
        let trust = credentials.trust_pem();
        self.send(&Request::Credentials { identity: Value(identity.into()), trust }).await
    }

    /// Sends the changes of the allocations, and then `Synced` if the process has all of them for the first time.
    async fn send_allocs(&mut self, local: &LocalAllocs) -> io::Result<()> {
        let Some(allocs) = restored_allocs(local) else { return Ok(()) };

        if !self.has_retained || self.allocs.keys().any(|id| !allocs.contains_key(id)) {
            self.send(&Request::Retain(allocs.keys().copied().collect::<BTreeSet<_>>())).await?;
            self.has_retained = true;
        }

        for (id, description) in &allocs {
            let Some(description) = description else { continue };
            let sent = self.allocs.get(id).and_then(Option::as_ref);
            if sent.is_none_or(|sent| !Arc::ptr_eq(sent, description)) {
                self.send(&Request::Alloc(*id, Box::new(Description::clone(description)))).await?;
            }
        }
        self.allocs = allocs;

        let is_complete = self.allocs.values().all(Option::is_some);
        if !self.is_synced && (is_complete || self.pings > MAX_PINGS_BEFORE_SYNC) {
            self.is_synced = true;
            self.send(&Request::Synced).await?;
        }
        Ok(())
    }

    async fn send(&mut self, request: &Request) -> io::Result<()> {
        timeout(HANG_TIMEOUT, control::send(&mut self.stream, request)).await?
    }
}

/// Returns a copy of the allocations, or `None` while the agent is still announcing those of its predecessor.
fn restored_allocs(local: &LocalAllocs) -> Option<BTreeMap<AllocId, Option<Arc<Description>>>> {
    let table = local.table.borrow();
    if table.is_restored { Some(table.allocs.clone()) } else { None }
}

/// Connects without blocking, even if the process hangs. Removes the socket of a process that has exited.
fn connect(socket: &Path) -> io::Result<UnixStream> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let stream = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    let connect = |path: &Path| Ok(rustix::net::connect(&stream, &SocketAddrUnix::new(path)?)?);
    executor::with_short_path(socket, connect).inspect_err(|error| {
        if error.kind() == io::ErrorKind::ConnectionRefused {
            std::fs::remove_file(socket).ok();
        }
    })?;
    UnixStream::from_std(stream.into())
}

/// Removes the socket, and kills the process if its end of the connection is still open. Otherwise, the
/// process may have exited, and its PID may belong to another program.
fn terminate(stream: &UnixStream, socket: &Path) {
    let is_open = rustix::net::send(stream, &[], rustix::net::SendFlags::NOSIGNAL).is_ok();
    let peer_pid = stream.peer_cred().ok().and_then(|peer| peer.pid());
    // The PID is 0 if the process is outside this PID namespace.
    if is_open
        && let Some(pid) = peer_pid
        && pid > 0
    {
        tracing::warn!(pid, "killing a network process that does not respond");
        // The process may have exited meanwhile.
        kill(Pid::from_raw(pid), Signal::SIGKILL).ok();
    }

    std::fs::remove_file(socket).ok();
}
