//! Detects volumes that docker-compose containers still write to. Two databases on the same files would
//! corrupt them.

use std::collections::HashMap;

use bollard::Docker;
use bollard::models::ContainerSummary;
use bollard::query_parameters::ListContainersOptions;

use super::Shared;
use super::error::DockerError;
use crate::drivers::Container;

/// The label in which docker-compose stores the project name.
pub const COMPOSE_PROJECT_LABEL: &str = "com.docker.compose.project";

impl Shared {
    /// Fails if a running docker-compose container writes to a volume that `container` needs exclusively.
    pub(super) async fn check_volumes_unused(
        &self,
        client: &Docker,
        container: &Container,
    ) -> Result<(), DockerError> {
        for volume in container.volumes.iter().filter(|volume| !volume.read_only && !volume.shared) {
            let filters =
                [("volume", &*volume.name), ("label", COMPOSE_PROJECT_LABEL), ("status", "running")];
            let filters = filters.map(|(key, value)| (key.to_owned(), vec![value.to_owned()]));
            let options =
                ListContainersOptions { filters: Some(HashMap::from(filters)), ..Default::default() };
            let others = match client.list_containers(Some(options)).await {
                Ok(others) => others,
                Err(error) => return Err(self.daemon.classify(error)?.into()),
            };
            let writes = |other: &ContainerSummary| {
                let mounts = other.mounts.iter().flatten();
                mounts
                    .into_iter()
                    .any(|mount| mount.name.as_ref() == Some(&volume.name) && mount.rw != Some(false))
            };
            if let Some(other) = others.into_iter().find(writes) {
                let name = other.names.and_then(|names| names.into_iter().next()).unwrap_or_default();
                let container = name.trim_start_matches('/').to_owned();
                return Err(DockerError::VolumeInUse { volume: volume.name.clone(), container });
            }
        }
        Ok(())
    }
}
