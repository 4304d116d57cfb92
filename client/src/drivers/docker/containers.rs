//! Creates, finds, renames and removes containers. Each task of an allocation has one container for all its
//! attempts.

use bollard::Docker;
use bollard::models::{ContainerCreateBody, ContainerInspectResponse, ContainerSummary};
use bollard::query_parameters::{
    CreateContainerOptions, ListContainersOptions, RemoveContainerOptions, RenameContainerOptions,
};

use super::error::{DockerError, Result};
use super::label::Filters;
use super::network_settings::JOB;
use super::{COLLECT_OUTPUT_TIMEOUT, Shared, label, namespaces, state, unavailable};
use crate::drivers::{AttemptId, Container, Unavailable};

pub(super) struct TaskContainer {
    pub(super) docker_id: String,
    pub(super) inspected: ContainerInspectResponse,
    /// The attempt that has started in the container and is not yet collected.
    pub(super) attempt: Option<AttemptId>,
}

impl Shared {
    /// Creates a container, and returns its Docker ID.
    pub(super) async fn create(
        &self,
        client: &Docker,
        name: &str,
        container: &Container,
        body: ContainerCreateBody,
    ) -> Result<String> {
        let _guard = self.prepare_static_address(client, container).await?;
        let platform = container.settings.platform.clone().unwrap_or_default();
        let options = CreateContainerOptions { name: Some(name.to_owned()), platform };
        Ok(self.daemon.check(client.create_container(Some(options), body).await)?.id)
    }

    /// Lists containers, including stopped ones.
    pub(super) async fn list_containers(
        &self,
        client: &Docker,
        filters: Filters,
    ) -> Result<Vec<ContainerSummary>> {
        let options = ListContainersOptions { all: true, filters: Some(filters), ..Default::default() };
        self.daemon.check(client.list_containers(Some(options)).await)
    }

    /// Finds the container of the task of `id`, whichever attempt it runs.
    pub(super) async fn find(&self, client: &Docker, id: &AttemptId) -> Result<Option<TaskContainer>> {
        let mut containers = self.task_containers(client, id.alloc).await?.into_iter();
        match containers.find(|(first, _)| first.task == id.task) {
            Some((first, docker_id)) => self.load(client, &first, docker_id).await,
            None => Ok(None),
        }
    }

    /// Returns the first attempt and the Docker ID of each container of an allocation's tasks.
    async fn task_containers(&self, client: &Docker, alloc: u64) -> Result<Vec<(AttemptId, String)>> {
        let identify = |container: ContainerSummary| {
            let labels = container.labels.filter(|labels| !self.owner.is_foreign(labels))?;
            Some((label::attempt(&labels)?, container.id?))
        };
        let listed = self.list_containers(client, self.owner.alloc_filter(alloc)).await?;
        Ok(listed.into_iter().filter_map(identify).collect())
    }

    /// Inspects a container whose labels name the attempt `first`.
    pub(super) async fn load(
        &self,
        client: &Docker,
        first: &AttemptId,
        docker_id: String,
    ) -> Result<Option<TaskContainer>> {
        let Some(inspected) = self.inspect_container(client, &docker_id).await? else { return Ok(None) };
        // The run is read second, so that it is never older than the inspection.
        let run = self.runs.of(first, &docker_id).await?;
        let has_started = last_start(&inspected).is_some_and(|at| Some(at) != run.earlier_start);
        let attempt =
            (has_started && !run.is_over).then(|| AttemptId { attempt: run.attempt, ..first.clone() });
        Ok(Some(TaskContainer { docker_id, inspected, attempt }))
    }

    /// Inspects the container of an attempt. Returns `None` if it does not exist, or if the attempt is over.
    pub(super) async fn inspect(
        &self,
        client: &Docker,
        id: &AttemptId,
    ) -> Result<Option<ContainerInspectResponse>> {
        match self.docker_id(client, id).await? {
            Some(docker_id) => self.inspect_container(client, &docker_id).await,
            None => Ok(None),
        }
    }

    /// Returns the Docker ID of an attempt's container, or `None` if the attempt is over.
    pub(super) async fn docker_id(&self, client: &Docker, id: &AttemptId) -> Result<Option<String>> {
        if let Some(tracked) = self.tracked.lock().get(id) {
            return Ok(Some(tracked.docker_id.clone()));
        }
        let found = self.find(client, id).await?;
        Ok(found.filter(|found| found.attempt.as_ref() == Some(id)).map(|found| found.docker_id))
    }

    /// Inspects a container by its name or Docker ID. Returns `None` if it does not exist.
    pub(super) async fn inspect_container(
        &self,
        client: &Docker,
        container: &str,
    ) -> Result<Option<ContainerInspectResponse>> {
        self.daemon.optional(client.inspect_container(container, None).await)
    }

    /// Returns the container that has the `docker.name` of `container`, if any. Fails unless it belongs to this
    /// agent, or is a stopped container that another agent created for the same job.
    pub(super) async fn check_name(
        &self,
        client: &Docker,
        container: &Container,
    ) -> Result<Option<ContainerInspectResponse>> {
        let Some(name) = &container.settings.name else { return Ok(None) };
        if self.owner.is_reserved(name) {
            return Err(DockerError::ReservedName { name: name.clone() });
        }
        // Docker also resolves prefixes of container IDs, such as `db`.
        let holder = self.inspect_container(client, name).await?.filter(|holder| name_of(holder) == name);
        let is_owned = |holder| label::of(holder).is_some_and(|labels| self.owner.owns(labels));
        match &holder {
            Some(holder) if !is_owned(holder) && !is_stopped_in(holder, &container.job) => {
                Err(DockerError::ForeignName { name: name.clone() })
            }
            _ => Ok(holder),
        }
    }

    /// Takes the `docker.name` of `container` from a stopped container of the same job, which gets its generated
    /// name. That container is not removed, because its exit and output may not be collected yet.
    pub(super) async fn free_name(&self, client: &Docker, container: &Container) -> Result<()> {
        let Some(holder) = self.check_name(client, container).await? else { return Ok(()) };
        let labels = label::of(&holder).cloned().unwrap_or_default();
        let Some(name) = label::generated_name(&labels).filter(|_| is_stopped_in(&holder, &container.job))
        else {
            let is_visible =
                labels.get(JOB).is_some_and(|job| namespaces::of(job) == namespaces::of(&container.job));
            let task = labels.get(label::NAME).filter(|_| is_visible);
            let task = task.cloned().unwrap_or_else(|| "a job of another namespace".to_owned());
            return Err(DockerError::NameInUse { name: name_of(&holder).to_owned(), task });
        };
        self.rename(client, holder.id.as_deref().unwrap_or_default(), name).await
    }

    /// See [`crate::drivers::Containers::free_names`].
    pub(super) async fn free_names(&self, alloc: u64) -> Result<()> {
        let client = self.daemon.client().await?;
        for container in self.list_containers(&client, self.owner.alloc_filter(alloc)).await? {
            let labels = container.labels.as_ref().filter(|labels| self.owner.owns(labels));
            let generated = labels.and_then(label::generated_name);
            if let Some(name) = generated.filter(|name| name != listed_name(&container)) {
                self.rename(&client, container.id.as_deref().unwrap_or_default(), name).await?;
            }
        }
        Ok(())
    }

    async fn rename(&self, client: &Docker, docker_id: &str, name: String) -> Result<()> {
        if let Err(error) = client.rename_container(docker_id, RenameContainerOptions { name }).await {
            // An API error means that it is being removed, which also frees the name.
            self.daemon.classify(error)?;
        }
        Ok(())
    }

    /// Removes a container with its anonymous volumes, even if it is running, and kills any leaked processes.
    pub(super) async fn remove(&self, client: &Docker, alloc: u64, docker_id: &str) -> Result<()> {
        if let Err(error) = client.remove_container(docker_id, removal(true)).await {
            let rejection = self.daemon.classify(error)?;
            // A conflict means that the removal is already in progress.
            if !rejection.is_conflict() && !rejection.is_not_found() {
                return Err(rejection.into());
            }
        }
        self.kill_leaked(alloc, docker_id).await;
        Ok(())
    }

    /// See [`crate::drivers::Containers::may_hold_ports`].
    pub(super) async fn may_hold_ports(&self, alloc: u64, ports: Vec<u16>) -> Result<bool, Unavailable> {
        let client = self.daemon.client().await.map_err(unavailable)?;
        let list = async |mut filters: Filters| {
            // Docker binds the ports of a container while its status is still `created`.
            filters.insert("status".into(), ["created", "running", "paused"].map(str::to_owned).into());
            let options = ListContainersOptions { all: true, filters: Some(filters), ..Default::default() };
            client.list_containers(Some(options)).await.map_err(unavailable)
        };
        let publishes = |container: &ContainerSummary| {
            let mut published = container.ports.iter().flatten().filter_map(|port| port.public_port);
            published.any(|port| ports.contains(&port))
        };
        Ok(!list(self.owner.alloc_filter(alloc)).await?.is_empty()
            || list(self.owner.filter()).await?.iter().any(publishes))
    }

    /// See [`crate::drivers::Containers::release`].
    pub(super) async fn release(&self, alloc: u64) -> Result<()> {
        let _guard = self.releases.read().await;
        let client = self.daemon.client().await?;
        let mut is_complete = true;
        for (first, docker_id) in self.task_containers(&client, alloc).await? {
            let Some(found) = self.load(&client, &first, docker_id).await? else { continue };
            if let Some(id) = &found.attempt {
                if is_running(&found.inspected) {
                    is_complete = false;
                    continue;
                }
                self.wait_for_output(id, COLLECT_OUTPUT_TIMEOUT).await;
            }
            if self.starting.lock().keys().any(|id| id.alloc == alloc) {
                return Ok(());
            }
            self.remove(&client, alloc, &found.docker_id).await?;
        }
        if is_complete && let Some(_guard) = self.networks.block_starts(alloc).await {
            self.remove_sandbox(&client, alloc).await;
            // Most allocations have no network of their own. The periodic cleanup retries other failures.
            let _ = client.remove_network(&self.owner.network(alloc)).await;
            self.release_ephemeral_volumes(&client, alloc).await?;
            self.runs.forget(alloc).await;
            self.conditions_of(alloc).clear(proto::images::LOST_IMAGE_CONDITION);
            self.sweep_retired_volumes(&client).await?;
        }
        Ok(())
    }
}

/// Returns the options that remove a container with its anonymous volumes. `force` kills a running one.
pub(super) fn removal(force: bool) -> Option<RemoveContainerOptions> {
    Some(RemoveContainerOptions { v: true, force, link: false })
}

fn is_stopped_in(inspected: &ContainerInspectResponse, job: &str) -> bool {
    !is_running(inspected)
        && label::of(inspected).and_then(|labels| labels.get(JOB)).is_some_and(|it| it == job)
}

pub(super) fn name_of(inspected: &ContainerInspectResponse) -> &str {
    inspected.name.as_deref().unwrap_or_default().trim_start_matches('/')
}

pub(super) fn listed_name(container: &ContainerSummary) -> &str {
    container.names.iter().flatten().next().map_or("", |name| name.trim_start_matches('/'))
}

pub(super) fn is_running(inspected: &ContainerInspectResponse) -> bool {
    inspected.state.as_ref().is_some_and(|state| state.running == Some(true))
}

/// Returns the time of the container's last start, or `None` if it was never started.
pub(super) fn last_start(inspected: &ContainerInspectResponse) -> Option<String> {
    let at = inspected.state.as_ref()?.started_at.clone();
    state::parse_time(at.as_ref()).and(at)
}
