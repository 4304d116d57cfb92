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
use client::drivers::docker::PROJECT;
use client::drivers::docker::engine::{ENGINE_POLL, ENGINE_RETURN, ENGINE_TIMEOUT};
use proto::error::{Error, Kind};
use proto::time::now;
use tokio::time::{Instant, sleep};

use super::Local;
use crate::take_over::{Before, Old, Was, before, to_note};

const SERVICE: &str = "com.docker.compose.service";
const OWN_COMMAND: &str = "com.docker.compose.oneoff";

/// The project whose containers a note is about.
const NOTE: &str = "minijob.take-over";
/// When it was written, in ms.
const NOTED_AT: &str = "minijob.take-over.at";
/// [`Before`] as JSON.
const NOTED: &str = "minijob.take-over.before";

impl Local {
    /// Returns the containers of a project, running or not, by their names.
    ///
    /// # Errors
    /// [`Kind::Refused`] when the engine does not answer.
    pub async fn containers(&self, project: &str) -> Result<Vec<Old>, Error> {
        let client = self.client().await?;
        let mut all = Vec::new();
        for id in self.labelled(&format!("{PROJECT}={project}")).await?.into_keys() {
            match client.inspect_container(&id, None).await {
                Ok(found) => all.push(old(id, found)),
                // It was removed meanwhile.
                Err(bollard::errors::Error::DockerResponseServerError { status_code: 404, .. }) => {}
                Err(error) => return Err(self.refusal(error)),
            }
        }
        all.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(all)
    }

    /// Returns the names of the projects that have containers here.
    ///
    /// # Errors
    /// [`Kind::Refused`] when the engine does not answer.
    pub async fn projects(&self) -> Result<BTreeSet<String>, Error> {
        let labels = self.labelled(PROJECT).await?.into_values();
        Ok(labels.filter_map(|mut labels| labels.remove(PROJECT)).collect())
    }

    /// Returns the labels of containers that have one, by their ids.
    async fn labelled(&self, label: &str) -> Result<BTreeMap<String, HashMap<String, String>>, Error> {
        let filters = HashMap::from([("label".to_owned(), vec![label.to_owned()])]);
        let options = ListContainersOptions { all: true, filters: Some(filters), ..Default::default() };
        let found = self.client().await?.list_containers(Some(options)).await;
        let found = found.map_err(|error| self.refusal(error))?;
        Ok(found.into_iter().filter_map(|one| Some((one.id?, one.labels.unwrap_or_default()))).collect())
    }

    /// Returns how the containers of a project were before anybody began to take them over; nothing: nobody has.
    ///
    /// # Errors
    /// [`Kind::Refused`] when the engine does not answer.
    pub async fn noted(&self, project: &str) -> Result<Before, Error> {
        let mut notes: Vec<(u64, Before)> = Vec::new();
        for (_, labels) in self.notes(project).await? {
            let at = labels.get(NOTED_AT).and_then(|at| at.parse().ok()).unwrap_or(0);
            notes.extend(labels.get(NOTED).and_then(|text| Some((at, serde_json::from_str(text).ok()?))));
        }
        notes.sort_by_key(|(at, _)| *at);
        Ok(before(notes.into_iter().map(|(_, note)| note).collect()))
    }

    async fn notes(&self, project: &str) -> Result<Vec<(String, HashMap<String, String>)>, Error> {
        let filters = HashMap::from([("label".to_owned(), vec![format!("{NOTE}={project}")])]);
        let found =
            self.client().await?.list_volumes(Some(ListVolumesOptions { filters: Some(filters) })).await;
        let volumes = found.map_err(|error| self.refusal(error))?.volumes.unwrap_or_default();
        Ok(volumes.into_iter().map(|volume| (volume.name, volume.labels)).collect())
    }

    /// Notes how containers are, where that is not noted yet, and returns how all were at first. Only then may anything be done to them.
    ///
    /// # Errors
    /// [`Kind::Refused`] when the engine does not answer.
    pub async fn note(&self, project: &str, all: &[Old]) -> Result<Before, Error> {
        let news = to_note(&self.noted(project).await?, all);
        if !news.is_empty() {
            let labels = [
                (NOTE, project.to_owned()),
                (NOTED_AT, now().0.to_string()),
                (NOTED, serde_json::to_string(&news).unwrap_or_default()),
            ];
            let request = VolumeCreateRequest {
                name: Some(format!("minijob-take-over_{project}_{}", now().0)),
                labels: Some(labels.map(|(key, value)| (key.to_owned(), value)).into()),
                ..VolumeCreateRequest::default()
            };
            self.client().await?.create_volume(request).await.map_err(|error| self.refusal(error))?;
        }
        self.noted(project).await
    }

    /// Forgets how they were: it is done, or all is as before.
    ///
    /// # Errors
    /// [`Kind::Refused`] when the engine does not answer.
    pub async fn forget(&self, project: &str) -> Result<(), Error> {
        let client = self.client().await?;
        for (name, _) in self.notes(project).await? {
            let removed = client.remove_volume(&name, None::<RemoveVolumeOptions>).await;
            removed.map_err(|error| self.refusal(error))?;
        }
        Ok(())
    }

    /// Stops a container, as it wants to be stopped, and waits for that. An engine that starts anew, with its machine or without, leaves it stopped.
    ///
    /// # Errors
    /// [`Kind::Refused`] in the engine's words.
    pub async fn stop(&self, old: &Old) -> Result<(), Error> {
        if !matches!(old.now.restart.as_str(), "" | "no" | "unless-stopped") {
            self.restart_policy(&old.id, "unless-stopped", 0).await?;
        }
        // It answers when the container has ended.
        let patience = ENGINE_TIMEOUT * 12 + Duration::from_secs(old.grace_secs);
        let client = self.client().await?.with_timeout(patience);
        client.stop_container(&old.id, None).await.map_err(|error| self.refusal(error))
    }

    /// Makes a container again what it was. An engine that is just away, or a port that is not free yet, gets some time.
    ///
    /// # Errors
    /// [`Kind::Refused`] in the engine's words.
    pub async fn restore(&self, old: &Old, was: &Was) -> Result<(), Error> {
        let until = Instant::now() + ENGINE_RETURN;
        loop {
            match self.restored(old, was).await {
                Err(_) if Instant::now() < until => sleep(ENGINE_POLL / 4).await,
                outcome => return outcome,
            }
        }
    }

    async fn restored(&self, old: &Old, was: &Was) -> Result<(), Error> {
        if was.runs {
            let started = self.client().await?.start_container(&old.id, None).await;
            started.map_err(|error| self.refusal(error))?;
        }
        self.restart_policy(&old.id, &was.restart, was.retries).await
    }

    async fn restart_policy(&self, id: &str, name: &str, retries: i64) -> Result<(), Error> {
        let name = if name.is_empty() { "no" } else { name };
        let name: RestartPolicyNameEnum =
            name.parse().map_err(|why: String| Error::new(Kind::Internal, why))?;
        let policy = RestartPolicy { name: Some(name), maximum_retry_count: Some(retries) };
        let body = ContainerUpdateBody { restart_policy: Some(policy), ..ContainerUpdateBody::default() };
        self.client().await?.update_container(id, body).await.map_err(|error| self.refusal(error))
    }
}

fn old(id: String, found: ContainerInspectResponse) -> Old {
    let (state, config) = (found.state.unwrap_or_default(), found.config.unwrap_or_default());
    let policy = found.host_config.and_then(|host| host.restart_policy).unwrap_or_default();
    let labels = config.labels.unwrap_or_default();
    let mounts = found.mounts.unwrap_or_default().into_iter();
    Old {
        id,
        name: found.name.unwrap_or_default().trim_start_matches('/').to_owned(),
        service: labels.get(SERVICE).cloned().unwrap_or_default(),
        is_own_command: labels.get(OWN_COMMAND).is_some_and(|is| is.eq_ignore_ascii_case("true")),
        now: Was {
            runs: state.running == Some(true) || state.restarting == Some(true),
            restart: policy.name.map(|name| name.to_string()).unwrap_or_default(),
            retries: policy.maximum_retry_count.unwrap_or(0),
        },
        // Only volumes have a name.
        volumes: mounts
            .filter_map(|mount| Some((mount.destination?, mount.name.filter(|name| !name.is_empty())?)))
            .collect(),
        grace_secs: config.stop_timeout.and_then(|secs| u64::try_from(secs).ok()).unwrap_or(10),
    }
}
