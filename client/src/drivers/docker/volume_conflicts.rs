//! Finds other containers that write to volumes. Two databases on the same files would corrupt them.

use std::collections::HashMap;

use bollard::Docker;
use bollard::models::ContainerSummary;

use super::Shared;
use super::containers::listed_name;
use super::error::DockerError;
use crate::drivers::Container;

/// A label that docker-compose sets on all its containers. Jobs that were converted from Compose files have the
/// project and service labels too, but not this one.
pub const COMPOSE_ONE_OFF_LABEL: &str = "com.docker.compose.oneoff";

impl Shared {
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
