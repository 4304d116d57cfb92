//! Connection to the Docker daemon and tracking of its availability.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bollard::errors::Error;
use bollard::models::{SystemInfo, SystemInfoCgroupDriverEnum, SystemInfoCgroupVersionEnum};
use bollard::{API_DEFAULT_VERSION, Docker};
use executor::clock;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use network::tick;
use parking_lot::Mutex;
use proto::model::BlockedStarts;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::node::problems::{Conditions, Problem};

/// How often the Docker daemon is pinged. A node without it should stop receiving containers quickly.
pub const DOCKER_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Timeout of a simple Docker API request. A daemon that is starting 100 containers takes a second or two.
pub const DOCKER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the daemon may take to respond before it counts as unavailable. The servers replace the containers that have not
/// started on such a node, which would only add load to a busy daemon. A stopped daemon is detected at once.
const HANG_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a start waits for an unavailable Docker daemon, so that a Docker upgrade does not exhaust restart
/// attempts.
pub const DOCKER_RESTART_TIMEOUT: Duration = Duration::from_secs(30);

/// How long Docker may be unavailable before the node gets no new containers.
const OUTAGE_DELAY: Duration = Duration::from_secs(5);

/// How often the daemon is asked for the version of containerd, which a ping does not involve. Each request makes the
/// daemon run `runc` and `docker-init`, which costs CPU. With a longer interval, a failover can exceed 30 seconds.
const CONTAINERD_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A connection that closes sooner is no sign of a restart. A proxy may close it after each response.
const MIN_CONNECTION_AGE: Duration = Duration::from_secs(1);
/// Docker 20.10 closes a connection after five idle minutes, which would look like a restart.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);

/// The message after any timeout. It names no duration, because each new message makes the node register again.
const TIMED_OUT: &str = "timed out";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Status {
    Up {
        version: String,
    },
    /// Holds the error of the last connection attempt.
    Unavailable {
        message: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("Docker is unavailable: {message}")]
pub struct Unavailable {
    pub(crate) message: String,
}

#[derive(Debug)]
pub struct Daemon {
    pub(super) socket: PathBuf,
    /// A client with a negotiated API version. `None` if the last request found the daemon unavailable.
    client: Mutex<Option<Docker>>,
    /// The connection attempt in progress, which all callers share. With socket activation, a starting daemon would
    /// have to process every attempt that a caller has abandoned.
    handshake: Mutex<Option<Handshake>>,
    status: watch::Sender<Status>,
    outage: Mutex<Outage>,
    /// The daemon's data directory. `None` until it has responded once.
    root: Mutex<Option<PathBuf>>,
    /// How the daemon managed cgroups when it last responded.
    pub(super) cgroups: Mutex<CgroupSetup>,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CgroupSetup {
    pub(super) driver: Option<SystemInfoCgroupDriverEnum>,
    pub(super) version: Option<SystemInfoCgroupVersionEnum>,
}

/// The daemon's most recent outage.
#[derive(Debug, Clone, Copy, Default)]
struct Outage {
    is_ongoing: bool,
    ended: Option<Instant>,
    /// Whether containers survive a daemon restart (`live-restore`). If so, Docker knows their real exit
    /// codes.
    live_restore: bool,
}

type Handshake = Shared<BoxFuture<'static, Result<(Docker, SystemInfo), Unavailable>>>;

impl Daemon {
    /// Creates a handle without connecting.
    pub fn new(socket: &Path) -> Daemon {
        let initial = Status::Unavailable { message: "not connected yet".into() };
        Daemon {
            socket: socket.to_owned(),
            client: Mutex::new(None),
            handshake: Mutex::default(),
            status: watch::Sender::new(initial),
            outage: Mutex::default(),
            root: Mutex::default(),
            cgroups: Mutex::default(),
        }
    }

    pub(super) fn status(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    /// Returns the daemon's data directory, once the daemon has responded.
    pub fn root(&self) -> Option<PathBuf> {
        self.root.lock().clone()
    }

    /// Reports the outages of a daemon that has responded before. A node may not have Docker at all.
    pub(super) async fn report_outages(&self, conditions: Conditions) -> ! {
        let mut status = self.status();
        loop {
            let problem = match &*status.borrow_and_update() {
                Status::Unavailable { message } if self.root().is_some() => {
                    let problem = Problem::new(format!("not responding: {message}")).after(OUTAGE_DELAY);
                    Some(problem.blocking(BlockedStarts::Containers))
                }
                _ => None,
            };
            conditions.set("docker", problem);
            // `self` owns the sender, so the channel stays open.
            status.changed().await.ok();
        }
    }

    /// Returns a client, reconnecting if the daemon was unavailable.
    ///
    /// # Errors
    /// If the daemon does not respond within [`DOCKER_TIMEOUT`].
    pub async fn client(&self) -> Result<Docker, Unavailable> {
        let cached = self.client.lock().clone();
        match cached {
            Some(client) => Ok(client),
            None => self.connect(DOCKER_TIMEOUT).await,
        }
    }

    /// Checks that the daemon responds, and updates its status.
    ///
    /// # Errors
    /// If it refuses the connection, or does not respond within 15 seconds.
    pub async fn probe(&self) -> Result<(), Unavailable> {
        let cached = self.client.lock().clone();
        let Some(client) = cached else { return self.connect(HANG_TIMEOUT).await.map(drop) };
        match timeout(HANG_TIMEOUT, client.ping()).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(self.mark_unavailable(&describe(&self.socket, &error))),
            Err(_) => Err(self.mark_unavailable(TIMED_OUT)),
        }
    }

    /// Returns a client, waiting for the daemon if necessary. A Docker upgrade takes a few seconds, and
    /// containers should restart afterward.
    ///
    /// # Errors
    /// If the daemon stays unavailable for [`DOCKER_RESTART_TIMEOUT`].
    pub(super) async fn await_client(&self) -> Result<Docker, Unavailable> {
        let until = Instant::now() + DOCKER_RESTART_TIMEOUT;
        loop {
            match self.client().await {
                Err(_) if Instant::now() < until => tokio::time::sleep(DOCKER_POLL_INTERVAL / 4).await,
                result => return result,
            }
        }
    }

    /// Returns the time since the daemon's last outage, or `None` during one.
    pub(super) fn uptime(&self) -> Option<Duration> {
        let outage = *self.outage.lock();
        (!outage.is_ongoing).then(|| outage.ended.map_or(Duration::MAX, |at| at.elapsed()))
    }

    pub(super) fn has_live_restore(&self) -> bool {
        self.outage.lock().live_restore
    }

    /// Returns whether an exit at the given Unix time in milliseconds was caused by a daemon outage. A daemon refuses
    /// requests before it stops its containers, and kills those of a crashed daemon before it serves requests.
    pub(super) fn outage_caused_exit(&self, ended_at_ms: u64) -> bool {
        let age = Duration::from_millis(clock::wall_ms().saturating_sub(ended_at_ms));
        !self.has_live_restore() && self.uptime() <= Some(age)
    }

    /// Waits up to `limit` for a connection.
    async fn connect(&self, limit: Duration) -> Result<Docker, Unavailable> {
        if let Ok(result) = timeout(limit, self.join_handshake()).await {
            return result;
        }

        // Another caller may have connected at the last moment. This one must not begin a second outage.
        let connected = self.client.lock().clone();
        connected.ok_or_else(|| self.mark_unavailable(TIMED_OUT))
    }

    /// Waits for the connection attempt in progress, or for a new one. Cancel safe.
    async fn join_handshake(&self) -> Result<Docker, Unavailable> {
        let attempt = {
            let mut pending = self.handshake.lock();
            if let Some(client) = self.client.lock().clone() {
                return Ok(client);
            }
            pending.get_or_insert_with(|| handshake(self.socket.clone()).boxed().shared()).clone()
        };

        let result = attempt.clone().await;

        // Only the first caller records the result. For a later one, it may be outdated.
        let mut pending = self.handshake.lock();
        if pending.take_if(|pending| pending.ptr_eq(&attempt)).is_some() {
            match &result {
                Ok((client, info)) => self.mark_available(client.clone(), info),
                Err(error) => drop(self.mark_unavailable(&error.message)),
            }
        }
        result.map(|(client, _)| client)
    }

    fn mark_available(&self, client: Docker, info: &SystemInfo) {
        let mut outage = self.outage.lock();
        *outage = Outage {
            is_ongoing: false,
            ended: outage.is_ongoing.then(Instant::now).or(outage.ended),
            live_restore: info.live_restore_enabled == Some(true),
        };
        drop(outage);

        *self.cgroups.lock() = CgroupSetup { driver: info.cgroup_driver, version: info.cgroup_version };
        *self.root.lock() = info.docker_root_dir.as_ref().map(PathBuf::from);
        *self.client.lock() = Some(client);
        self.set_status(Status::Up { version: info.server_version.clone().unwrap_or_default() });
    }

    /// Marks the daemon as unavailable and returns the corresponding error.
    pub(super) fn mark_unavailable(&self, message: &str) -> Unavailable {
        *self.client.lock() = None;
        self.outage.lock().is_ongoing = true;
        self.set_status(Status::Unavailable { message: message.to_owned() });
        Unavailable { message: message.to_owned() }
    }

    /// Returns the daemon's error response as `Ok`. A transport error marks the daemon as unavailable and is
    /// returned as `Err`.
    pub fn classify(&self, error: Error) -> Result<ApiError, Unavailable> {
        match error {
            Error::DockerResponseServerError { status_code, message } => {
                Ok(ApiError { status: status_code, message })
            }
            Error::DockerStreamError { error } => Ok(ApiError { status: 500, message: error }),
            // The daemon responded, but not as expected.
            error @ (Error::JsonDataError { .. } | Error::DockerContainerWaitError { .. }) => {
                Ok(ApiError { status: 500, message: error.to_string() })
            }
            error => Err(self.mark_unavailable(&describe(&self.socket, &error))),
        }
    }

    /// Updates the daemon's status until the future is dropped.
    pub(super) async fn monitor(self: Arc<Self>) {
        tokio::join!(self.poll(), self.detect_restarts(), self.poll_containerd());
    }

    /// A new connection asks for the version too, so the daemon stays unavailable while containerd hangs.
    async fn poll_containerd(&self) {
        loop {
            tokio::time::sleep(CONTAINERD_POLL_INTERVAL).await;
            let cached = self.client.lock().clone();
            if let Some(client) = cached
                && timeout(HANG_TIMEOUT, client.version()).await.is_err()
            {
                self.mark_unavailable(TIMED_OUT);
            }
        }
    }

    /// Keeps a connection open, which the daemon closes when it shuts down. With systemd's socket activation, a quick
    /// restart fails no request, because the requests wait for the next daemon.
    async fn detect_restarts(&self) {
        let mut status = self.status();
        while status.wait_for(|status| matches!(status, Status::Up { .. })).await.is_ok() {
            let opened = Instant::now();
            if let Ok(stream) = UnixStream::connect(&self.socket).await {
                ping_until_closed(stream).await;
            }
            if opened.elapsed() < MIN_CONNECTION_AGE {
                tokio::time::sleep(DOCKER_POLL_INTERVAL).await;
            } else {
                self.mark_unavailable("the daemon closed the connection");
                self.probe().await.ok();
            }
        }
    }

    async fn poll(&self) {
        loop {
            self.probe().await.ok();
            tick::wait(DOCKER_POLL_INTERVAL).await;
        }
    }

    fn set_status(&self, status: Status) {
        self.status.send_if_modified(|current| {
            if let (Status::Unavailable { .. }, Status::Up { version }) = (&*current, &status) {
                tracing::info!(version, "Docker is available");
            }
            let differs = *current != status;
            *current = status;
            differs
        });
    }
}

/// Connects and negotiates the API version, within [`HANG_TIMEOUT`]. Old daemons do not support new versions, and new
/// daemons reject old ones.
async fn handshake(socket: PathBuf) -> Result<(Docker, SystemInfo), Unavailable> {
    let negotiate = async {
        // Upper limit for any single request. It does not apply to streams.
        let seconds = DOCKER_TIMEOUT.as_secs() * 24;
        let client = Docker::connect_with_unix(&socket.display().to_string(), seconds, API_DEFAULT_VERSION)?;
        let client = client.negotiate_version().await?;
        let info = client.info().await?;
        Ok((client, info))
    };

    match timeout(HANG_TIMEOUT, negotiate).await {
        Ok(result) => result.map_err(|error| Unavailable { message: describe(&socket, &error) }),
        Err(_) => Err(Unavailable { message: TIMED_OUT.to_owned() }),
    }
}

/// Describes a connection error by its root cause, or with an installation hint if the socket is missing.
fn describe(socket: &Path, error: &Error) -> String {
    let path = socket.display();
    if !socket.exists() {
        return format!(
            "{path} not found; start Docker, or install it, for example Debian's docker.io package"
        );
    }
    format!("{path}: {}", proto::error::root_cause(error))
}

async fn ping_until_closed(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    while stream.write_all(b"GET /_ping HTTP/1.1\r\nHost: docker\r\n\r\n").await.is_ok() {
        let mut responses = tokio::io::sink();
        let is_closed =
            timeout(KEEPALIVE_INTERVAL, tokio::io::copy(&mut stream, &mut responses)).await.is_ok();
        if is_closed {
            return;
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// HTTP status code.
    pub(super) status: u16,
    pub(super) message: String,
}

impl ApiError {
    pub(super) const fn is_not_found(&self) -> bool {
        self.status == 404
    }

    pub(super) fn is_image_missing(&self) -> bool {
        self.is_not_found() && self.message.contains("No such image")
    }

    /// Returns whether the object already exists or is in a conflicting state.
    pub(super) const fn is_conflict(&self) -> bool {
        self.status == 409
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn watched_connection_is_never_idle_for_a_minute() {
        let (near, mut far) = tokio::io::duplex(1024);
        let watcher = tokio::spawn(ping_until_closed(near));
        for _ in 0..20 {
            let read = timeout(Duration::from_secs(60), far.read(&mut [0; 1024])).await;
            assert!(matches!(read, Ok(Ok(1..))), "{read:?}");
        }

        drop(far);
        assert!(timeout(Duration::from_millis(1), watcher).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn attempt_that_fails_after_another_has_connected_begins_no_outage() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let socket = dir.path().join("docker.sock");
        let _unanswered = tokio::net::UnixListener::bind(&socket).expect("a socket");
        let daemon = Daemon::new(&socket);

        let other_attempt = async {
            tokio::time::sleep(DOCKER_TIMEOUT / 2).await;
            let client = Docker::connect_with_unix(&socket.display().to_string(), 1, API_DEFAULT_VERSION);
            *daemon.client.lock() = Some(client.expect("a client"));
        };
        let (result, ()) = tokio::join!(daemon.client(), other_attempt);

        assert!(result.is_ok(), "{result:?}");
        assert_eq!(daemon.uptime(), Some(Duration::MAX));
    }

    #[tokio::test(start_paused = true)]
    async fn callers_share_one_attempt_and_one_message_while_the_daemon_starts() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let socket = dir.path().join("docker.sock");
        let backlog = std::os::unix::net::UnixListener::bind(&socket).expect("a socket");
        backlog.set_nonblocking(true).expect("a socket");
        let daemon = Daemon::new(&socket);

        let retry = async || [daemon.client().await.map(drop), daemon.client().await.map(drop)];
        let (callers, probe) =
            tokio::join!(futures::future::join_all((0..10).map(|_| retry())), daemon.probe());

        assert!(probe.is_err());
        assert!(callers.iter().flatten().all(|result| *result == probe), "{callers:?}");
        assert_eq!(backlog.incoming().map_while(Result::ok).count(), 1);
    }

    /// The fault matrix allows 30 seconds for a failover. The report and the servers' wait for the stop take five of them.
    #[tokio::test(start_paused = true)]
    async fn containerd_that_hangs_just_after_a_poll_blocks_starts_within_25_seconds() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let socket = dir.path().join("docker.sock");
        let _unanswered = tokio::net::UnixListener::bind(&socket).expect("a socket");
        let daemon = Daemon::new(&socket);
        let client = Docker::connect_with_unix(&socket.display().to_string(), 120, API_DEFAULT_VERSION);
        daemon.mark_available(client.expect("a client"), &SystemInfo::default());

        let (frozen, mut status) = (Instant::now(), daemon.status());
        tokio::select! {
            () = daemon.poll_containerd() => unreachable!("the polls never end"),
            _ = status.wait_for(|status| matches!(status, Status::Unavailable { .. })) => {}
        }

        let blocked_after = frozen.elapsed() + OUTAGE_DELAY;
        assert!(blocked_after.as_secs() <= 25, "{blocked_after:?}");
    }

    #[tokio::test]
    async fn missing_socket_error_has_install_hint() {
        let daemon = Daemon::new(Path::new("/nonexistent/docker.sock"));
        let error = daemon.client().await.expect_err("the socket does not exist");
        assert!(
            error.to_string().contains("/nonexistent/docker.sock not found; start Docker, or install it"),
            "{error}"
        );
        assert_eq!(*daemon.status().borrow(), Status::Unavailable { message: error.message });
    }
}
