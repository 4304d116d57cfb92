//! Task drivers: the [`Driver`] trait and its implementations.
//!
//! A driver starts each attempt at most once, reports its exit until that is collected, and lists its
//! attempts after an agent restart. [`process`] runs programs through the executor, [`docker`] runs
//! containers, and [`router`] chooses between the two.

pub mod container;
pub(crate) mod convert;
pub mod docker;
pub mod exits;
pub mod isolation;
mod monitor;
pub mod process;
pub mod process_views;
pub mod router;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod unix_sockets;
pub mod volume_policy;

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use client_core::oom::AttemptKills;
pub use container::Container;
use docker::exec::{Exec, ExecRequest};
use docker::foreign::ForeignContainers;
pub use executor::credentials::UserIds;
use executor::leftovers::TaskFacts;
pub use executor::logs::{Destinations as LogSinks, Policy as LogPolicy};
pub use executor::protocol::{Id as AttemptId, RefusalKind, Usage};
pub use exits::{ExitCause, ExitStream, Exited};
pub use isolation::{Bind, Isolation};
use proto::error::Error;
use proto::ids::AllocId;
pub use proto::model::Limits;
use proto::model::{Auth, ExitReason};
use proto::view::ImagePull;
use proto::wire::v1::LocalTag;
use tokio::sync::oneshot;

use crate::node::problems::Conditions;

pub(crate) const DRIVER_RETRY_FIRST: Duration = Duration::from_millis(100);

pub(crate) const DRIVER_RETRY_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, PartialEq)]
pub struct StartSpec {
    pub id: AttemptId,
    pub program: Program,
    /// Arguments, excluding the program name.
    pub args: Vec<String>,
    /// The complete environment. The driver may add variables that begin with `MINIJOB_`.
    pub env: Vec<(String, String)>,
    /// Working directory. Defaults to `/`, or to the image's working directory.
    pub workdir: Option<PathBuf>,
    /// User of a process task. Defaults to the driver's user.
    pub user: Option<UserIds>,
    /// Absolute path of the log directory.
    pub log_dir: PathBuf,
    pub logs: LogPolicy,
    pub log_sinks: LogSinks,
    /// The file with the secrets to redact in the output. See [`executor::logs::redact`].
    pub secrets_file: Option<PathBuf>,
    /// Signal sent to processes that outlive the main process.
    pub stop_signal: i32,
    /// Time between the stop signal and SIGKILL for those processes.
    pub stop_timeout: Duration,
    /// Fence deadline in milliseconds of boot time. It is armed before the task starts.
    pub deadline_boot_ms: Option<u64>,
    /// How long before the fence deadline the stop signal is sent.
    pub fence_grace: Duration,
    /// Reserved CPU. It determines the task's CPU share under contention.
    pub cpu_millis: u64,
    /// Kernel-enforced limits for all processes of the attempt together. The start fails if a limit cannot be
    /// enforced.
    pub limits: Limits,
    pub isolation: Isolation,
    pub binds: Vec<Bind>,
    /// The task's own directories. Mount points may be created below them, and a private `/tmp` does not hide
    /// them.
    pub dirs: Vec<PathBuf>,
}

impl StartSpec {
    /// Returns a spec with the defaults: no arguments or variables, SIGTERM with a 10 s timeout, the default
    /// log policy, and no fence, limits or isolation.
    pub fn new(id: AttemptId, command: impl Into<String>, log_dir: impl Into<PathBuf>) -> StartSpec {
        StartSpec {
            id,
            program: Program::Command(command.into()),
            args: Vec::new(),
            env: Vec::new(),
            workdir: None,
            user: None,
            log_dir: log_dir.into(),
            logs: LogPolicy::default(),
            log_sinks: LogSinks::default(),
            secrets_file: None,
            stop_signal: libc::SIGTERM,
            stop_timeout: Duration::from_secs(10),
            deadline_boot_ms: None,
            fence_grace: Duration::ZERO,
            cpu_millis: 0,
            limits: Limits::default(),
            isolation: Isolation::default(),
            binds: Vec::new(),
            dirs: Vec::new(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Program {
    /// A program on the host: a path, or a name that is looked up in the attempt's `PATH`.
    Command(String),
    Container(Box<Container>),
}

impl Program {
    /// Returns the name to use in messages: the command, the entrypoint, or the image.
    pub fn name(&self) -> &str {
        match self {
            Program::Command(command) => command,
            Program::Container(container) => {
                let entrypoint = container.settings.entrypoint.as_ref().and_then(|words| words.first());
                entrypoint.unwrap_or(&container.settings.image)
            }
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Started {
    /// PID of the main process, as reported by the driver.
    pub pid: u32,
    /// Start time in Unix milliseconds.
    pub started_at_ms: u64,
}

/// The reason that an attempt did not start. The driver keeps no state for it, so the same start can be
/// retried.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct StartFailure {
    /// The step that failed, such as `exec`, `workdir` or `user`.
    pub step: String,
    pub errno: Option<i32>,
    /// A one-line message with the step, the affected object and the cause.
    pub message: String,
    /// Whether the job is at fault, and not the node, Docker or a registry. This fails a deployment at once.
    pub job_fault: bool,
}

impl StartFailure {
    /// Returns a failure without an OS error code that is not the job's fault. Its message starts with the step.
    pub(crate) fn of_node(step: &str, reason: impl fmt::Display) -> Self {
        Self { step: step.into(), errno: None, message: format!("{step}: {reason}"), job_fault: false }
    }
}

impl From<StartFailure> for ExitReason {
    fn from(failure: StartFailure) -> Self {
        let StartFailure { step, errno, message, job_fault } = failure;
        Self::StartFailed { step, errno: errno.unwrap_or(0), message, job_fault }
    }
}

/// The driver did not respond. The request may or may not have taken effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("driver unavailable: {message}")]
pub struct Unavailable {
    pub message: String,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Refused {
    pub kind: RefusalKind,
    pub message: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttemptInfo {
    pub id: AttemptId,
    /// PID of the main process.
    pub pid: u32,
    /// Start time in Unix milliseconds.
    pub started_at_ms: u64,
    pub state: AttemptState,
}

impl AttemptInfo {
    pub fn is_running(&self) -> bool {
        matches!(self.state, AttemptState::Running { .. })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttemptState {
    /// Running. `stopping` is set once a stop has been requested.
    Running { stopping: bool },
    /// Exited but not yet collected. The output tail may be missing here; the exit stream always includes it.
    Exited(Box<Exited>),
}

/// The result of a container's Docker health check, defined by its image or its job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Health {
    /// The attempt has no health check or is not a container.
    None,
    /// The check has not passed yet and is within its start period. Holds the last line of output, if any.
    Starting(String),
    Healthy,
    /// The check is failing. Holds the last line of output.
    Unhealthy(String),
}

/// The result of a driver request. The outer error means that the driver did not respond, and the inner error
/// means that it rejected the request.
pub type Reply<T, E = Refused> = Result<Result<T, E>, Unavailable>;

/// Runs tasks. Every method is idempotent per attempt.
#[async_trait]
pub trait Driver: Send + Sync {
    /// Starts an attempt. Repeating the call returns the same result until the attempt is collected, even if
    /// it has exited. A failed start leaves no state behind.
    async fn start(&self, spec: StartSpec) -> Reply<Started, StartFailure>;

    /// Sends a signal to the main process and its process group, or only to process 1 of a container. Succeeds if
    /// the attempt has already exited.
    async fn signal(&self, id: AttemptId, signal: i32) -> Reply<()>;

    /// Sends `signal`, and after `timeout` sends SIGKILL to all remaining processes, even if the agent is
    /// down by then. Returns immediately; the exit is reported separately. A second call can only shorten the
    /// timeout.
    async fn stop(&self, id: AttemptId, signal: i32, timeout: Duration) -> Reply<()>;

    /// Lists the attempts that are running or have exited but are not yet collected.
    async fn list(&self) -> Result<Vec<AttemptInfo>, Unavailable>;

    /// Subscribes to exits: first all uncollected exits, then each new one. An exit may be delivered more
    /// than once.
    fn exits(&self) -> ExitStream;

    /// Discards the state of an exited attempt. Succeeds for an unknown attempt, and is rejected for a
    /// running one.
    async fn collect(&self, id: AttemptId) -> Reply<()>;

    /// Sets, moves or removes (`None`) the fence deadline, in milliseconds of boot time. All processes of the
    /// attempt are killed at the deadline.
    async fn set_deadline(&self, id: AttemptId, boot_ms: Option<u64>) -> Reply<()>;

    /// Returns the handle through which the driver reports problems. The agent publishes them with its own.
    fn conditions(&self) -> Conditions {
        Conditions::default()
    }

    /// Watches for the driver's own problems until the future is dropped.
    async fn monitor(&self) -> ! {
        std::future::pending().await
    }

    /// Measures the current resource usage of an attempt. For an exited attempt, returns the last
    /// measurement.
    async fn stats(&self, id: AttemptId) -> Reply<Usage>;

    /// Returns the attempts that have had OOM kills and whose main process is running.
    async fn oom_kills(&self) -> Result<Vec<(AttemptId, AttemptKills)>, Unavailable> {
        Ok(Vec::new())
    }

    /// Returns whether a running attempt has a built-in health check, whose result [`Self::health`] returns.
    /// That is unknown for a reattached container until Docker has answered.
    fn has_health(&self, _id: &AttemptId) -> Option<bool> {
        Some(false)
    }

    /// Returns the canonical path of the data directory and the name of its executor, if the driver has one.
    fn executor(&self) -> Option<(PathBuf, String)> {
        None
    }

    /// Returns the result of the attempt's built-in health check.
    async fn health(&self, _id: AttemptId) -> Reply<Health> {
        Ok(Ok(Health::None))
    }

    fn containers(&self) -> &dyn Containers {
        &NoContainers
    }
}

/// The operations that only containers have. The default methods describe a node without Docker.
#[async_trait]
pub trait Containers: Send + Sync {
    /// Pulls a container's image ahead of its start, if the pull policy calls for it. [`Self::pulls`] shows
    /// the progress under the task of `id`. Dropping the future cancels the pull, unless a start has joined
    /// it.
    async fn pull(&self, _id: AttemptId, _container: Container) -> Result<(), StartFailure> {
        Ok(())
    }

    /// Waits for a Docker daemon that is starting, as [`Driver::start`] does. Cancel safe.
    async fn await_docker(&self) -> Result<(), StartFailure> {
        Ok(())
    }

    /// Fails if a container certainly cannot start. Its image must be present. Cancel safe.
    async fn check_container(&self, _spec: StartSpec) -> Result<(), StartFailure> {
        Ok(())
    }

    /// Returns whether a container of this agent may be the holder of `ports`: it has not exited, and it belongs
    /// to `alloc` or publishes one of them. Such a container can outlast its task for a moment.
    async fn may_hold_ports(&self, _alloc: AllocId, _ports: Vec<u16>) -> Result<bool, Unavailable> {
        Ok(false)
    }

    /// Cancels a start in progress. A start that is waiting for something slow, such as an image pull, fails
    /// soon. A start that completes anyway returns its normal result.
    fn cancel_start(&self, _id: &AttemptId) {}

    /// Renames the containers of an allocation that has ended, so that their `docker.name` is free before they are
    /// removed. Does nothing while Docker is unavailable, and gives up if Docker is slow.
    async fn free_names(&self, _alloc: AllocId) {}

    /// Removes the containers that the driver has kept for the restarts of an allocation that has ended. A running
    /// attempt is not affected. If anything remains, [`Self::unreleased`] lists the allocation after its
    /// attempts are collected.
    async fn release(&self, _alloc: AllocId) {}

    /// Returns the allocations for which the driver keeps the containers of collected attempts.
    async fn unreleased(&self) -> Vec<AllocId> {
        Vec::new()
    }

    /// Returns the time since Docker's last outage, or `None` during one. Makes no request.
    fn docker_uptime(&self) -> Option<Duration> {
        Some(Duration::MAX)
    }

    /// Returns the directory in which containers and images are stored, once it is known.
    fn container_root(&self) -> Option<PathBuf> {
        None
    }

    /// Returns the last known image pull progress for the tasks of an allocation. Makes no request.
    fn pulls(&self, _alloc: AllocId) -> Vec<(String, ImagePull)> {
        Vec::new()
    }

    /// Sets the logins, by registry, for the pulls of an allocation whose containers have no `auth`.
    fn set_logins(&self, _alloc: AllocId, _logins: std::collections::BTreeMap<String, Auth>) {}

    /// Resolves an image tag to its current `sha256:...` digest by querying the registry. Uses `auth` if
    /// given, and the node's credentials otherwise.
    async fn digest(&self, _image: String, _auth: Option<Auth>) -> Result<String, String> {
        Err("Docker is not available on this node".to_owned())
    }

    /// Returns what an image tag refers to on this node, or `None` if Docker does not respond.
    async fn local_tag(&self, _image: String) -> Option<LocalTag> {
        None
    }

    /// Returns the kept anonymous volumes of a task's last attempt, until it is collected. Makes no request.
    fn kept_volumes(&self, _alloc: AllocId, _task: &str) -> Vec<String> {
        Vec::new()
    }

    /// Gives access to the containers that minijob did not start. `None` if the driver runs no containers.
    fn foreign_containers(&self) -> Option<ForeignContainers> {
        None
    }

    /// Returns the node's images and its Docker daemon. `None` if the driver runs no containers.
    fn images(&self) -> Option<(&docker::images::Images, &docker::daemon::Daemon)> {
        None
    }

    /// Gives access to the data of Docker's volumes. `None` if the driver runs no containers.
    fn volume_data(&self) -> Option<docker::volume_data::VolumeData> {
        None
    }

    /// Deletes a Docker volume and its data, unless a container mounts it.
    async fn remove_volume(&self, _name: String) -> Result<(), Error> {
        Err(Error::refused("Docker is not available on this node"))
    }

    /// Returns the IP address of a running attempt, or `None` if it is only reachable at the node's address.
    fn address(&self, id: &AttemptId) -> Option<IpAddr> {
        self.addresses(id)?.first().copied()
    }

    /// Returns the addresses of a container on all its networks, or `None` if the driver does not know the attempt.
    fn addresses(&self, _id: &AttemptId) -> Option<Vec<IpAddr>> {
        None
    }

    /// Returns the facts and the name of each running container of another executor. The list is empty if
    /// Docker is unavailable.
    async fn containers_of(&self, _executor: String) -> Vec<(TaskFacts, String)> {
        Vec::new()
    }

    /// Stops the containers of another executor with their stop signals and timeouts, and removes them. Errors
    /// are ignored; [`Self::containers_of`] shows what remains.
    async fn remove_containers_of(&self, _executor: String) {}

    fn container_name(&self, _id: &AttemptId) -> Option<String> {
        None
    }

    /// Starts a command in the attempt's container. Each call starts another command.
    async fn exec(&self, _id: AttemptId, _request: ExecRequest) -> Reply<Exec, StartFailure> {
        Err(Unavailable { message: "Docker is not available on this node".into() })
    }

    /// Requests the standard streams of a container's main process. Call it before the start, which delivers them.
    fn attach(&self, _id: AttemptId) -> oneshot::Receiver<Exec> {
        oneshot::channel().1
    }
}

struct NoContainers;

impl Containers for NoContainers {}
