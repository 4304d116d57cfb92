//! The anonymous volumes of a task that keeps no data for its slot. They last as long as the allocation.
//!
//! Docker deletes its own anonymous volumes with their container, and a restart can replace the container.

use bollard::Docker;
use bollard::models::Volume;
use bollard::query_parameters::{ListVolumesOptions, RemoveVolumeOptions};
use proto::model::DockerVolumeOptions;

use super::error::{DockerError, Result};
use super::{Shared, label};
use crate::drivers::{AttemptId, Container};

impl Shared {
    /// Creates the volume for a path in the container, unless an earlier attempt has. Returns its name.
    pub(super) async fn ensure_ephemeral_volume(
        &self,
        client: &Docker,
        id: &AttemptId,
        container: &Container,
        path: &str,
    ) -> Result<String> {
        let name = self.owner.ephemeral_volume(id, path);
        let settings =
            DockerVolumeOptions { labels: self.owner.alloc_labels(id.alloc), ..Default::default() };
        let volume = self.create_volume(client, container, &name, &settings).await?;

        // The options of another creator could bind a host path that nothing has checked.
        if !volume.options.is_empty() {
            let message = format!("volume {name} already exists; delete it with `docker volume rm {name}`");
            return Err(DockerError::Volume { message, job_fault: false });
        }
        Ok(name)
    }

    /// Deletes the ephemeral volumes that match `filters` and `is_selected`, except those that a container mounts.
    pub(super) async fn remove_ephemeral_volumes(
        &self,
        client: &Docker,
        filters: label::Filters,
        is_selected: impl Fn(&Volume) -> bool,
    ) -> Result<()> {
        let listed = client.list_volumes(Some(ListVolumesOptions { filters: Some(filters) })).await;

        for volume in self.daemon.check(listed)?.volumes.unwrap_or_default() {
            if !label::is_ephemeral_volume(&volume.name, &volume.labels) || !is_selected(&volume) {
                continue;
            }
            if let Err(error) = client.remove_volume(&volume.name, None::<RemoveVolumeOptions>).await {
                self.daemon.classify(error)?;
            }
        }
        Ok(())
    }
}
