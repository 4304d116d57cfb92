//! The Docker driver.
//!
//! Docker creates, starts and removes containers. In between, the executor supervises a container's main
//! process like any other task. Signals, stops, fences and exit detection therefore work even while the agent
//! or Docker is down.

mod attach;
mod body;
mod containers;
mod cpu;
mod cursor;
pub mod daemon;
mod dangling;
mod ephemeral_volumes;
mod error;
pub mod exec;
pub mod foreign;
mod health;
pub mod images;
mod init;
mod label;
mod leaked;
mod named_networks;
mod namespaces;
mod network_settings;
mod networks;
mod orphans;
mod output;
mod pause;
mod pinned_mounts;
pub mod preflight;
mod pull;
mod runs;
mod sandbox;
mod seccomp;
mod signals;
mod start;
mod state;
mod sweep;
mod unix_sockets;
pub mod unmanaged;
mod usage;
pub mod volume_data;
mod volumes;
mod watch;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use self::images::{IMAGE_RETENTION, Images};
use async_trait::async_trait;
pub(crate) use daemon::Daemon;
pub use daemon::Status;
use exec::{Exec, ExecRequest};
use executor::leftovers::TaskFacts;
pub use network_settings::difference as network_difference;
use networks::Networks;
use parking_lot::Mutex;
use proto::ids::AllocId;
use proto::model::{Auth, ImageName};
use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, DropGuard};
pub use volumes::COMPOSE_ONE_OFF_LABEL;

use super::exits::{ExitQueue, ExitStream};
use super::process::ProcessDriver;
use super::{
    AttemptId, AttemptInfo, Container, Containers, Driver, Health, Program, Refused, Reply, StartFailure,
    StartSpec, Started, Unavailable, Usage,
};
use crate::drivers::RefusalKind;
use crate::node::problems::{Conditions, Problem};

/// How long an exited container is kept while its output is being copied.
const COLLECT_OUTPUT_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the end of an allocation waits for Docker to rename its containers.
const RENAME_TIMEOUT: Duration = Duration::from_secs(2);

pub const DEFAULT_SOCKET: &str = proto::model::DEFAULT_DOCKER_SOCKET;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub socket: PathBuf,
    /// Registry credentials in the format of Docker's `config.json`. Takes precedence over that file.
    pub auth_file: Option<PathBuf>,
    /// How long an unused image that the agent pulled is kept.
    pub keep_images: Duration,
}

impl Config {
    #[must_use]
    pub fn at(socket: &Path) -> Self {
        Self { socket: socket.to_owned(), ..Self::default() }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self { socket: DEFAULT_SOCKET.into(), auth_file: None, keep_images: IMAGE_RETENTION }
    }
}

/// The Docker driver. Dropping it does not affect any container.
#[derive(Debug)]
pub struct DockerDriver {
    shared: Arc<Shared>,
    _background_tasks: DropGuard,
}

#[derive(Debug)]
struct Shared {
    daemon: Arc<Daemon>,
    /// Handle to the executor, which supervises the containers' main processes.
    executor: ProcessDriver,
    exits: ExitQueue,
    owner: label::Owner,
    runs: runs::Runs,
    tracked: Mutex<HashMap<AttemptId, TrackedContainer>>,
    /// The attempts in the executor's last listing. This is the only source while Docker is unavailable.
    supervised: Mutex<HashSet<AttemptId>>,
    /// Serializes reattaching, so that each container is reattached only once.
    reattach_lock: tokio::sync::Mutex<()>,
    starting: Mutex<HashMap<AttemptId, CancellationToken>>,
    /// Progress of the image pulls that starts are waiting for.
    pulling: Mutex<HashMap<AttemptId, tokio::sync::watch::Receiver<images::Progress>>>,
    /// The callers that wait for the streams of one-off tasks.
    callers: Mutex<HashMap<AttemptId, oneshot::Sender<Exec>>>,
    networks: Networks,
    images: Images,
    volume_claims: volumes::Claims,
    retired_volumes: ephemeral_volumes::RetiredSince,
    sandbox_lock: tokio::sync::Mutex<()>,
    /// The logins that the servers have sent, by allocation and registry.
    logins: Mutex<BTreeMap<u64, BTreeMap<String, Auth>>>,
    /// Serializes the checks of containers, which share one container name.
    preflight_lock: tokio::sync::Mutex<()>,
    /// Held for reading while the containers of an allocation are being removed.
    releases: tokio::sync::RwLock<()>,
    /// Whether the executor may signal container processes. If not, signals go through Docker.
    is_root: bool,
}

#[derive(Debug, Clone)]
struct TrackedContainer {
    started: Started,
    /// The stop signal from the job or the image.
    stop_signal: i32,
    /// Log directory, from which the output tail is read.
    logs: PathBuf,
    /// Becomes `true` when all output has been copied.
    flushed: tokio::sync::watch::Receiver<bool>,
    usage: Usage,
    docker_id: String,
    /// The container's name when the attempt started.
    name: String,
    has_health: bool,
    kept_volumes: Vec<String>,
    /// See [`label::LOST_IMAGE`].
    lacks_build: bool,
    /// The container's IP addresses, in the order of the names of its networks.
    addresses: Vec<IpAddr>,
}

impl DockerDriver {
    /// Creates the driver and starts its background tasks. Must be called within a tokio runtime.
    ///
    /// `processes` provides the executor connection. `owner` is the agent's data directory, which
    /// distinguishes its containers from those of other agents on the host.
    pub fn new(processes: &ProcessDriver, config: &Config, owner: &Path) -> DockerDriver {
        let images = images::Config {
            auth_file: config.auth_file.clone(),
            retention: config.keep_images,
            ..images::Config::new(owner)
        };
        let token = CancellationToken::new();
        let shared = Arc::new(Shared {
            daemon: Arc::new(Daemon::new(&config.socket)),
            executor: processes.externals(),
            exits: ExitQueue::default(),
            owner: label::Owner::new(owner).with_executor(processes.owner.clone()),
            runs: runs::Runs::new(owner),
            tracked: Mutex::default(),
            supervised: Mutex::default(),
            reattach_lock: tokio::sync::Mutex::default(),
            starting: Mutex::default(),
            pulling: Mutex::default(),
            callers: Mutex::default(),
            networks: Networks::default(),
            images: Images::new(images),
            volume_claims: Mutex::default(),
            retired_volumes: tokio::sync::Mutex::default(),
            logins: Mutex::default(),
            sandbox_lock: tokio::sync::Mutex::default(),
            preflight_lock: tokio::sync::Mutex::default(),
            releases: tokio::sync::RwLock::default(),
            is_root: nix::unistd::geteuid().is_root(),
        });
        tokio::spawn(token.clone().run_until_cancelled_owned(shared.daemon.clone().monitor()));
        tokio::spawn(token.clone().run_until_cancelled_owned(shared.clone().watch_exits()));
        tokio::spawn(token.clone().run_until_cancelled_owned(shared.clone().reattach_on_reconnect()));
        tokio::spawn(token.clone().run_until_cancelled_owned(shared.clone().sweep_orphans()));
        tokio::spawn(token.clone().run_until_cancelled_owned(shared.clone().sweep_dangling()));
        tokio::spawn(token.clone().run_until_cancelled_owned(shared.clone().sweep_unused()));
        tokio::spawn(token.clone().run_until_cancelled_owned(shared.images.clone().scrub_copies()));
        tokio::spawn(token.clone().run_until_cancelled_owned(shared.clone().maintain_networks()));
        DockerDriver { shared, _background_tasks: token.drop_guard() }
    }

    pub fn status(&self) -> tokio::sync::watch::Receiver<Status> {
        self.shared.daemon.status()
    }

    /// Removes exited containers and empty networks of agents whose data directory no longer exists. With
    /// `own`, also removes those of this agent, whose exits are then lost.
    pub async fn sweep(&self, own: bool) {
        self.shared.sweep(own).await;
    }

    /// Returns whether this driver has started or reattached to the attempt.
    pub fn contains(&self, id: &AttemptId) -> bool {
        self.shared.tracked.lock().contains_key(id) || self.shared.supervised.lock().contains(id)
    }
}

#[async_trait]
impl Driver for DockerDriver {
    async fn start(&self, spec: StartSpec) -> Reply<Started, StartFailure> {
        let Program::Container(container) = spec.program.clone() else {
            let reason = "the Docker driver cannot run a host program";
            return Ok(Err(StartFailure::of_node("container", reason)));
        };
        self.shared.start(&spec, &container).await
    }

    async fn signal(&self, id: AttemptId, signal: i32) -> Reply<()> {
        let result = self.shared.executor.signal(id.clone(), signal).await?;
        if result.is_ok() && !self.shared.is_root {
            self.shared.kill(&id, signal).await?;
        }
        Ok(self.shared.ignore_unknown(&id, result))
    }

    async fn stop(&self, id: AttemptId, signal: i32, timeout: Duration) -> Reply<()> {
        // For a container that is not tracked yet, signal 0 makes the executor use its stored stop
        // signal.
        let default_signal = || self.shared.tracked.lock().get(&id).map_or(0, |tracked| tracked.stop_signal);
        let signal = if signal == 0 { default_signal() } else { signal };
        let result = self.shared.executor.stop(id.clone(), signal, timeout).await?;
        if result.is_ok() && !self.shared.is_root {
            self.shared.clone().stop_via_docker(id.clone(), signal, timeout);
        }
        Ok(self.shared.ignore_unknown(&id, result))
    }

    async fn list(&self) -> Result<Vec<AttemptInfo>, Unavailable> {
        self.shared.list().await
    }

    fn exits(&self) -> ExitStream {
        self.shared.exits.subscribe()
    }

    async fn collect(&self, id: AttemptId) -> Reply<()> {
        self.shared.collect(id).await
    }

    async fn set_deadline(&self, id: AttemptId, boot_ms: Option<u64>) -> Reply<()> {
        let result = self.shared.executor.set_deadline(id.clone(), boot_ms).await?;
        Ok(self.shared.ignore_unknown(&id, result))
    }

    fn conditions(&self) -> Conditions {
        self.shared.executor.conditions()
    }

    async fn monitor(&self) -> ! {
        self.shared.daemon.report_outages(self.conditions()).await
    }

    async fn stats(&self, id: AttemptId) -> Reply<Usage> {
        self.shared.measure(id).await
    }

    fn has_health(&self, id: &AttemptId) -> Option<bool> {
        if !self.contains(id) {
            return Some(false);
        }
        self.shared.tracked.lock().get(id).map(|tracked| tracked.has_health)
    }

    async fn health(&self, id: AttemptId) -> Reply<Health> {
        self.shared.query_health(id).await
    }

    fn containers(&self) -> &dyn Containers {
        self
    }
}

#[async_trait]
impl Containers for DockerDriver {
    async fn pull(&self, id: AttemptId, container: Container) -> Result<(), StartFailure> {
        let pulled = self.shared.ensure_image(&id, &container).await;
        pulled.map_err(|error| error.into_start_failure(&container.settings.image))
    }

    async fn await_docker(&self) -> Result<(), StartFailure> {
        let client = self.shared.daemon.await_client().await;
        client.map(drop).map_err(|error| error::DockerError::from(error).into_start_failure(""))
    }

    async fn check_container(&self, spec: StartSpec) -> Result<(), StartFailure> {
        // The task removes its container even if the caller cancels.
        tokio::spawn(self.shared.clone().check_container(spec)).await.unwrap_or(Ok(()))
    }

    async fn may_hold_ports(&self, alloc: AllocId, ports: Vec<u16>) -> Result<bool, Unavailable> {
        self.shared.may_hold_ports(alloc.0, ports).await
    }

    fn cancel_start(&self, id: &AttemptId) {
        if let Some(token) = self.shared.starting.lock().get(id) {
            token.cancel();
        }
    }

    async fn free_names(&self, alloc: AllocId) {
        if matches!(*self.status().borrow(), Status::Up { .. }) {
            // After a failure, the removal frees the names.
            tokio::time::timeout(RENAME_TIMEOUT, self.shared.free_names(alloc.0)).await.ok();
        }
    }

    async fn release(&self, alloc: AllocId) {
        match self.shared.release(alloc.0).await {
            Ok(()) | Err(error::DockerError::Unavailable(_)) => {}
            Err(error) => self.shared.report(alloc.0, &format!("cannot remove an exited container: {error}")),
        }
    }

    async fn unreleased(&self) -> Vec<AllocId> {
        self.shared.runs.allocs().await
    }

    fn docker_uptime(&self) -> Option<Duration> {
        self.shared.daemon.uptime()
    }

    fn container_root(&self) -> Option<PathBuf> {
        self.shared.daemon.root()
    }

    fn pulls(&self, alloc: AllocId) -> Vec<(String, images::Progress)> {
        let pulling = self.shared.pulling.lock();
        let of_alloc = pulling.iter().filter(|(id, _)| id.alloc == alloc.0);
        of_alloc.map(|(id, progress)| (id.task.clone(), *progress.borrow())).collect()
    }

    fn set_logins(&self, alloc: AllocId, logins: BTreeMap<String, Auth>) {
        let mut all = self.shared.logins.lock();
        if logins.is_empty() {
            all.remove(&alloc.0);
        } else {
            all.insert(alloc.0, logins);
        }
    }

    async fn digest(&self, image: String, auth: Option<Auth>) -> Result<String, String> {
        let name = ImageName::parse(&image).map_err(|message| format!("image name is {message}"))?;
        let client = self.shared.daemon.client().await.map_err(|error| error.to_string())?;
        let request = images::PullRequest { name, platform: None, auth };
        self.shared.images.digest(&client, &request).await.map_err(|error| error.to_string())
    }

    async fn local_tag(&self, image: String) -> Option<proto::wire::v1::LocalTag> {
        self.shared.local_tag(&image).await
    }

    fn kept_volumes(&self, alloc: AllocId, task: &str) -> Vec<String> {
        let tracked = self.shared.tracked.lock();
        let attempts = tracked.iter().filter(|(id, _)| id.alloc == alloc.0 && id.task == task);
        attempts.max_by_key(|(id, _)| id.attempt).map(|(_, it)| it.kept_volumes.clone()).unwrap_or_default()
    }

    fn foreign_containers(&self) -> Option<foreign::ForeignContainers> {
        Some(foreign::ForeignContainers(self.shared.clone()))
    }

    fn images(&self) -> Option<(&Images, &Daemon)> {
        Some((&self.shared.images, &self.shared.daemon))
    }

    fn volume_data(&self) -> Option<volume_data::VolumeData> {
        Some(volume_data::VolumeData(self.shared.clone()))
    }

    async fn remove_volume(&self, name: String) -> Result<(), proto::error::Error> {
        self.shared.remove_volume(name).await
    }

    fn addresses(&self, id: &AttemptId) -> Option<Vec<IpAddr>> {
        Some(self.shared.tracked.lock().get(id)?.addresses.clone())
    }

    fn container_name(&self, id: &AttemptId) -> Option<String> {
        Some(self.shared.tracked.lock().get(id)?.name.clone())
    }

    async fn containers_of(&self, executor: String) -> Vec<(TaskFacts, String)> {
        self.shared.containers_of(executor).await
    }

    async fn remove_containers_of(&self, executor: String) {
        self.shared.remove_containers_of(executor).await
    }

    async fn exec(&self, id: AttemptId, request: ExecRequest) -> Reply<Exec, StartFailure> {
        self.shared.clone().exec(id, request).await
    }

    fn attach(&self, id: AttemptId) -> oneshot::Receiver<Exec> {
        self.shared.attach(id)
    }
}

impl Shared {
    /// Reports a failed operation on a container of the allocation.
    fn report(&self, alloc: u64, message: &str) {
        self.report_as(alloc, "containers", message);
    }

    /// Reports a one-time problem of the allocation as the condition `name`.
    fn report_as(&self, alloc: u64, name: &str, message: &str) {
        self.conditions_of(alloc).raise(name, Problem::one_time(message));
    }

    fn conditions_of(&self, alloc: u64) -> Conditions {
        self.executor.conditions().of(AllocId(alloc))
    }

    /// Kills the processes of a stopped or removed container that Docker lost track of.
    async fn kill_leaked(&self, alloc: u64, container: &str) {
        if !leaked::kill_all(container).await {
            self.report(alloc, &format!("cannot kill the processes of the stopped container {container}"));
        }
    }

    /// Ignores an `unknown` error for a container that exited before the executor began to supervise it.
    fn ignore_unknown(&self, id: &AttemptId, result: Result<(), Refused>) -> Result<(), Refused> {
        match result {
            Err(refused) if refused.kind == RefusalKind::Unknown && self.tracked.lock().contains_key(id) => {
                Ok(())
            }
            result => result,
        }
    }

    /// Collects an exited attempt. Its container is kept for the next attempt.
    async fn collect(&self, id: AttemptId) -> Reply<()> {
        let client = self.daemon.client().await.map_err(unavailable)?;
        if self.exits.get(&id).is_some() {
            self.wait_for_output(&id, COLLECT_OUTPUT_TIMEOUT).await;
        }
        if let Some(inspected) = self.inspect(&client, &id).await.map_err(unavailable)? {
            if containers::is_running(&inspected) && self.exits.get(&id).is_none() {
                let message = format!("{id} is still running");
                return Ok(Err(Refused { kind: RefusalKind::Running, message }));
            }
            // If this fails, the exit is reported again, which the runner ignores.
            if let Err(error) = self.runs.end(&id, inspected.id.as_deref().unwrap_or_default()).await {
                self.report(id.alloc, &format!("cannot record the exit of a container: {error}"));
            }
        }
        let result = self.executor.collect(id.clone()).await?;
        self.tracked.lock().remove(&id);
        self.supervised.lock().remove(&id);
        self.exits.remove(&id);
        Ok(result)
    }
}

fn unavailable(error: impl std::fmt::Display) -> Unavailable {
    Unavailable { message: error.to_string() }
}
