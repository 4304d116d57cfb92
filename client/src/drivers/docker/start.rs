//! Creates and starts a container. The name identifies the attempt, which makes the start idempotent.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bollard::Docker;
use bollard::models::ContainerInspectResponse;
use bollard::query_parameters::{CreateContainerOptions, RemoveContainerOptions};
use executor::protocol::{ExternalProcess, Start};
use executor::{clock, start_ticks};
use proto::model::Pull;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::body::{create_body, has_own_network};
use super::daemon::ApiError;
use super::error::DockerError;
use super::output::OutputTarget;
use super::{Shared, SharedResources, TrackedContainer, health, lock, output, state};
use crate::drivers::{
    AttemptId, Container, Driver as _, Health, Reply, StartFailure, StartSpec, Started, Unavailable, Usage,
};

/// Maximum number of attempts to create a container. Each retry follows a fix, such as pulling the image.
const MAX_CREATE_ATTEMPTS: u32 = 4;

/// How long a restart waits for the output of the previous attempt to be copied.
const RESTART_OUTPUT_TIMEOUT: Duration = Duration::from_secs(5);

impl Shared {
    /// Starts an attempt. If it was already started, returns the original result.
    pub(super) async fn start(
        self: &Arc<Self>,
        spec: &StartSpec,
        container: &Container,
    ) -> Reply<Started, StartFailure> {
        if let Some(tracked) = self.tracked().get(&spec.id) {
            return Ok(Ok(tracked.started));
        }
        if spec.deadline_boot_ms.is_some() && !self.is_root {
            let message = "lease: fencing a container requires an agent that runs as root: run the agent as root, or remove `singleton` and `stop_after` from the job"
                .to_owned();
            return Ok(Err(StartFailure { step: "lease".into(), errno: None, message, job_fault: false }));
        }
        let token = CancellationToken::new();
        lock(&self.starting).insert(spec.id.clone(), token.clone());
        let outcome = match self.launch(spec, container, &token).await {
            Ok(inspected) => {
                self.track(spec.id.clone(), OutputTarget::from_spec(spec), Some(spec), &inspected).await
            }
            Err(error) => Ok(Err(error.into_start_failure(spec.program.name()))),
        };
        lock(&self.starting).remove(&spec.id);
        outcome
    }

    /// Prepares and starts the container of an attempt, and returns its inspection.
    async fn launch(
        &self,
        spec: &StartSpec,
        container: &Container,
        token: &CancellationToken,
    ) -> Result<ContainerInspectResponse, DockerError> {
        let client = match token.run_until_cancelled(self.daemon.await_client()).await {
            Some(client) => client?,
            None => return Err(DockerError::Canceled),
        };
        if spec.id.attempt > 1 {
            // Docker may have started the previous attempt without the agent learning of it. Two attempts
            // must never run at once.
            let previous = AttemptId { attempt: spec.id.attempt - 1, ..spec.id.clone() };
            self.wait_for_output(&previous, RESTART_OUTPUT_TIMEOUT).await;
            self.remove(&client, &previous).await?;
        }
        if container.settings.pull == Pull::Always {
            self.pull(&client, &spec.id, container, token).await?;
        }
        self.check_volumes_unused(&client, container).await?;
        self.networks.enter(spec.id.alloc).await;
        let outcome = self.create_and_start(&client, spec, container, token).await;
        self.networks.leave(spec.id.alloc).await;
        outcome
    }

    async fn create_and_start(
        &self,
        client: &Docker,
        spec: &StartSpec,
        container: &Container,
        token: &CancellationToken,
    ) -> Result<ContainerInspectResponse, DockerError> {
        let name = self.owner.container(&spec.id);
        let body = create_body(spec, container, &self.owner);
        // The sandbox whose network namespace the container joins, if any.
        let sandbox = container.sandbox.as_deref();
        if has_own_network(sandbox.unwrap_or(container)) {
            self.networks.ensure(&self.daemon, client, spec.id.alloc, &self.owner).await?;
        }
        for _ in 0..MAX_CREATE_ATTEMPTS {
            let sandbox_result = match sandbox {
                Some(sandbox) => self.ensure_sandbox(client, spec.id.alloc, sandbox).await,
                None => Ok(()),
            };
            match sandbox_result {
                Err(DockerError::Api(rejection)) if rejection.is_image_missing() => {
                    self.pull(client, &spec.id, container, token).await?;
                    continue;
                }
                result => result?,
            }
            let options = CreateContainerOptions {
                name: Some(name.clone()),
                platform: container.settings.platform.clone().unwrap_or_default(),
            };
            let rejection = match client.create_container(Some(options), body.clone()).await {
                Ok(_) if token.is_cancelled() => {
                    self.remove(client, &spec.id).await?;
                    return Err(DockerError::Canceled);
                }
                Ok(_) => return self.run(client, &spec.id, container.settings.init).await,
                Err(error) => self.daemon.classify(error)?,
            };
            if rejection.is_conflict() {
                // An interrupted start left this container. Reuse it if it has run, and recreate it
                // otherwise.
                match self.inspect(client, &spec.id).await? {
                    Some(inspected) if has_run(&inspected) => return Ok(inspected),
                    Some(_) => self.remove(client, &spec.id).await?,
                    None => {}
                }
            } else if rejection.is_image_missing() {
                self.pull(client, &spec.id, container, token).await?;
            } else {
                return Err(rejection.into());
            }
        }
        let message = format!("another client keeps creating and removing container {name}");
        Err(DockerError::Api(ApiError { status: 500, message }))
    }

    async fn run(
        &self,
        client: &Docker,
        id: &AttemptId,
        has_init: bool,
    ) -> Result<ContainerInspectResponse, DockerError> {
        if let Err(error) = client.start_container(&self.owner.container(id), None).await {
            let rejection = self.daemon.classify(error)?;
            self.remove(client, id).await?;
            return Err(rejection.into());
        }
        let missing = || ApiError { status: 500, message: "the container was removed while starting".into() };
        let inspected = self.inspect(client, id).await?.ok_or_else(missing)?;
        let pid = inspected.state.as_ref().and_then(|state| u32::try_from(state.pid?).ok()).unwrap_or(0);
        if has_init && let Err(error) = self.wait_for_exec(client, id, pid).await {
            self.remove(client, id).await?;
            return Err(error);
        }
        Ok(inspected)
    }

    /// Inspects the container of an attempt. Returns `None` if it does not exist.
    pub(super) async fn inspect(
        &self,
        client: &Docker,
        id: &AttemptId,
    ) -> Result<Option<ContainerInspectResponse>, DockerError> {
        match client.inspect_container(&self.owner.container(id), None).await {
            Ok(inspected) => Ok(Some(inspected)),
            Err(error) => match self.daemon.classify(error)? {
                rejection if rejection.is_not_found() => Ok(None),
                rejection => Err(rejection.into()),
            },
        }
    }

    /// Removes the container of an attempt, even if it is running, and kills any leaked processes.
    pub(super) async fn remove(&self, client: &Docker, id: &AttemptId) -> Result<(), DockerError> {
        let inspected = match self.inspect(client, id).await {
            Ok(None) => return Ok(()),
            Ok(Some(inspected)) => inspected.id,
            Err(DockerError::Api(_)) => None,
            Err(error) => return Err(error),
        };
        let options = RemoveContainerOptions { v: true, force: true, link: false };
        if let Err(error) = client.remove_container(&self.owner.container(id), Some(options)).await {
            // An API error means that it is already removed or being removed.
            self.daemon.classify(error)?;
        }
        if let Some(container) = inspected {
            self.kill_leaked(id.alloc, &container).await;
        }
        Ok(())
    }

    /// Tracks a started container, copies its output, and asks the executor to supervise it.
    ///
    /// `spec` is set for a new start and `None` when reattaching. For a new start, an exit that has already
    /// happened is reported too.
    pub(super) async fn track(
        self: &Arc<Self>,
        id: AttemptId,
        target: OutputTarget,
        spec: Option<&StartSpec>,
        inspected: &ContainerInspectResponse,
    ) -> Reply<Started, StartFailure> {
        if let Some(image) = &inspected.image {
            self.images.mark_used(image).await;
        }
        let status = inspected.state.clone().unwrap_or_default();
        let started_at_ms = state::parse_time(status.started_at.as_ref()).unwrap_or_else(clock::wall_ms);
        let pid = status.pid.and_then(|pid| u32::try_from(pid).ok()).unwrap_or(0);
        let started = Started { pid, started_at_ms };
        let configured_signal = inspected.config.as_ref().and_then(|config| config.stop_signal.as_deref());
        let stop_signal = configured_signal.and_then(proto::signals::number).unwrap_or(libc::SIGTERM);
        let external = start_ticks(pid).map(|start_ticks| ExternalProcess {
            pid,
            start_ticks,
            started_wall_ms: started_at_ms,
        });
        let mut is_supervised = false;
        if let Some(external) = external.filter(|_| status.running == Some(true)) {
            match self
                .executor
                .supervise(supervise_request(&id, &target, stop_signal, spec, external))
                .await?
            {
                Ok(_) => is_supervised = true,
                // The process has already exited.
                Err(failure) if failure.errno == Some(libc::ESRCH) => {}
                Err(failure) => return self.abort_start(&id, failure).await,
            }
        }
        let network = inspected.host_config.as_ref().and_then(|host| host.network_mode.as_deref());
        let resources = SharedResources {
            sandbox: network.is_some_and(|mode| mode.starts_with("container:")),
            network: network == Some(&self.owner.network(id.alloc)),
        };
        let name = self.owner.container(&id);
        let (done, output_done) = watch::channel(false);
        let tracked = TrackedContainer {
            started,
            stop_signal,
            logs: target.dir.clone(),
            flushed: output_done,
            usage: Usage::default(),
            shared_resources: resources,
            has_health: health::from_inspect(inspected) != Health::None,
            address: ip_address(inspected),
        };
        self.tracked().insert(id.clone(), tracked);
        tokio::spawn(output::follow(
            self.daemon.clone(),
            self.executor.conditions(),
            name,
            id.clone(),
            target,
            done,
        ));
        if !is_supervised && spec.is_some() {
            tokio::spawn(self.clone().publish_exit(id, None));
        }
        Ok(Ok(started))
    }

    /// Removes a container that the executor cannot supervise, and returns `failure`.
    async fn abort_start(&self, id: &AttemptId, failure: StartFailure) -> Reply<Started, StartFailure> {
        let client = self.daemon.client().await.map_err(super::unavailable)?;
        match self.remove(&client, id).await {
            Ok(()) => Ok(Err(failure)),
            Err(error) => Err(Unavailable { message: error.to_string() }),
        }
    }
}

/// Returns the container's IP address on its first network, by name.
fn ip_address(inspected: &ContainerInspectResponse) -> Option<IpAddr> {
    let networks = inspected.network_settings.as_ref()?.networks.as_ref()?;
    let mut addresses: Vec<_> =
        networks.iter().filter_map(|(name, endpoint)| Some((name, endpoint.ip_address.as_ref()?))).collect();
    addresses.sort_unstable();
    addresses.into_iter().find_map(|(_, address)| address.parse().ok())
}

/// Returns whether the container was ever started.
fn has_run(inspected: &ContainerInspectResponse) -> bool {
    inspected.state.as_ref().is_some_and(|state| state::parse_time(state.started_at.as_ref()).is_some())
}

fn supervise_request(
    id: &AttemptId,
    target: &OutputTarget,
    stop_signal: i32,
    spec: Option<&StartSpec>,
    external: ExternalProcess,
) -> Start {
    Start {
        id: id.clone().into(),
        log_dir: target.dir.display().to_string(),
        log_files: target.policy.files,
        log_file_bytes: target.policy.file_bytes,
        stop_signal,
        stop_timeout_ms: spec.map_or(10_000, |spec| spec.stop_timeout.as_millis() as u64),
        deadline_boot_ms: spec.and_then(|spec| spec.deadline_boot_ms).unwrap_or(0),
        fence_grace_ms: spec.map_or(0, |spec| spec.fence_grace.as_millis() as u64),
        external: Some(external),
        ..Start::default()
    }
}
