//! The Docker driver.
//!
//! Docker creates, starts and removes containers. In between, the executor supervises a container's main
//! process like any other task. Signals, stops, fences and exit detection therefore work even while the agent
//! or Docker is down.

mod body;
mod claims;
mod config;
mod dangling;
pub mod engine;
mod error;
mod health;
pub mod images;
mod init;
mod label;
mod leaked;
mod networks;
mod output;
mod pause;
mod sandbox;
mod start;
mod state;
mod sweep;
pub mod unmanaged;
mod usage;
mod watch;

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bollard::query_parameters::{KillContainerOptions, RemoveContainerOptions};
pub use claims::PROJECT;
pub use config::{Config, DEFAULT_SOCKET};
use engine::Engine;
pub use engine::Status;
use images::Images;
use networks::Networks;
use proto::ids::AllocId;
use proto::model::{Auth, ImageName};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::exits::{Ends, ExitQueue};
use super::process::Processes;
use super::{
    AttemptId, BoxFuture, Driver, Gone, Health, Known, Program, Refused, Reply, StartFailure, StartSpec,
    Started, Usage,
};

/// The driver. Dropping it touches no container.
#[derive(Debug)]
pub struct Containers {
    shared: Arc<Shared>,
    _watching: DropGuard,
}

/// What its tasks share.
#[derive(Debug)]
struct Shared {
    engine: Arc<Engine>,
    /// What the executor holds of others' main processes.
    held: Processes,
    board: ExitQueue,
    /// Who looks after our containers.
    owner: label::Owner,
    known: Mutex<HashMap<AttemptId, Seen>>,
    /// What the executor held when it was last asked: while the engine is away nothing else tells of them.
    kept: Mutex<HashSet<AttemptId>>,
    /// Held while containers are found again: each is once.
    finding: tokio::sync::Mutex<()>,
    /// Starts under way, each with the means to call them off.
    starting: Mutex<HashMap<AttemptId, CancellationToken>>,
    /// How far the images are that starts wait for.
    pulling: Mutex<HashMap<AttemptId, tokio::sync::watch::Receiver<images::Progress>>>,
    networks: Networks,
    images: Images,
    /// Held while the holder of a common address is made.
    addresses: tokio::sync::Mutex<()>,
    /// Whether the executor may signal what the engine started; else the engine is asked to.
    is_root: bool,
}

/// What is remembered of a container that has started.
#[derive(Debug, Clone)]
struct Seen {
    started: Started,
    /// What its image, or the job, says that it is stopped with.
    stop_signal: i32,
    /// Where its output is, for the last words.
    logs: PathBuf,
    /// Whether its output has been read to the end.
    read: tokio::sync::watch::Receiver<bool>,
    usage: Usage,
    ties: Ties,
    /// Whether it has a health check.
    has_health: bool,
    /// Its own address, where it has one.
    address: Option<IpAddr>,
}

/// What a container has in common with others of its allocation, and the last of them takes along.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Ties {
    /// Its address.
    address: bool,
    /// A network of their own.
    network: bool,
}

impl Containers {
    /// Uses an engine and the executor of `processes`. `owner` is what makes containers ours, the agent's data directory: another
    /// agent of this machine has its own. Must be called within a tokio runtime.
    pub fn new(processes: &Processes, config: &Config, owner: &Path) -> Containers {
        let images = images::Config {
            auth_file: config.auth_file.clone(),
            keep: config.keep_images,
            ..images::Config::new(owner)
        };
        let token = CancellationToken::new();
        let shared = Arc::new(Shared {
            engine: Arc::new(Engine::at(&config.socket)),
            held: processes.externals(),
            board: ExitQueue::default(),
            owner: label::Owner::of(owner),
            known: Mutex::default(),
            kept: Mutex::default(),
            finding: tokio::sync::Mutex::default(),
            starting: Mutex::default(),
            pulling: Mutex::default(),
            networks: Networks::default(),
            images: Images::new(images),
            addresses: tokio::sync::Mutex::default(),
            is_root: nix::unistd::geteuid().is_root(),
        });
        let looking = {
            let shared = shared.clone();
            async move { shared.engine.look_after().await }
        };
        tokio::spawn(token.clone().run_until_cancelled_owned(looking));
        tokio::spawn(token.clone().run_until_cancelled_owned(shared.clone().hear_ends()));
        tokio::spawn(token.clone().run_until_cancelled_owned(shared.clone().find_when_back()));
        tokio::spawn(token.clone().run_until_cancelled_owned(shared.clone().sweep_orphans()));
        tokio::spawn(token.clone().run_until_cancelled_owned(shared.clone().sweep_unborn()));
        tokio::spawn(token.clone().run_until_cancelled_owned(shared.clone().sweep_images()));
        Containers { shared, _watching: token.drop_guard() }
    }

    /// Returns whether the engine can be reached, to be watched.
    pub fn status(&self) -> tokio::sync::watch::Receiver<Status> {
        self.shared.engine.status()
    }

    /// Removes containers that have ended and networks without any, of agents whose data directory is gone; with `own` also of this one, whose ends
    /// nobody will ask for any more.
    pub async fn sweep(&self, own: bool) {
        self.shared.sweep(own).await;
    }

    /// Returns whether an attempt is a container that this driver has started or found.
    pub fn knows(&self, id: &AttemptId) -> bool {
        self.shared.known().contains_key(id) || lock(&self.shared.kept).contains(id)
    }
}

impl Driver for Containers {
    fn start(&self, spec: StartSpec) -> BoxFuture<'_, Reply<Started, StartFailure>> {
        Box::pin(async move {
            let Program::Container(container) = spec.program.clone() else {
                return Ok(Err(StartFailure {
                    step: "container".into(),
                    errno: None,
                    message: "container: a program of the node is no container".into(),
                    hopeless: true,
                }));
            };
            self.shared.start(&spec, &container).await
        })
    }

    fn call_off(&self, id: &AttemptId) {
        if let Some(token) = lock(&self.shared.starting).get(id) {
            token.cancel();
        }
    }

    fn signal(&self, id: AttemptId, signal: i32) -> BoxFuture<'_, Reply<()>> {
        Box::pin(async move {
            let answer = self.shared.held.signal(id.clone(), signal).await?;
            if answer.is_ok() && !self.shared.is_root {
                self.shared.kill(&id, signal).await?;
            }
            Ok(self.shared.forgive(&id, answer))
        })
    }

    fn stop(&self, id: AttemptId, signal: i32, timeout: Duration) -> BoxFuture<'_, Reply<()>> {
        Box::pin(async move {
            // Of one that was not seen yet the executor knows it.
            let of_image = || self.shared.known().get(&id).map_or(0, |seen| seen.stop_signal);
            let signal = if signal == 0 { of_image() } else { signal };
            let answer = self.shared.held.stop(id.clone(), signal, timeout).await?;
            if answer.is_ok() && !self.shared.is_root {
                self.shared.clone().stop_by_engine(id.clone(), signal, timeout);
            }
            Ok(self.shared.forgive(&id, answer))
        })
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<Known>, Gone>> {
        Box::pin(self.shared.clone().list())
    }

    fn ends(&self) -> Ends {
        self.shared.board.subscribe()
    }

    fn collect(&self, id: AttemptId) -> BoxFuture<'_, Reply<()>> {
        Box::pin(self.shared.clone().collect(id))
    }

    fn set_deadline(&self, id: AttemptId, boot_ms: Option<u64>) -> BoxFuture<'_, Reply<()>> {
        Box::pin(async move {
            let answer = self.shared.held.set_deadline(id.clone(), boot_ms).await?;
            Ok(self.shared.forgive(&id, answer))
        })
    }

    fn pulls(&self, alloc: AllocId) -> Vec<(String, images::Progress)> {
        let pulling = lock(&self.shared.pulling);
        let of_alloc = pulling.iter().filter(|(id, _)| id.alloc == alloc.0);
        of_alloc.map(|(id, progress)| (id.task.clone(), *progress.borrow())).collect()
    }

    fn digest(&self, image: String, auth: Option<Auth>) -> BoxFuture<'_, Result<String, String>> {
        Box::pin(async move {
            let name = ImageName::parse(&image).map_err(|why| format!("the name is {why}"))?;
            let client = self.shared.engine.client().await.map_err(|away| away.to_string())?;
            let wanted = images::Wanted { name, platform: None, auth };
            self.shared.images.digest(&client, &wanted).await.map_err(|refusal| refusal.to_string())
        })
    }

    fn stats(&self, id: AttemptId) -> BoxFuture<'_, Reply<Usage>> {
        Box::pin(self.shared.clone().measure(id))
    }

    fn has_health(&self, id: &AttemptId) -> bool {
        self.shared.known().get(id).is_some_and(|seen| seen.has_health)
    }

    fn address(&self, id: &AttemptId) -> Option<IpAddr> {
        self.shared.known().get(id)?.address
    }

    fn by_hand(&self, id: &AttemptId) -> Option<String> {
        Some(format!("docker exec -it {} sh", self.shared.owner.container(id)))
    }

    fn health(&self, id: AttemptId) -> BoxFuture<'_, Reply<Health>> {
        Box::pin(self.shared.clone().ask_health(id))
    }
}

impl Shared {
    fn known(&self) -> MutexGuard<'_, HashMap<AttemptId, Seen>> {
        lock(&self.known)
    }

    /// A container that ended before the executor heard of it is no unknown one.
    fn forgive(&self, id: &AttemptId, answer: Result<(), Refused>) -> Result<(), Refused> {
        match answer {
            Err(refused) if refused.kind == "unknown" && self.known().contains_key(id) => Ok(()),
            answer => answer,
        }
    }

    /// Has the engine send a signal. One that has ended gets none.
    async fn kill(&self, id: &AttemptId, signal: i32) -> Result<(), Gone> {
        let client = self.engine.client().await.map_err(gone)?;
        let options = KillContainerOptions { signal: signal.to_string() };
        match client.kill_container(&self.owner.container(id), Some(options)).await {
            Ok(()) => Ok(()),
            Err(error) => self.engine.answer(error).map(drop).map_err(gone),
        }
    }

    /// Stops a container whose processes the executor may not signal. This holds for as long as the agent lives.
    fn stop_by_engine(self: Arc<Self>, id: AttemptId, signal: i32, timeout: Duration) {
        tokio::spawn(async move {
            if !timeout.is_zero() {
                let _ = self.kill(&id, signal).await;
                let mut ends = self.held.ends();
                let ended = async { while ends.next().await.is_some_and(|end| end.id != id) {} };
                if tokio::time::timeout(timeout, ended).await.is_ok() {
                    return;
                }
            }
            let _ = self.kill(&id, libc::SIGKILL).await;
        });
    }

    /// Forgets an ended container: at the engine first, so that an agent that dies here finds its end again.
    async fn collect(self: Arc<Self>, id: AttemptId) -> Reply<()> {
        let client = self.engine.client().await.map_err(gone)?;
        let options = RemoveContainerOptions { v: true, force: false, link: false };
        if let Err(error) = client.remove_container(&self.owner.container(&id), Some(options)).await {
            let refusal = self.engine.answer(error).map_err(gone)?;
            // One that is being removed is as good as gone.
            if refusal.is_conflict() && !refusal.message.contains("in progress") {
                return Ok(Err(Refused { kind: "running".into(), message: refusal.message }));
            }
        }
        let answer = self.held.collect(id.clone()).await?;
        let seen = self.known().remove(&id);
        lock(&self.kept).remove(&id);
        self.board.remove(&id);
        let ties = seen.as_ref().map(|seen| seen.ties).unwrap_or_default();
        if ties != Ties::default()
            && let Some(_quiet) = self.networks.quiet(id.alloc).await
        {
            if ties.address {
                self.tidy_address(&client, id.alloc).await;
            }
            // The engine refuses while a container is on it; the last one that goes takes it along.
            let _ = client.remove_network(&self.owner.network(id.alloc)).await;
        }
        if let Some(seen) = seen {
            output::forget(&seen.logs, &id);
        }
        Ok(answer)
    }
}

fn gone(away: engine::Away) -> Gone {
    Gone { why: away.to_string() }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Nothing in here can panic half way.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
