//! The life of a network process: its start, the takeover from a predecessor, and its end.

mod allocs;
mod confine;
mod requests;
mod sockets;

use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pki::tls::{Credentials, Trust};
use rustix::fs::{Mode, OFlags};
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use self::allocs::Allocs;
pub use self::sockets::try_port;
use self::sockets::{PROXY_PORT, Sockets};
use crate::control::{self, Request, Settings, Started};
use crate::proxy::Proxy;
use crate::tables::Tables;
use crate::tick;
use crate::{dns, firewall, ingress};

/// More threads would cost memory, and this many saturate a 10 Gbit/s link.
const MAX_THREADS: usize = 4;

/// How long a process that is exiting may still hold the ports.
const BIND_TIMEOUT: Duration = Duration::from_secs(1);
const BIND_INTERVAL: Duration = Duration::from_millis(20);

/// How long a new process waits for each of its predecessors, and for the agent.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a retired process runs at least, so that it can answer the DNS queries that it has received.
const LINGER: Duration = Duration::from_secs(5);

/// How often the process checks whether it is still needed.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The log is emptied when it exceeds this size.
const MAX_LOG_BYTES: i64 = 1 << 20;

/// The directory for buffered bodies, in the control directory.
const SPOOL: &str = "spool";

#[derive(Debug)]
struct Process {
    settings: Settings,
    tables: Arc<Tables>,
    allocs: Arc<Allocs>,
    credentials: Option<Credentials>,
    proxy: Proxy,
    /// The sockets for a successor. `None` once the process has retired.
    sockets: watch::Sender<Option<Arc<[OwnedFd]>>>,
    /// The number of connected agents.
    agents: watch::Sender<u32>,
    /// Canceled by [`Request::Synced`].
    synced: CancellationToken,
    /// Canceled when the process has retired its predecessors, and so owns the firewall rules.
    in_charge: CancellationToken,
    /// Canceled when a successor has taken over.
    retired: CancellationToken,
    /// Canceled by [`Request::Quit`].
    quit: CancellationToken,
}

/// Runs a network process in the control directory. Call it before any thread exists.
///
/// # Errors
/// If the process cannot continue. The reason why it cannot start goes to standard output instead.
pub fn main(settings: Settings) -> io::Result<()> {
    confine::enter(settings.ingress.is_some())?;

    let threads = std::thread::available_parallelism().map_or(1, |count| count.get().min(MAX_THREADS));
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build()?;
    let outcome = runtime.block_on(run(settings));

    confine::leave();
    runtime.shutdown_background();
    outcome
}

/// Removes the firewall rules of a process that was killed, unless another process provides names on this host.
pub async fn remove_unused_rules() {
    // Holding the port keeps another process from installing rules meanwhile.
    if let Ok(_port) = dns::bind() {
        remove_rules().await;
    }
}

async fn remove_rules() {
    if let Err(error) = firewall::remove().await {
        tracing::warn!(%error, "cannot remove the firewall rules for service names");
    }
}

async fn run(settings: Settings) -> io::Result<()> {
    let name = control::socket_name(std::process::id());
    let (sockets, predecessors) = match acquire_sockets(&settings, &name).await {
        Ok(acquired) => acquired,
        Err(failure) => return report_start(&failure).await,
    };

    // The name is relative, because the path may be too long for a socket address.
    // A file with this name exists only if a killed process had the same PID.
    std::fs::remove_file(&name).ok();
    let listener = UnixListener::bind(&name)?;
    let path = settings.directory().join(&name);
    let file = rustix::fs::open(&name, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;

    let process = Arc::new(Process::new(settings, sockets.descriptors()?));
    // The agent can attach until the very end, so that it can wait for the exit.
    tokio::spawn(process.clone().accept(listener));
    report_start(&Started::Listening).await?;

    let outcome = tokio::select! {
        outcome = process.serve(sockets, predecessors) => outcome,
        reason = process.wait_until_unneeded(path, file) => {
            tracing::info!("exiting, because {reason}");
            Ok(())
        }
    };

    // The process still has the ports, so no other one can have installed rules.
    let owns_rules = process.in_charge.is_cancelled() && !process.retired.is_cancelled();
    if outcome.is_ok() && owns_rules {
        remove_rules().await;
    }
    process.sockets.send_replace(None);
    // The file is already gone if its deletion was the reason for the exit.
    std::fs::remove_file(name).ok();
    outcome
}

async fn report_start(started: &Started) -> io::Result<()> {
    let mut message = Vec::new();
    control::send(&mut message, started).await?;
    io::stdout().write_all(&message).and_then(|()| io::stdout().flush())
}

/// Returns the listening sockets, and the connections to the processes that have them too.
async fn acquire_sockets(
    settings: &Settings,
    own_name: &Path,
) -> Result<(Sockets, Vec<UnixStream>), Started> {
    if settings.ingress.is_none() {
        firewall::check().await.map_err(Started::Failed)?;
    }

    let mut inherited = Vec::new();
    let mut predecessors = Vec::new();
    // An interrupted upgrade leaves more than one predecessor.
    for path in control::sockets(Path::new(".")).into_iter().filter(|path| !path.ends_with(own_name)) {
        let inherit = async {
            let mut stream = UnixStream::connect(path).await?;
            let descriptors = sockets::inherit(&mut stream).await?;
            io::Result::Ok((descriptors, stream))
        };
        // A process that has exited, has retired or hangs is no predecessor.
        if let Ok(Ok((sockets, stream))) = timeout(PEER_TIMEOUT, inherit).await {
            inherited = sockets;
            predecessors.push(stream);
        }
    }

    let deadline = Instant::now() + BIND_TIMEOUT;
    loop {
        match Sockets::complete(std::mem::take(&mut inherited), settings) {
            Err(_) if predecessors.is_empty() && Instant::now() < deadline => sleep(BIND_INTERVAL).await,
            outcome => return Ok((outcome?, predecessors)),
        }
    }
}

impl Process {
    fn new(settings: Settings, sockets: Arc<[OwnedFd]>) -> Self {
        let tables = Arc::new(Tables::new(settings.node));
        let credentials = (settings.port != 0).then(|| Credentials::for_client(Trust::empty()));
        Self {
            allocs: Allocs::new(tables.clone()),
            proxy: Proxy::new(tables.clone(), credentials.clone()),
            sockets: watch::Sender::new(Some(sockets)),
            settings,
            tables,
            credentials,
            agents: watch::Sender::new(0),
            synced: CancellationToken::new(),
            in_charge: CancellationToken::new(),
            retired: CancellationToken::new(),
            quit: CancellationToken::new(),
        }
    }

    async fn accept(self: Arc<Self>, listener: UnixListener) -> ! {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => drop(tokio::spawn(self.clone().serve_connection(stream))),
                // The proxy reports a lack of file descriptors.
                Err(_) => sleep(CHECK_INTERVAL).await,
            }
        }
    }

    /// Serves once the tables are complete. Returns when the process has retired and has no connection left.
    async fn serve(&self, sockets: Sockets, predecessors: Vec<UnixStream>) -> io::Result<()> {
        if self.retired.run_until_cancelled(self.synced.cancelled()).await.is_none() {
            return Ok(());
        }

        match sockets {
            Sockets::Names { dns, proxy, tunnel } => self.serve_names(dns, proxy, tunnel, predecessors).await,
            Sockets::Ingress { http, https, tcp } => {
                let access_log = ingress::AccessLog::open()?;
                let spool = ingress::Spool::open(Path::new(SPOOL))?;
                let resources = ingress::Resources { http, https, tcp, access_log, spool };
                confine::drop_root()?;

                let serving = tokio::spawn(ingress::serve(
                    self.tables.clone(),
                    self.proxy.clone(),
                    self.credentials.clone(),
                    resources,
                    self.retired.clone(),
                ));
                self.retire_predecessors(predecessors).await;
                serving.await?
            }
        }
    }

    /// Retires the predecessors as soon as this process knows the ready copies.
    async fn retire_predecessors(&self, predecessors: Vec<UnixStream>) {
        if !predecessors.is_empty() {
            self.proxy.settled().await;
        }
        for mut predecessor in predecessors {
            // An error means that it has exited.
            control::send(&mut predecessor, &Request::Retire).await.ok();
        }
    }

    async fn serve_names(
        &self,
        dns: dns::Sockets,
        proxy: std::net::TcpListener,
        tunnel: Option<std::net::TcpListener>,
        predecessors: Vec<UnixStream>,
    ) -> io::Result<()> {
        let redirected = TcpListener::from_std(proxy)?;
        let tunnel = tunnel.map(TcpListener::from_std).transpose()?;
        let proxy = self.proxy.clone();
        let stop_accepting = self.retired.clone();
        // A worker thread accepts, which saves a switch between threads for each connection.
        let connections = tokio::spawn(async move { proxy.serve(redirected, tunnel, stop_accepting).await });

        let take_over = async {
            self.retire_predecessors(predecessors).await;
            self.in_charge.cancel();
            let ports = firewall::Ports { proxy: PROXY_PORT, dns: dns::PORT };
            firewall::run(self.tables.clone(), ports, self.proxy.live()).await;
            Ok(())
        };
        let names = async {
            tokio::try_join!(dns::serve(self.tables.clone(), self.proxy.peers().clone(), dns), take_over)
        };
        self.retired.run_until_cancelled(names).await.transpose()?;

        let (served, ()) = tokio::join!(connections, sleep(LINGER));
        Ok(served?)
    }

    /// Waits until the firewall redirects the queries of tasks, and their connections to the known copies.
    async fn wait_until_serving(&self) {
        self.proxy.settled().await;

        let live = self.proxy.live();
        let mut installed = self.tables.installed.subscribe();
        // The wait cannot fail, because the tables hold the sender.
        installed
            .wait_for(|rules| rules.as_ref().is_some_and(|addresses| addresses.is_superset(&live.borrow())))
            .await
            .ok();
    }

    /// Returns the reason why the process must exit. Also limits the size of the log meanwhile.
    async fn wait_until_unneeded(&self, socket: PathBuf, file: OwnedFd) -> &'static str {
        let mut agents = self.agents.subscribe();
        // If no agent attaches in time, the loop ends the process.
        timeout(PEER_TIMEOUT, agents.wait_for(|count| *count > 0)).await.ok();

        while !self.quit.is_cancelled() {
            // An ingress process has dropped root and cannot access the path, so the open file is checked
            // too.
            let is_unlinked = rustix::fs::fstat(&file).is_ok_and(|status| status.st_nlink == 0);
            if is_unlinked || socket.try_exists().is_ok_and(|exists| !exists) {
                return "its control socket was deleted";
            }

            let has_work = self.synced.is_cancelled()
                && (self.settings.ingress.is_some() || self.allocs.has_running_tasks());
            if *agents.borrow_and_update() == 0 && !has_work {
                return "the node has neither an agent nor tasks";
            }

            truncate_large_log();
            self.quit.run_until_cancelled(timeout_at(tick::next(CHECK_INTERVAL), agents.changed())).await;
        }
        "the agent has requested it"
    }
}

fn truncate_large_log() {
    if rustix::fs::fstat(io::stderr()).is_ok_and(|log| log.st_size > MAX_LOG_BYTES) {
        // After a failure, the next check tries again.
        rustix::fs::ftruncate(io::stderr(), 0).ok();
    }
}
