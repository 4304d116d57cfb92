//! Finds, stops and restores the containers of a docker-compose project.
//!
//! Their original state is first saved in the labels of an empty Docker volume, so any user can recover after
//! an interrupted command.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use bollard::models::{
    ContainerInspectResponse, ContainerUpdateBody, RestartPolicy, RestartPolicyNameEnum, VolumeCreateRequest,
};
use bollard::query_parameters::{ListContainersOptions, ListVolumesOptions, RemoveVolumeOptions};
use client::drivers::docker::COMPOSE_PROJECT_LABEL;
use client::drivers::docker::daemon::{DOCKER_POLL_INTERVAL, DOCKER_RESTART_TIMEOUT, DOCKER_TIMEOUT};
use proto::error::{Error, Kind};
use proto::time::now;
use tokio::time::{Instant, sleep};

use super::LocalDocker;
use crate::take_over::{ContainerState, OldContainer, SavedStates, merge_states, states_to_save};

const SERVICE_LABEL: &str = "com.docker.compose.service";
const ONE_OFF_LABEL: &str = "com.docker.compose.oneoff";

/// The volume label that names the project whose state is saved.
const STATE_PROJECT_LABEL: &str = "minijob.take-over";
/// The volume label that holds the time of saving, in milliseconds since the Unix epoch.
const STATE_TIME_LABEL: &str = "minijob.take-over.at";
/// The volume label that holds the [`SavedStates`] as JSON.
const STATE_LABEL: &str = "minijob.take-over.before";

impl LocalDocker {
    /// Returns all containers of a project, including stopped ones, sorted by name.
    ///
    /// # Errors
    /// [`Kind::Refused`] if a Docker request fails.
    pub async fn containers(&self, project: &str) -> Result<Vec<OldContainer>, Error> {
        let client = self.client().await?;
        let mut all = Vec::new();
        for id in self.containers_with_label(&format!("{COMPOSE_PROJECT_LABEL}={project}")).await?.into_keys()
        {
            match client.inspect_container(&id, None).await {
                Ok(found) => all.push(to_old_container(id, found)),
                // The container was removed after it was listed.
                Err(bollard::errors::Error::DockerResponseServerError { status_code: 404, .. }) => {}
                Err(error) => return Err(self.to_error(error)),
            }
        }
        all.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(all)
    }

    /// Returns the names of the Compose projects that have containers on this host.
    ///
    /// # Errors
    /// [`Kind::Refused`] if a Docker request fails.
    pub async fn projects(&self) -> Result<BTreeSet<String>, Error> {
        let labels = self.containers_with_label(COMPOSE_PROJECT_LABEL).await?.into_values();
        Ok(labels.filter_map(|mut labels| labels.remove(COMPOSE_PROJECT_LABEL)).collect())
    }

    /// Returns the labels of all containers that match a label filter, keyed by container ID.
    async fn containers_with_label(
        &self,
        label: &str,
    ) -> Result<BTreeMap<String, HashMap<String, String>>, Error> {
        let filters = HashMap::from([("label".to_owned(), vec![label.to_owned()])]);
        let options = ListContainersOptions { all: true, filters: Some(filters), ..Default::default() };
        let found = self.client().await?.list_containers(Some(options)).await;
        let found = found.map_err(|error| self.to_error(error))?;
        Ok(found.into_iter().filter_map(|one| Some((one.id?, one.labels.unwrap_or_default()))).collect())
    }

    /// Returns the saved original states of a project's containers. The result is empty if no takeover is in
    /// progress.
    ///
    /// # Errors
    /// [`Kind::Refused`] if a Docker request fails.
    pub async fn saved_states(&self, project: &str) -> Result<SavedStates, Error> {
        let mut records: Vec<(u64, SavedStates)> = Vec::new();
        for (_, labels) in self.state_volumes(project).await? {
            let at = labels.get(STATE_TIME_LABEL).and_then(|at| at.parse().ok()).unwrap_or(0);
            records.extend(
                labels.get(STATE_LABEL).and_then(|text| Some((at, serde_json::from_str(text).ok()?))),
            );
        }
        records.sort_by_key(|(at, _)| *at);
        Ok(merge_states(records.into_iter().map(|(_, note)| note).collect()))
    }

    async fn state_volumes(&self, project: &str) -> Result<Vec<(String, HashMap<String, String>)>, Error> {
        let filters = HashMap::from([("label".to_owned(), vec![format!("{STATE_PROJECT_LABEL}={project}")])]);
        let found =
            self.client().await?.list_volumes(Some(ListVolumesOptions { filters: Some(filters) })).await;
        let volumes = found.map_err(|error| self.to_error(error))?.volumes.unwrap_or_default();
        Ok(volumes.into_iter().map(|volume| (volume.name, volume.labels)).collect())
    }

    /// Saves the states of the containers that have not been saved yet, and returns all original states. Must
    /// be called before any container is modified.
    ///
    /// # Errors
    /// [`Kind::Refused`] if a Docker request fails.
    pub async fn save_states(&self, project: &str, all: &[OldContainer]) -> Result<SavedStates, Error> {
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
    ///
    /// # Errors
    /// [`Kind::Refused`] if a Docker request fails.
    pub async fn delete_saved_states(&self, project: &str) -> Result<(), Error> {
        let client = self.client().await?;
        for (name, _) in self.state_volumes(project).await? {
            let removed = client.remove_volume(&name, None::<RemoveVolumeOptions>).await;
            removed.map_err(|error| self.to_error(error))?;
        }
        Ok(())
    }

    /// Stops a container gracefully and waits for it to exit. The restart policy is changed first, so that
    /// the container stays stopped if the Docker daemon or the host restarts.
    ///
    /// # Errors
    /// [`Kind::Refused`] with Docker's error message.
    pub async fn stop(&self, old: &OldContainer) -> Result<(), Error> {
        if !matches!(old.state.restart.as_str(), "" | "no" | "unless-stopped") {
            self.set_restart_policy(&old.id, "unless-stopped", 0).await?;
        }
        // Docker responds only after the container has exited.
        let timeout = DOCKER_TIMEOUT * 12 + Duration::from_secs(old.grace_secs);
        let client = self.client().await?.with_timeout(timeout);
        client.stop_container(&old.id, None).await.map_err(|error| self.to_error(error))
    }

    /// Restores a container's original state. Retries for a while, because Docker may be restarting or a port
    /// may still be in use.
    ///
    /// # Errors
    /// [`Kind::Refused`] with Docker's error message.
    pub async fn restore(&self, old: &OldContainer, state: &ContainerState) -> Result<(), Error> {
        let deadline = Instant::now() + DOCKER_RESTART_TIMEOUT;
        loop {
            match self.try_restore(old, state).await {
                Err(_) if Instant::now() < deadline => sleep(DOCKER_POLL_INTERVAL / 4).await,
                outcome => return outcome,
            }
        }
    }

    async fn try_restore(&self, old: &OldContainer, state: &ContainerState) -> Result<(), Error> {
        if state.running {
            let started = self.client().await?.start_container(&old.id, None).await;
            started.map_err(|error| self.to_error(error))?;
        }
        self.set_restart_policy(&old.id, &state.restart, state.retries).await
    }

    async fn set_restart_policy(&self, id: &str, name: &str, retries: i64) -> Result<(), Error> {
        let name = if name.is_empty() { "no" } else { name };
        let name: RestartPolicyNameEnum =
            name.parse().map_err(|reason: String| Error::new(Kind::Internal, reason))?;
        let policy = RestartPolicy { name: Some(name), maximum_retry_count: Some(retries) };
        let body = ContainerUpdateBody { restart_policy: Some(policy), ..ContainerUpdateBody::default() };
        self.client().await?.update_container(id, body).await.map_err(|error| self.to_error(error))
    }
}

fn to_old_container(id: String, found: ContainerInspectResponse) -> OldContainer {
    let (state, config) = (found.state.unwrap_or_default(), found.config.unwrap_or_default());
    let policy = found.host_config.and_then(|host| host.restart_policy).unwrap_or_default();
    let labels = config.labels.unwrap_or_default();
    let mounts = found.mounts.unwrap_or_default().into_iter();
    OldContainer {
        id,
        name: found.name.unwrap_or_default().trim_start_matches('/').to_owned(),
        service: labels.get(SERVICE_LABEL).cloned().unwrap_or_default(),
        is_one_off: labels.get(ONE_OFF_LABEL).is_some_and(|is| is.eq_ignore_ascii_case("true")),
        state: ContainerState {
            running: state.running == Some(true) || state.restarting == Some(true),
            restart: policy.name.map(|name| name.to_string()).unwrap_or_default(),
            retries: policy.maximum_retry_count.unwrap_or(0),
        },
        // Among mounts, only volumes have a name.
        volumes: mounts
            .filter_map(|mount| Some((mount.destination?, mount.name.filter(|name| !name.is_empty())?)))
            .collect(),
        grace_secs: config.stop_timeout.and_then(|secs| u64::try_from(secs).ok()).unwrap_or(10),
    }
}
