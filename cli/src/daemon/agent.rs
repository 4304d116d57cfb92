//! Starts the agent with its drivers, applies configuration changes, and shuts it down.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use client::config::Config;
use client::drivers::docker;
use client::drivers::process::{ProcessDriver, Status};
use client::drivers::router::DriverRouter;
use client::probes;
use client::runner::tasks::node_settings::Permissions;
use client::runner::tasks::user::DefaultUser;
use client::session::address::{self, AddressSource};
use executor::Connector;
use proto::error::Error;
use proto::model::Resources;
use proto::units::show_duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::Running;
use crate::config::agent::ReloadableSettings;
use crate::config::networks::{self, Networks};
use crate::config::{RegistratorConfig, ResourceAmounts};

/// How long the executor may be unreachable before the agent exits. The reaper normally restarts the executor
/// within milliseconds, or within seconds on a busy host. If that fails, only a new agent process can create
/// an executor, and until then no task can be started, stopped or observed.
const EXECUTOR_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the Docker daemon may be down before the node loses the attribute `driver.docker`.
/// This covers a restart during an upgrade.
const OUTAGE_GRACE: Duration = Duration::from_secs(15);

/// How long a starting agent waits for the first status of the Docker daemon.
const DOCKER_STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// How often the `networks` selectors are resolved again.
const NETWORK_POLL: Duration = Duration::from_secs(5);

pub struct Options {
    /// The agent's configuration, which [`start`] completes from the other fields.
    pub config: Config,
    /// The connection to the executor, which must already be running.
    pub executor: Connector,
    /// The address of this node's tasks. `None` means the `private` network, or else the local address that
    /// connects to the servers.
    pub advertise: Option<String>,
    /// The selectors of the node's addresses. Each service selects one of them.
    pub networks: Networks,
    pub settings: ReloadableSettings,
    pub docker: docker::Config,
    pub registrator: RegistratorConfig,
    /// A bound listener for `/health` and `/metrics`. `None` disables them.
    pub http: Option<TcpListener>,
    /// Development mode: tasks run as the agent's user, and the agent stops them before it exits. Otherwise
    /// tasks outlive the agent.
    pub dev_mode: bool,
}

impl ReloadableSettings {
    fn apply_to(self, config: &mut Config) {
        let with_overrides = |amounts: ResourceAmounts, base: Resources| Resources {
            cpu_millis: amounts.cpu.map_or(base.cpu_millis, u64::from),
            memory_bytes: amounts.memory.unwrap_or(base.memory_bytes),
        };
        config.capacity = Some(with_overrides(self.capacity, client::node::fingerprint::read().capacity));
        config.reserve = with_overrides(self.reserve, Resources::default());
        config.meta = self.meta;
        config.failure_domain = self.failure_domain;
        config.permissions = Permissions {
            root: self.allow_root,
            volumes: self.volumes,
            paths: self.allow_paths,
            users: self.allow_users,
        };
        config.default_user =
            self.default_user.map_or_else(DefaultUser::for_this_process, DefaultUser::Named);
    }
}

pub struct Agent {
    pub running: Running,
    /// Applies new settings. Running tasks are not affected.
    pub settings: watch::Sender<ReloadableSettings>,
}

/// Starts an agent, which keeps retrying while no server is reachable. If the executor is later unreachable
/// for 10 s, the agent exits with an error so that its supervisor restarts it and a new executor is created.
///
/// # Errors
/// `Kind::Refused` if the agent or its HTTP listener cannot start; `Kind::Unavailable` if the executor is
/// lost during startup.
pub async fn start(options: Options) -> Result<Agent, Error> {
    let mut config = build_config(&options)?;
    let Options { config: Config { data_dir, .. }, dev_mode, executor, .. } = options;
    let Drivers { driver, containers, executor_status: status, mut docker_status } =
        drivers(&executor, &options.docker, &data_dir);
    config.docker_attribute = Some(initial_docker_status(&mut docker_status).await);
    let agent = tokio::select! {
        agent = client::agent::Agent::start(config.clone(), driver) => agent,
        reason = wait_for_executor_loss(status.clone()) => return Err(executor_lost_error(&data_dir, &reason)),
    };
    let agent = agent.map_err(|error| Error::refused(super::error_chain(&error)))?;
    if config.names_port.is_none() {
        client::names::turn_off(&data_dir).await;
    }
    let stop = CancellationToken::new();
    let stop_requested = stop.clone();
    if let Some(listener) = options.http {
        serve_probes(listener, &agent, config.token.clone(), stop.clone()).await?;
    }
    let mut drain = options.settings.drain_on_shutdown;
    let (settings, mut changed) = watch::channel(options.settings);
    let running = Running::spawn("agent", stop, async move {
        let apply_changes = async {
            loop {
                tokio::select! {
                    change = changed.changed() => {
                        if change.is_err() {
                            std::future::pending::<()>().await;
                        }
                        let settings = changed.borrow_and_update().clone();
                        drain = settings.drain_on_shutdown;
                        settings.apply_to(&mut config);
                    }
                    status = status_change(&mut docker_status, config.docker_attribute.clone()) => {
                        config.docker_attribute = Some(status);
                    }
                    networks = networks_change(&options.networks, config.networks.clone()) => {
                        if let Some(address) = options.advertise.as_ref().or(networks.get("private")) {
                            config.address.clone_from(address);
                        }
                        config.networks = networks;
                    }
                }
                agent.reload(&config);
            }
        };
        tokio::select! {
            () = stop_requested.cancelled() => {}
            () = apply_changes => {}
            reason = wait_for_executor_loss(status) => {
                // Without the executor, tasks cannot be stopped, even in development mode.
                agent.stop().await;
                return Err(executor_lost_error(&data_dir, &reason));
            }
        }
        if let Some(timeout) = drain {
            drain_node(&agent, timeout).await;
        }
        stop_tasks_if_needed(&agent, dev_mode, drain.is_some()).await;
        agent.stop().await;
        if dev_mode {
            tokio::join!(client::names::shut_down(&data_dir), containers.sweep(true));
            // An exiting executor removes the temporary directory, which the server still uses.
            return Ok(());
        }
        // Let an idle executor exit now instead of after its idle timeout. An executor that still has tasks
        // keeps running.
        tokio::task::spawn_blocking(move || executor::shut_down(&executor)).await.ok();
        Ok(())
    });
    Ok(Agent { running, settings })
}

/// Builds the agent's configuration, except for the Docker status.
fn build_config(options: &Options) -> Result<Config, Error> {
    if executor::suspends_limits() && !options.dev_mode {
        tracing::warn!(
            "the limits of process tasks are suspended whenever this agent is not running; add \
             `DelegateSubgroup=agent` to its systemd unit (systemd 254 or later), or run it as root"
        );
    }
    let mut config = options.config.clone();
    config.networks = networks::resolve(&options.networks)?;
    (config.address, config.address_source) =
        match options.advertise.as_ref().or(config.networks.get("private")) {
            Some(address) => (address.clone(), AddressSource::Configured),
            None => match address::toward(&config.servers) {
                Some(address) => (address.to_string(), AddressSource::Route),
                None => ("127.0.0.1".to_owned(), AddressSource::Route),
            },
        };
    if options.registrator.containers {
        let registrator = options.registrator.resolve(&options.docker.socket, &config.address);
        config.registrator_config = Some(registrator);
    }
    config.docker_socket = Some(options.docker.socket.clone());
    options.settings.clone().apply_to(&mut config);
    if options.dev_mode {
        config.default_user = DefaultUser::SameAsAgent;
        config.permissions.root = proto::model::Namespaces::All;
    }
    Ok(config)
}

/// Serves `/health` and `/metrics` until the agent stops.
async fn serve_probes(
    listener: TcpListener,
    agent: &client::agent::Handle,
    token: Option<String>,
    stop: CancellationToken,
) -> Result<(), Error> {
    let serve = probes::serve(listener, agent.observer(), token, stop).await;
    serve.map_err(|cause| Error::refused(format!("cannot serve /health and /metrics: {cause}")))
}

pub struct Drivers {
    /// Routes each task to its driver.
    pub driver: Arc<DriverRouter>,
    pub containers: Arc<docker::DockerDriver>,
    pub executor_status: watch::Receiver<Status>,
    pub docker_status: watch::Receiver<docker::Status>,
}

/// Creates the drivers of a node. The data directory identifies which containers belong to it.
#[must_use]
pub fn drivers(executor: &Connector, docker_config: &docker::Config, data_dir: &Path) -> Drivers {
    let processes = ProcessDriver::new(executor);
    // Every spelling of the path must find the same containers.
    let data_dir = &data_dir.canonicalize().unwrap_or_else(|_| data_dir.to_owned());
    let containers = Arc::new(docker::DockerDriver::new(&processes, docker_config, data_dir));
    let (executor_status, docker_status) = (processes.status(), containers.status());
    let driver = Arc::new(DriverRouter::new(processes, containers.clone()));
    Drivers { driver, containers, executor_status, docker_status }
}

/// Waits briefly for the first status of the Docker daemon, so that the node does not have to register twice.
async fn initial_docker_status(status: &mut watch::Receiver<docker::Status>) -> docker::Status {
    let _ = tokio::time::timeout(DOCKER_STATUS_TIMEOUT, status.changed()).await;
    status.borrow_and_update().clone()
}

/// Waits until the status differs from the one reported to the servers. An outage counts only after a grace
/// period, so that a Docker upgrade does not make the node register again.
async fn status_change(
    status: &mut watch::Receiver<docker::Status>,
    reported: Option<docker::Status>,
) -> docker::Status {
    let is_up = |status: &docker::Status| matches!(status, docker::Status::Up { .. });
    loop {
        let now = status.borrow_and_update().clone();
        if Some(&now) != reported.as_ref() {
            if is_up(&now) || !reported.as_ref().is_some_and(is_up) {
                return now;
            }
            let recovered = async { status.wait_for(is_up).await.is_ok() };
            if tokio::time::timeout(OUTAGE_GRACE, recovered).await.is_err() {
                return status.borrow_and_update().clone();
            }
            continue;
        }
        if status.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

async fn drain_node(agent: &client::agent::Handle, timeout: Duration) {
    tracing::info!(
        "draining the node for up to {}; send a second signal to exit immediately",
        show_duration(timeout)
    );
    match agent.leave(timeout).await {
        Ok(0) => tracing::info!("the node is drained"),
        Ok(remaining) => tracing::warn!(remaining, "drain timed out; the remaining allocations keep running"),
        // The allocation manager has already stopped, so there is nothing to wait for.
        Err(_) => {}
    }
}

/// Stops the tasks in development mode and when the host shuts down, and otherwise leaves them running. On
/// shutdown, systemd would kill them without regard to their order, stop signals and timeouts.
async fn stop_tasks_if_needed(agent: &client::agent::Handle, dev_mode: bool, was_drained: bool) {
    // Errors are ignored: they mean that the allocation manager has already stopped.
    if dev_mode {
        agent.stop_tasks().await.ok();
    } else if client::node::host_shutdown::is_in_progress(Duration::from_secs(30)).await {
        tracing::info!("the host is shutting down: stopping tasks, which will restart after boot");
        agent.halt().await.ok();
    } else if !was_drained {
        tracing::info!("exiting; tasks keep running");
    }
}

/// Waits until the executor has been unreachable for [`EXECUTOR_TIMEOUT`], and returns the last connection
/// error.
pub async fn wait_for_executor_loss(mut status: watch::Receiver<Status>) -> String {
    let is_connected = |status: &Status| matches!(status, Status::Connected { .. });
    loop {
        if status.wait_for(|status| !is_connected(status)).await.is_err() {
            break;
        }
        let recovered = async { status.wait_for(is_connected).await.is_ok() };
        match tokio::time::timeout(EXECUTOR_TIMEOUT, recovered).await {
            Ok(true) => {}
            Ok(false) => break,
            Err(_) => {
                if let Status::Unavailable { message: reason } = &*status.borrow() {
                    return reason.clone();
                }
            }
        }
    }
    // The driver was dropped, so the agent is already shutting down.
    std::future::pending().await
}

#[must_use]
pub fn executor_lost_error(data_dir: &Path, reason: &str) -> Error {
    let data_dir = data_dir.display();
    let message =
        format!("lost the executor of {data_dir}: {reason}; restart the agent to start a new executor");
    Error::unavailable(message)
}

/// Waits until the selectors resolve to other addresses than `current`. While a selector matches no address, as
/// during a DHCP renewal, the current addresses stay.
async fn networks_change(
    selectors: &Networks,
    current: BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    if selectors.is_empty() {
        return std::future::pending().await;
    }
    loop {
        tokio::time::sleep(NETWORK_POLL).await;
        if let Some(new) = networks::resolve(selectors).ok().filter(|new| *new != current) {
            tracing::warn!(old = ?current, ?new, "the node's addresses have changed");
            return new;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONNECTED: Status = Status::Connected { executor_pid: 7, deaths: 0 };

    fn disconnected(reason: &str) -> Status {
        Status::Unavailable { message: reason.to_owned() }
    }

    #[tokio::test(start_paused = true)]
    async fn executor_is_lost_only_after_the_timeout() {
        let (sender, status) = watch::channel(CONNECTED);
        let started = tokio::time::Instant::now();
        let scenario = async {
            tokio::time::sleep(Duration::from_secs(100)).await;
            sender.send_replace(disconnected("refused"));
            tokio::time::sleep(Duration::from_secs(9)).await;
            sender.send_replace(CONNECTED);
            tokio::time::sleep(Duration::from_secs(100)).await;
            sender.send_replace(disconnected("refused"));
            tokio::time::sleep(Duration::from_secs(5)).await;
            // Another failed attempt does not reset the timeout.
            sender.send_replace(disconnected("no such file"));
            std::future::pending::<()>().await;
        };
        let reason = tokio::select! {
            reason = wait_for_executor_loss(status) => reason,
            () = scenario => panic!("the scenario never finishes"),
        };
        assert_eq!(reason, "no such file");
        assert_eq!(started.elapsed().as_secs(), 219);
        let error = executor_lost_error(Path::new("/data"), &reason);
        assert!(error.message.starts_with("lost the executor of /data: no such file"), "{}", error.message);
    }
}
