//! Lists and watches the containers that minijob did not start and that have a writable mount.

use std::collections::{HashMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;

use bollard::models::{ContainerSummary, MountPoint};
use client_core::foreign_writers::{ForeignContainer, IGNORE_LABEL, Storage};
use futures::StreamExt;
use proto::model::DockerVolumeOptions;
use tokio::sync::mpsc;

use super::containers::listed_name;
use super::daemon::DOCKER_POLL_INTERVAL;
use super::error::Result;
use super::unmanaged::container_events;
use super::{Shared, label, unavailable};
use crate::drivers::Unavailable;

/// How many containers are remembered between their creation and their start.
const CREATED_CONTAINERS: usize = 256;

/// A handle to the containers of a Docker daemon that minijob did not start.
#[derive(Debug)]
pub struct ForeignContainers(pub(super) Arc<Shared>);

impl ForeignContainers {
    /// Lists the running containers.
    ///
    /// # Errors
    /// If Docker does not respond.
    pub async fn running(&self) -> Result<Vec<ForeignContainer>, Unavailable> {
        self.list("status", &["running", "paused"]).await.map_err(unavailable)
    }

    /// Like [`Self::running`], but a node without Docker has no containers, and neither has a stopped daemon.
    ///
    /// # Errors
    /// If Docker does not respond, although its containers may be running.
    pub async fn possibly_running(&self) -> Result<Vec<ForeignContainer>, Unavailable> {
        let error = match self.running().await {
            Ok(containers) => return Ok(containers),
            Err(error) => error,
        };

        let daemon = &self.0.daemon;
        let is_hung =
            daemon.root().is_some() && tokio::net::UnixStream::connect(&daemon.socket).await.is_ok();
        if is_hung || daemon.has_live_restore() { Err(error) } else { Ok(Vec::new()) }
    }

    /// Sends a message whenever any container starts. It holds the container if that is a foreign writer, even if
    /// the container has ended since.
    pub async fn watch_starts(&self, starts: mpsc::Sender<Option<ForeignContainer>>) -> ! {
        loop {
            // The driver reports an outage of Docker itself.
            self.forward_starts(&starts).await.ok();
            tokio::time::sleep(DOCKER_POLL_INTERVAL).await;
        }
    }

    /// Returns the host directory behind a bind-backed volume.
    pub async fn bind_path(&self, storage: &Storage) -> Option<Storage> {
        let Storage::Volume(name) = storage else { return None };
        let volume = self.0.daemon.client().await.ok()?.inspect_volume(name).await.ok()?;
        let options = volume.options.into_iter().collect();
        let settings = DockerVolumeOptions { driver: Some(volume.driver), options, ..Default::default() };
        settings.bind_path().map(|path| Storage::Path(path.into()))
    }

    async fn forward_starts(&self, starts: &mpsc::Sender<Option<ForeignContainer>>) -> Result<()> {
        let client = self.0.daemon.client().await?;
        let mut events = pin!(container_events(&client, &["create", "start"]));
        // A container with `--rm` can be gone before its start event is handled, so it is read at its creation.
        let mut created: VecDeque<(String, ForeignContainer)> = VecDeque::new();
        while let Some(event) = events.next().await {
            let event = self.0.daemon.check(event)?;
            let Some(id) = event.actor.and_then(|actor| actor.id) else { continue };
            let found = self.list("id", &[id.as_str()]).await?.pop();
            if event.action.as_deref() == Some("start") {
                let earlier = || created.iter().find(|(other, _)| *other == id).map(|(_, it)| it.clone());
                starts.send(found.or_else(earlier)).await.ok();
            } else if let Some(found) = found {
                created.push_front((id, found));
                created.truncate(CREATED_CONTAINERS);
            }
        }
        Ok(())
    }

    async fn list(&self, key: &str, values: &[&str]) -> Result<Vec<ForeignContainer>> {
        let client = self.0.daemon.client().await?;
        let filters = HashMap::from([(key.to_owned(), values.iter().map(|it| (*it).to_owned()).collect())]);
        Ok(self.0.list_containers(&client, filters).await?.iter().filter_map(describe).collect())
    }
}

fn describe(container: &ContainerSummary) -> Option<ForeignContainer> {
    let storage = |mount: &MountPoint| {
        let path = || mount.source.as_ref().map(|path| Storage::Path(path.into()));
        mount.name.clone().filter(|name| !name.is_empty()).map(Storage::Volume).or_else(path)
    };
    let has = |key| container.labels.as_ref().is_some_and(|labels| labels.contains_key(key));
    let mounts = container.mounts.iter().flatten().filter(|mount| mount.rw != Some(false));
    let writes: Vec<Storage> = mounts.filter_map(storage).collect();
    let is_reported = !has(label::OWNER) && !has(IGNORE_LABEL) && !writes.is_empty();
    is_reported.then(|| ForeignContainer { name: listed_name(container).to_owned(), writes })
}
