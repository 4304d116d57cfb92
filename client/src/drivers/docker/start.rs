//! Starts an attempt, in the container of the previous attempt if its create request is unchanged.

use std::sync::Arc;
use std::time::Duration;

use bollard::Docker;
use bollard::models::ContainerInspectResponse;
use client_core::problems::Problem;
use executor::protocol::{ExternalProcess, Start};
use executor::{clock, start_ticks};
use proto::images::LOST_IMAGE_CONDITION;
use proto::model::Pull;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use super::body::{create_body, has_own_network};
use super::containers::{TaskContainer, is_running, last_start, name_of};
use super::daemon::DOCKER_RESTART_TIMEOUT;
use super::error::{DockerError, Result};
use super::exec::{ExecProcess, failure};
use super::output::OutputTarget;
use super::pull::LOST_IMAGE_MESSAGE;
use super::{Shared, TrackedContainer, cursor, health, label, output, state, unavailable};
use crate::drivers::{
    AttemptId, Container, Driver as _, Health, Reply, StartFailure, StartSpec, Started, Usage,
};

/// Additional time for a start per published port. Docker adds firewall rules and a proxy process for each.
const TIME_PER_PORT: Duration = Duration::from_millis(250);

/// Maximum number of attempts to create a container. Each retry follows a fix, such as pulling the image.
const MAX_CREATE_ATTEMPTS: u32 = 5;

/// Time between two attempts to create a container whose name was in use.
const NAME_RETRY_DELAY: Duration = Duration::from_millis(250);

/// How long a restart waits for the output of the previous attempt to be copied.
const RESTART_OUTPUT_TIMEOUT: Duration = Duration::from_secs(5);

impl Shared {
    /// Starts an attempt. If it was already started, returns the original result.
    pub(super) async fn start(
        self: &Arc<Self>,
        spec: &StartSpec,
        container: &Container,
    ) -> Reply<Started, StartFailure> {
        if let Some(tracked) = self.tracked.lock().get(&spec.id) {
            return Ok(Ok(tracked.started));
        }
        if spec.deadline_boot_ms.is_some() && !self.is_root {
            let reason = "fencing a container requires an agent that runs as root: run the agent as root, or remove `singleton` and `stop_after` from the job";
            return Ok(Err(StartFailure::of_node("lease", reason)));
        }
        let token = CancellationToken::new();
        self.starting.lock().insert(spec.id.clone(), token.clone());
        let began = Instant::now();
        let mut launched = self.launch(spec, container, &token).await;
        // Docker may have restarted during the start. A second launch finds a container that the first one has started.
        if matches!(launched, Err(DockerError::Unavailable(_))) && began.elapsed() < DOCKER_RESTART_TIMEOUT {
            launched = self.launch(spec, container, &token).await;
        }
        let outcome = match launched {
            Ok(inspected) => {
                self.check_start_interval(spec.id.alloc, container, &inspected);
                let tracked =
                    self.track(spec.id.clone(), OutputTarget::from_spec(spec), Some(spec), &inspected).await;
                self.correct_cpu_weight(spec, container, &inspected).await;
                tracked
            }
            Err(error) => Ok(Err(error.into_start_failure(spec.program.name()))),
        };
        self.starting.lock().remove(&spec.id);
        outcome
    }

    /// Warns if Docker has dropped the health check's `start_interval`.
    fn check_start_interval(&self, alloc: u64, container: &Container, inspected: &ContainerInspectResponse) {
        let wanted = container.settings.healthcheck.as_ref().and_then(|check| check.start_interval);
        let stored = inspected.config.as_ref().and_then(|config| config.healthcheck.as_ref()?.start_interval);
        if wanted.is_some_and(|time| !time.is_zero()) && stored.is_none() {
            let message = "Docker before version 25 ignores `start_interval` and uses `interval` instead; \
                           upgrade Docker, or remove `start_interval`";
            self.report_as(alloc, &format!("health check of {}", container.label), message);
        }
    }

    /// Prepares and starts the container of an attempt, and returns its inspection.
    async fn launch(
        &self,
        spec: &StartSpec,
        container: &Container,
        token: &CancellationToken,
    ) -> Result<ContainerInspectResponse> {
        let client = token.run_until_cancelled(self.daemon.await_client()).await;
        let client = client.ok_or(DockerError::Canceled)??;
        // The container of an earlier attempt can restart without its image.
        if let Err(error) = self.obtain_by_digest(&client, &spec.id, container, token).await
            && self.find(&client, &spec.id).await?.is_none()
        {
            return Err(error);
        }
        let container = &self.with_pinned_image(&client, container).await?;
        if container.settings.pull == Pull::Always {
            self.pull(&client, &spec.id, container, token).await?;
        }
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
    ) -> Result<ContainerInspectResponse> {
        let generated = || self.owner.container(&spec.id, &container.label);
        let name = container.settings.name.clone().unwrap_or_else(generated);
        // The sandbox whose network namespace the container joins, if any.
        let sandbox = container.sandbox.as_deref();
        self.check_networks(client, container).await?;
        if has_own_network(sandbox.unwrap_or(container)) && container.one_off.is_none() {
            self.ensure_alloc_network(client, spec.id.alloc, &container.job).await?;
        }
        let mut removed = None;
        for _ in 0..MAX_CREATE_ATTEMPTS {
            let found =
                self.find(client, &spec.id).await?.filter(|it| Some(&it.docker_id) != removed.as_ref());
            let existing = found.as_ref().map(|found| &found.inspected);
            if let Some(found) = found.as_ref().filter(|found| found.attempt.as_ref() == Some(&spec.id)) {
                return Ok(found.inspected.clone());
            }
            let prepared = self.prepare_volumes(client, spec, container, existing, token).await?;
            let (spec, container) = (&prepared.spec, &prepared.container);
            let sandbox_result = match sandbox {
                Some(sandbox) => self.ensure_sandbox(client, spec.id.alloc, sandbox).await.map(Some),
                None => Ok(None),
            };
            let sandbox_id = match sandbox_result {
                Err(DockerError::Api(rejection)) if rejection.is_image_missing() => {
                    self.pull(client, &spec.id, container, token).await?;
                    continue;
                }
                result => result?,
            };
            let mut body = create_body(spec, container, &self.owner);
            self.set_cpu_weight(body.host_config.get_or_insert_default(), spec, container);
            self.set_name_server(client, body.host_config.get_or_insert_default(), container).await?;
            let mut stable = label::without_volatile(&body);
            // The tag and the ID of a pinned image name the same image.
            stable.image.take_if(|_| super::pull::local_id(container).is_some());
            // Docker ties a container to the ID of its sandbox, so a new sandbox requires a new container.
            let request = label::fingerprint(&(stable, &name, sandbox_id));
            body.labels.get_or_insert_default().insert(label::REQUEST.to_owned(), request.clone());
            if let Some(found) = found {
                // Even with `recreate`, a container that an operator has started again is adopted.
                if (!container.settings.recreate || is_running(&found.inspected))
                    && label::has_request(&found.inspected, &request)
                    && name_of(&found.inspected) == name
                    && let Some(inspected) = self.restart(client, spec, container, &found, token).await?
                {
                    return Ok(inspected);
                }
                if let Some(previous) = &found.attempt {
                    self.wait_for_output(previous, RESTART_OUTPUT_TIMEOUT).await;
                }
                self.remove(client, spec.id.alloc, &found.docker_id).await?;
                // The new container may get another image, with other volumes.
                removed = Some(found.docker_id);
                continue;
            }
            self.free_name(client, container).await?;
            match self.create(client, &name, container, body).await {
                Ok(docker_id) => {
                    cursor::remove(&spec.log_dir, &spec.id);
                    let started = self.run(client, &docker_id, (&spec.id, container), token).await;
                    if started.is_err() {
                        self.remove(client, spec.id.alloc, &docker_id).await?;
                    }
                    return started;
                }
                // The holder of the name is being created or removed.
                Err(DockerError::Api(it)) if it.is_conflict() => tokio::time::sleep(NAME_RETRY_DELAY).await,
                Err(DockerError::Api(it)) if it.is_image_missing() => {
                    self.pull(client, &spec.id, container, token).await?;
                }
                Err(error) => return Err(error),
            }
        }
        Err(failure(format!("another client keeps creating and removing container {name}")))
    }

    /// Starts an attempt in the container of an earlier one. Returns `None` if a new container is needed. After an
    /// error, the container is kept for the next attempt.
    async fn restart(
        &self,
        client: &Docker,
        spec: &StartSpec,
        container: &Container,
        found: &TaskContainer,
        token: &CancellationToken,
    ) -> Result<Option<ContainerInspectResponse>> {
        let (id, TaskContainer { docker_id, inspected, attempt: previous }) = (&spec.id, found);
        let is_defunct = inspected.state.as_ref().is_some_and(|state| state.dead == Some(true));
        let Some(earlier_start) = last_start(inspected).filter(|_| !is_defunct) else { return Ok(None) };
        if is_running(inspected) {
            if self.has_attempt_ended(found).await? {
                // An operator has started it again, for example with `docker restart`.
                self.runs.begin(spec, docker_id, None).await?;
                return Ok(Some(inspected.clone()));
            }
            // Docker started the previous attempt after the agent had given up on it.
            self.signal_container(client, docker_id, libc::SIGKILL).await?;
            self.final_state_of(client, docker_id).await;
        }
        // Two attempts must never run at once, even if Docker has lost track of one.
        self.kill_leaked(id.alloc, docker_id).await;
        if let Some(previous) = previous {
            self.wait_for_output(previous, RESTART_OUTPUT_TIMEOUT).await;
        }
        self.runs.begin(spec, docker_id, Some(earlier_start)).await?;
        match self.run(client, docker_id, (id, container), token).await {
            Ok(inspected) => Ok(Some(inspected)),
            // The container, one of its networks, or the container of `network_of` no longer exists.
            Err(DockerError::Api(it)) if it.is_not_found() || it.message.contains("No such container") => {
                Ok(None)
            }
            // After a crash of Docker, containerd can keep a stale task that blocks every start of the container.
            Err(DockerError::Api(it))
                if it.message.contains(&format!("task {docker_id}: already exists")) =>
            {
                Ok(None)
            }
            // Docker may still start the attempt, which must then be found.
            Err(error @ DockerError::Unavailable(_)) => Err(error),
            Err(error) => {
                self.runs.end(id, docker_id).await?;
                Err(error)
            }
        }
    }

    /// Returns whether the last attempt in a container has ended, even if the container runs again.
    async fn has_attempt_ended(&self, found: &TaskContainer) -> Result<bool> {
        let Some(id) = &found.attempt else { return Ok(true) };

        // The attempt may have been collected since it was found. That ends the run before it removes the exit.
        Ok(self.exits.get(id).is_some() || self.runs.of(id, &found.docker_id).await?.is_over)
    }

    /// Starts a container, and waits until its program runs.
    async fn run(
        &self,
        client: &Docker,
        docker_id: &str,
        (id, container): (&AttemptId, &Container),
        token: &CancellationToken,
    ) -> Result<ContainerInspectResponse> {
        if token.is_cancelled() {
            return Err(DockerError::Canceled);
        }
        self.connect_networks(client, docker_id).await?;
        let streams = self.connect_caller(id, docker_id).await?;
        let requested_ms = clock::wall_ms();
        let ports = u32::try_from(container.publish.len()).unwrap_or(u32::MAX);
        let slow_client = client.clone().with_timeout(client.timeout() + TIME_PER_PORT * ports);
        self.daemon.check(slow_client.start_container(docker_id, None).await)?;
        let missing = || failure("the container was removed while starting");
        let inspected = self.inspect_container(client, docker_id).await?.ok_or_else(missing)?;
        let pid = inspected.state.as_ref().and_then(|state| u32::try_from(state.pid?).ok()).unwrap_or(0);
        if let Some(streams) = streams {
            // The caller sees the error of an init that cannot execute the program.
            let process = ExecProcess::main(client.clone(), docker_id.to_owned(), pid);
            streams.hand_over(process, container.settings.tty);
        } else if container.settings.init {
            self.wait_for_exec(client, docker_id, pid, requested_ms).await?;
        }
        Ok(inspected)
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
        let docker_id = inspected.id.clone().unwrap_or_default();
        let status = inspected.state.clone().unwrap_or_default();
        let started_at_ms = state::parse_time(status.started_at.as_ref()).unwrap_or_else(clock::wall_ms);
        let pid = status.pid.and_then(|pid| u32::try_from(pid).ok()).unwrap_or(0);
        let started = Started { pid, started_at_ms };
        let configured_signal = inspected.config.as_ref().and_then(|config| config.stop_signal.as_deref());
        let stop_signal = configured_signal.and_then(proto::signals::number).unwrap_or(libc::SIGTERM);
        let mut is_supervised = false;
        if let Some(start_ticks) = start_ticks(pid).filter(|_| status.running == Some(true)) {
            let external = ExternalProcess { pid, start_ticks, started_wall_ms: started_at_ms };
            let request = supervise_request(&id, &target, stop_signal, spec, external);
            match self.executor.send_start(request).await? {
                Ok(_) => is_supervised = true,
                // The process has already exited.
                Err(failure) if failure.errno == Some(libc::ESRCH) => {}
                Err(failure) => return self.abort_start(&id, &docker_id, failure).await,
            }
        }

        let lacks_build = label::of(inspected).is_some_and(|labels| labels.contains_key(label::LOST_IMAGE));
        if lacks_build {
            let problem = Problem::new(LOST_IMAGE_MESSAGE).after(Duration::ZERO);
            self.conditions_of(id.alloc).raise(LOST_IMAGE_CONDITION, problem);
        }

        let (done, output_done) = watch::channel(false);
        let tracked = TrackedContainer {
            started,
            stop_signal,
            logs: target.dir.clone(),
            flushed: output_done,
            usage: Usage::default(),
            docker_id: docker_id.clone(),
            name: name_of(inspected).to_owned(),
            kept_volumes: super::volumes::kept(inspected),
            lacks_build,
            has_health: health::from_inspect(inspected) != Health::None,
            addresses: self.addresses_of(inspected).await,
        };
        self.tracked.lock().insert(id.clone(), tracked);
        let logging =
            inspected.host_config.as_ref().and_then(|host| host.log_config.as_ref()?.typ.as_deref());
        if logging == Some("none") {
            done.send_replace(true);
        } else {
            let (daemon, conditions) = (self.daemon.clone(), self.executor.conditions());
            let source = output::Source { docker_id, pid };
            tokio::spawn(
                output::follow(daemon, conditions, source, id.clone(), target, done).in_current_span(),
            );
        }
        if !is_supervised && spec.is_some() {
            tokio::spawn(self.clone().publish_exit(id, None).in_current_span());
        }
        Ok(Ok(started))
    }

    /// Removes a container that the executor cannot supervise, and returns `failure`.
    async fn abort_start(
        &self,
        id: &AttemptId,
        docker_id: &str,
        failure: StartFailure,
    ) -> Reply<Started, StartFailure> {
        let client = self.daemon.client().await.map_err(unavailable)?;
        self.remove(&client, id.alloc, docker_id).await.map_err(unavailable)?;
        Ok(Err(failure))
    }
}

fn supervise_request(
    id: &AttemptId,
    target: &OutputTarget,
    stop_signal: i32,
    spec: Option<&StartSpec>,
    external: ExternalProcess,
) -> Start {
    Start {
        id: id.clone(),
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
