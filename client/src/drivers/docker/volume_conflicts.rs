//! Finds other containers that write to volumes. Two databases on the same files would corrupt them.

use std::collections::HashMap;

use bollard::Docker;
use bollard::models::{ContainerSummary, MountPoint};
use client_core::foreign_writers::{ForeignContainer, IGNORE_LABEL, Storage};

use super::containers::listed_name;
use super::error::DockerError;
use super::{Shared, label};
use crate::drivers::Container;

/// A label that docker-compose sets on all its containers. Jobs that were converted from Compose files have the
/// project and service labels too, but not this one.
pub const COMPOSE_ONE_OFF_LABEL: &str = "com.docker.compose.oneoff";

impl Shared {
    /// See [`crate::drivers::Driver::foreign_containers`].
    pub(super) async fn foreign_containers(&self) -> Result<Vec<ForeignContainer>, DockerError> {
        let client = self.daemon.client().await?;
        let filters = HashMap::from([("status".to_owned(), vec!["running".to_owned(), "paused".to_owned()])]);
        let storage = |mount: &MountPoint| {
            let path = || mount.source.as_ref().map(|path| Storage::Path(path.into()));
            mount.name.clone().filter(|name| !name.is_empty()).map(Storage::Volume).or_else(path)
        };
        let describe = |container: &ContainerSummary| {
            let has = |key| container.labels.as_ref().is_some_and(|labels| labels.contains_key(key));
            let mounts = container.mounts.iter().flatten().filter(|mount| mount.rw != Some(false));
            let writes: Vec<Storage> = mounts.filter_map(storage).collect();
            let is_reported = !has(label::OWNER) && !has(IGNORE_LABEL) && !writes.is_empty();
            is_reported.then(|| ForeignContainer { name: listed_name(container).to_owned(), writes })
        };
        Ok(self.list_containers(&client, filters).await?.iter().filter_map(describe).collect())
    }

    /// Fails if a running docker-compose container writes to a volume that `container` needs exclusively.
    pub(super) async fn check_volumes_unused(
        &self,
        client: &Docker,
        container: &Container,
    ) -> Result<(), DockerError> {
        for volume in container.volumes.iter().filter(|volume| !volume.read_only && !volume.shared) {
            let filters =
                [("volume", &*volume.name), ("label", COMPOSE_ONE_OFF_LABEL), ("status", "running")];
            let filters = filters.map(|(key, value)| (key.to_owned(), vec![value.to_owned()]));
            let others = self.list_containers(client, HashMap::from(filters)).await?;
            let writes = |other: &ContainerSummary| {
                let mounts = other.mounts.iter().flatten();
                mounts
                    .into_iter()
                    .any(|mount| mount.name.as_ref() == Some(&volume.name) && mount.rw != Some(false))
            };
            if let Some(other) = others.into_iter().find(writes) {
                let container = listed_name(&other).to_owned();
                return Err(DockerError::VolumeInUse { volume: volume.name.clone(), container });
            }
        }
        Ok(())
    }
}
