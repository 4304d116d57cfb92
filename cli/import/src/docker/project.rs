//! Finds, stops and restores the containers of a docker-compose project.
//!
//! Their original state is first saved in the labels of an empty Docker volume, so any user can recover after
//! an interrupted command.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use bollard::models::{
    ContainerInspectResponse, ContainerUpdateBody, RestartPolicy, RestartPolicyNameEnum, VolumeCreateRequest,
};
use bollard::query_parameters::{
    ListContainersOptions, ListVolumesOptions, RemoveVolumeOptions, RenameContainerOptions,
};
use client::drivers::docker::daemon::{DOCKER_POLL_INTERVAL, DOCKER_RESTART_TIMEOUT, DOCKER_TIMEOUT};
use client::drivers::docker::{COMPOSE_ONE_OFF_LABEL, network_difference};
use proto::error::Error;
use proto::model::{Job, VOLUME_ALIAS_LABEL};
use proto::time::now;
use tokio::time::{Instant, sleep};

use super::LocalDocker;
use crate::take_over::{
    ContainerState, MountSource, ProjectContainer, SavedStates, merge_states, states_to_save,
};

type Labels = HashMap<String, String>;

const SERVICE_LABEL: &str = "com.docker.compose.service";
const PROJECT_LABEL: &str = "com.docker.compose.project";
const NUMBER_LABEL: &str = "com.docker.compose.container-number";
/// The label that all containers of agents have.
const AGENT_LABEL: &str = "minijob.owner";

/// The volume label that names the project whose state is saved.
const STATE_PROJECT_LABEL: &str = "minijob.take-over";
/// The volume label that holds the time of saving, in milliseconds since the Unix epoch.
const STATE_TIME_LABEL: &str = "minijob.take-over.at";
/// The volume label that holds the [`SavedStates`] as JSON.
const STATE_LABEL: &str = "minijob.take-over.before";

impl LocalDocker {
    /// Returns the containers that docker-compose created for a project, including stopped ones, sorted by name.
    pub async fn containers(&self, project: &str) -> Result<Vec<ProjectContainer>, Error> {
        let labels = self.containers_with_label(COMPOSE_ONE_OFF_LABEL).await?;
        self.inspect_all(labels, |of| of.is_some_and(|of| of == project)).await
    }

    /// Returns the containers that agents created for a project. The result includes the sandbox containers of
    /// shared networks, which belong to no service.
    pub async fn job_containers(&self, project: &str) -> Result<Vec<ProjectContainer>, Error> {
        let labels = self.containers_with_label(AGENT_LABEL).await?;
        self.inspect_all(labels, |of| of.is_none_or(|of| of == project)).await
    }

    async fn inspect_all(
        &self,
        labels: BTreeMap<String, Labels>,
        has_project: impl Fn(Option<&String>) -> bool,
    ) -> Result<Vec<ProjectContainer>, Error> {
        let client = self.client().await?;
        let mut all = Vec::new();
        for (id, _) in labels.into_iter().filter(|(_, labels)| has_project(labels.get(PROJECT_LABEL))) {
            match client.inspect_container(&id, None).await {
                Ok(found) => all.push(to_container(id, found)),
                // The container was removed after it was listed.
                Err(bollard::errors::Error::DockerResponseServerError { status_code: 404, .. }) => {}
                Err(error) => return Err(self.to_error(error)),
            }
        }
        all.sort_by(|one, other| one.state.name.cmp(&other.state.name));
        Ok(all)
    }

    /// Returns the names of the Compose projects that have containers on this host.
    pub async fn projects(&self) -> Result<BTreeSet<String>, Error> {
        let labels = self.containers_with_label(COMPOSE_ONE_OFF_LABEL).await?.into_values();
        Ok(labels.filter_map(|mut labels| labels.remove(PROJECT_LABEL)).collect())
    }

    /// Returns the labels of all containers that match a label filter, keyed by container ID.
    async fn containers_with_label(&self, label: &str) -> Result<BTreeMap<String, Labels>, Error> {
        let filters = HashMap::from([("label".to_owned(), vec![label.to_owned()])]);
        let options = ListContainersOptions { all: true, filters: Some(filters), ..Default::default() };
        let found = self.client().await?.list_containers(Some(options)).await;
        let found = found.map_err(|error| self.to_error(error))?;
        let all = found.into_iter().filter_map(|one| Some((one.id?, one.labels.unwrap_or_default())));
        // The image of a job can supply the labels of docker-compose.
        Ok(all.filter(|(_, labels)| label == AGENT_LABEL || !labels.contains_key(AGENT_LABEL)).collect())
    }

    /// Returns a message for each network of the job that is missing or has other settings. The agent cannot
    /// recreate a network while the project's stopped containers are on it.
    pub async fn network_blockers(&self, job: &Job) -> Result<BTreeSet<String>, Error> {
        let existing =
            self.client().await?.list_networks(None).await.map_err(|error| self.to_error(error))?;
        let networks =
            job.groups.values().filter(|it| it.count > 0).flat_map(|group| group.networks.values());
        let messages = networks.filter_map(|wanted| {
            let name = &wanted.name;
            let Some(found) = existing.iter().find(|it| it.name.as_ref() == Some(name)) else {
                return wanted.external.then(|| format!("the external network {name} does not exist"));
            };
            let difference = network_difference("", wanted, found)?;
            Some(format!("the network {name} exists with {difference}: apply the file with `docker compose up -d` first"))
        });
        Ok(messages.collect())
    }

    /// Returns the saved original states of a project's containers. The result is empty if no takeover is in
    /// progress.
    pub async fn saved_states(&self, project: &str) -> Result<SavedStates, Error> {
        let mut records: Vec<(u64, SavedStates)> = Vec::new();
        for (_, labels) in self.state_volumes(project).await? {
            let at = labels.get(STATE_TIME_LABEL).and_then(|at| at.parse().ok()).unwrap_or(0);
            let states = labels.get(STATE_LABEL).and_then(|text| serde_json::from_str(text).ok());
            records.extend(states.map(|states| (at, states)));
        }
        records.sort_by_key(|(at, _)| *at);
        Ok(merge_states(records.into_iter().map(|(_, note)| note).collect()))
    }

    async fn state_volumes(&self, project: &str) -> Result<Vec<(String, Labels)>, Error> {
        let filters = HashMap::from([("label".to_owned(), vec![format!("{STATE_PROJECT_LABEL}={project}")])]);
        let found =
            self.client().await?.list_volumes(Some(ListVolumesOptions { filters: Some(filters) })).await;
        let volumes = found.map_err(|error| self.to_error(error))?.volumes.unwrap_or_default();
        Ok(volumes.into_iter().map(|volume| (volume.name, volume.labels)).collect())
    }

    /// Saves the states of the containers that have not been saved yet, and returns all original states. Must
    /// be called before any container is modified.
    pub async fn save_states(&self, project: &str, all: &[ProjectContainer]) -> Result<SavedStates, Error> {
        let unsaved = states_to_save(&self.saved_states(project).await?, all);
        if !unsaved.is_empty() {
            let labels = [
                (STATE_PROJECT_LABEL, project.to_owned()),
                (STATE_TIME_LABEL, now().0.to_string()),
                (STATE_LABEL, serde_json::to_string(&unsaved).unwrap_or_default()),
            ];
            let request = VolumeCreateRequest {
                name: Some(format!("minijob-take-over_{project}_{}", now().0)),
                labels: Some(labels.map(|(key, value)| (key.to_owned(), value)).into()),
                ..VolumeCreateRequest::default()
            };
            self.client().await?.create_volume(request).await.map_err(|error| self.to_error(error))?;
        }
        self.saved_states(project).await
    }

    /// Deletes the saved states after a completed takeover or rollback.
    pub async fn delete_saved_states(&self, project: &str) -> Result<(), Error> {
        let client = self.client().await?;
        for (name, _) in self.state_volumes(project).await? {
            let removed = client.remove_volume(&name, None::<RemoveVolumeOptions>).await;
            removed.map_err(|error| self.to_error(error))?;
        }
        Ok(())
    }

    /// Makes the agent mount `volume` where it would create the volume `name`. Docker cannot rename a volume, so
    /// `name` becomes an empty volume whose label refers to `volume`.
    ///
    /// # Errors
    /// `Kind::Refused` if `name` exists with data of its own, or if a Docker request fails.
    pub async fn add_alias(&self, name: &str, volume: &str) -> Result<(), Error> {
        self.remove_alias(name).await?;
        let labels = Some(HashMap::from([(VOLUME_ALIAS_LABEL.to_owned(), volume.to_owned())]));
        let request = VolumeCreateRequest { name: Some(name.to_owned()), labels, ..Default::default() };
        let found =
            self.client().await?.create_volume(request).await.map_err(|error| self.to_error(error))?;
        if found.labels.contains_key(VOLUME_ALIAS_LABEL) {
            return Ok(());
        }
        let message =
            format!("the volume {name} has data from an earlier run of the job, which would hide {volume}");
        let hint = format!("if you no longer need that data, delete it with `minijob volume rm {name}`");
        Err(Error::refused(message).hint(hint))
    }

    /// Removes the volume `name` if it is an alias. Any other volume is kept.
    pub async fn remove_alias(&self, name: &str) -> Result<(), Error> {
        let client = self.client().await?;
        if client.inspect_volume(name).await.is_ok_and(|it| it.labels.contains_key(VOLUME_ALIAS_LABEL)) {
            let removed = client.remove_volume(name, None::<RemoveVolumeOptions>).await;
            removed.map_err(|error| self.to_error(error))?;
        }
        Ok(())
    }

    /// Renames a container, unless it already has the name.
    pub async fn rename(&self, id: &str, name: &str) -> Result<(), Error> {
        let client = self.client().await?;
        let found = client.inspect_container(id, None).await.map_err(|error| self.to_error(error))?;
        if found.name.is_some_and(|own| own.trim_start_matches('/') == name) {
            return Ok(());
        }
        let renamed = client.rename_container(id, RenameContainerOptions { name: name.to_owned() }).await;
        renamed.map_err(|error| self.to_error(error))
    }

    /// Stops a container gracefully and waits for it to exit. The restart policy is changed first, so that
    /// the container stays stopped if the Docker daemon or the host restarts.
    pub async fn stop(&self, old: &ProjectContainer) -> Result<(), Error> {
        if !matches!(old.state.restart.as_str(), "" | "no" | "unless-stopped") {
            self.set_restart_policy(&old.id, "unless-stopped", 0).await?;
        }
        // Docker responds only after the container has exited.
        let timeout = DOCKER_TIMEOUT * 12 + Duration::from_secs(old.grace_secs);
        let client = self.client().await?.with_timeout(timeout);
        client.stop_container(&old.id, None).await.map_err(|error| self.to_error(error))?;
        Ok(())
    }

    /// Restores a container's original state. Retries for a while, because Docker may be restarting or a port
    /// may still be in use.
    pub async fn restore(&self, old: &ProjectContainer, state: &ContainerState) -> Result<(), Error> {
        let deadline = Instant::now() + DOCKER_RESTART_TIMEOUT;
        loop {
            match self.try_restore(old, state).await {
                Err(_) if Instant::now() < deadline => sleep(DOCKER_POLL_INTERVAL / 4).await,
                outcome => return outcome,
            }
        }
    }

    async fn try_restore(&self, old: &ProjectContainer, state: &ContainerState) -> Result<(), Error> {
        self.rename(&old.id, &state.name).await?;
        if state.running {
            let started = self.client().await?.start_container(&old.id, None).await;
            started.map_err(|error| self.to_error(error))?;
        }
        self.set_restart_policy(&old.id, &state.restart, state.retries).await
    }

    async fn set_restart_policy(&self, id: &str, name: &str, retries: i64) -> Result<(), Error> {
        let name = if name.is_empty() { "no" } else { name };
        let name: RestartPolicyNameEnum = name.parse().map_err(|reason: String| Error::internal(reason))?;
        let policy = RestartPolicy { name: Some(name), maximum_retry_count: Some(retries) };
        let body = ContainerUpdateBody { restart_policy: Some(policy), ..ContainerUpdateBody::default() };
        self.client().await?.update_container(id, body).await.map_err(|error| self.to_error(error))
    }
}

fn to_container(id: String, found: ContainerInspectResponse) -> ProjectContainer {
    let (state, config) = (found.state.unwrap_or_default(), found.config.unwrap_or_default());
    let policy = found.host_config.and_then(|host| host.restart_policy).unwrap_or_default();
    let labels = config.labels.unwrap_or_default();
    let mounts = found.mounts.unwrap_or_default().into_iter().filter_map(|mount| {
        // Only a volume has a name, and a tmpfs has no source either.
        let volume = mount.name.filter(|name| !name.is_empty()).map(MountSource::Volume);
        let source = volume.or(mount.source.filter(|path| !path.is_empty()).map(MountSource::Path))?;
        Some((mount.destination?.trim_end_matches('/').to_owned(), source))
    });
    let networks = found.network_settings.and_then(|settings| settings.networks).unwrap_or_default();
    ProjectContainer {
        id,
        number: labels.get(NUMBER_LABEL).and_then(|number| number.parse().ok()).unwrap_or(1),
        service: labels.get(SERVICE_LABEL).cloned().unwrap_or_default(),
        is_one_off: labels.get(COMPOSE_ONE_OFF_LABEL).is_some_and(|is| is.eq_ignore_ascii_case("true")),
        state: ContainerState {
            name: found.name.unwrap_or_default().trim_start_matches('/').to_owned(),
            running: state.running == Some(true) || state.restarting == Some(true),
            restart: policy.name.map(|name| name.to_string()).unwrap_or_default(),
            retries: policy.maximum_retry_count.unwrap_or(0),
        },
        mounts: mounts.collect(),
        networks: networks.into_keys().filter(|it| !["bridge", "host", "none"].contains(&&**it)).collect(),
        grace_secs: config.stop_timeout.and_then(|secs| u64::try_from(secs).ok()).unwrap_or(10),
    }
}
