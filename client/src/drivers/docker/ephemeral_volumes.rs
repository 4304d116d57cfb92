//! The anonymous volumes of a task that keeps no data for its slot. They belong to one allocation.
//!
//! Docker deletes its own anonymous volumes with their container, and a restart can replace the container.
//! Those of a service are *retired* when the allocation ends: nothing mounts them again, but they stay for a while.

use std::collections::HashMap;
use std::time::Instant;

use bollard::Docker;
use bollard::models::Volume;
use bollard::query_parameters::{ListVolumesOptions, RemoveVolumeOptions};
use client_core::retention::{RetiredVolume, surplus_volume};
use proto::ids::AllocId;
use proto::model::DockerVolumeOptions;

use super::error::{DockerError, Result};
use super::{Shared, label, namespaces};
use crate::drivers::{AttemptId, Container};

/// The task and the path of a volume that is retired instead of deleted, such as `default/shop.db.0/db:/data`.
const MOUNT_LABEL: &str = "minijob.ephemeral";

/// When each volume was first seen to be retired. A restart of the agent only extends the retention.
pub(super) type RetiredSince = tokio::sync::Mutex<HashMap<String, Instant>>;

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
        let mut labels = self.owner.alloc_labels(id.alloc);
        if container.is_service {
            labels.insert(
                MOUNT_LABEL.to_owned(),
                format!("{}/{}:{path}", namespaces::of(&container.job), container.label),
            );
        }
        let settings = DockerVolumeOptions { labels, ..Default::default() };
        let volume = self.create_volume(client, container, &name, &settings).await?;

        // The options of another creator could bind a host path that nothing has checked.
        if !volume.options.is_empty() {
            let message = format!("volume {name} already exists; delete it with `docker volume rm {name}`");
            return Err(DockerError::Volume { message, job_fault: false });
        }
        Ok(name)
    }

    /// Deletes the volumes of an ended allocation, unless it was a service.
    pub(super) async fn release_ephemeral_volumes(&self, client: &Docker, alloc: u64) -> Result<()> {
        let is_of_batch = |volume: &Volume| !volume.labels.contains_key(MOUNT_LABEL);
        self.remove_ephemeral_volumes(client, self.owner.alloc_filter(alloc), is_of_batch).await
    }

    /// Deletes the retired volumes that are too old or too many.
    pub(super) async fn sweep_retired_volumes(&self, client: &Docker) -> Result<()> {
        let mut retired_since = self.retired_volumes.lock().await;
        let known = std::mem::take(&mut *retired_since);
        let mut retired = Vec::new();

        for mut volume in self.list_retired_volumes(client).await? {
            let Some(mount) = volume.labels.remove(MOUNT_LABEL) else { continue };
            let since = known.get(&volume.name).copied().unwrap_or_else(Instant::now);
            retired_since.insert(volume.name.clone(), since);
            retired.push(RetiredVolume { name: volume.name, mount, retired_for: since.elapsed() });
        }

        while !retired.is_empty()
            && let Some(index) = surplus_volume(&retired, self.images.space(client).await)
        {
            let RetiredVolume { name, mount, .. } = retired.remove(index);
            match client.remove_volume(&name, None::<RemoveVolumeOptions>).await {
                Ok(()) => tracing::info!(
                    volume = name,
                    mount,
                    "deleted the ephemeral volume of an ended allocation"
                ),
                Err(error) => drop(self.daemon.classify(error)?),
            }
        }
        Ok(())
    }

    /// Returns the ephemeral volumes of the released allocations, oldest first.
    async fn list_retired_volumes(&self, client: &Docker) -> Result<Vec<Volume>> {
        let listed =
            client.list_volumes(Some(ListVolumesOptions { filters: Some(self.owner.filter()) })).await;
        let mut volumes = self.daemon.check(listed)?.volumes.unwrap_or_default();

        // An allocation has a start, then a container, and then the record of a run. This order therefore misses none.
        let mut live: Vec<AllocId> = self.starting.lock().keys().map(|id| AllocId(id.alloc)).collect();
        let containers = self.list_containers(client, self.owner.filter()).await?;
        live.extend(
            containers.iter().filter_map(|container| label::alloc(container.labels.as_ref()?)).map(AllocId),
        );
        live.extend(self.runs.allocs().await);

        volumes.retain(|volume| {
            label::is_ephemeral_volume(&volume.name, &volume.labels)
                && label::alloc(&volume.labels).is_some_and(|alloc| !live.contains(&AllocId(alloc)))
        });
        volumes.sort_by_key(|volume| super::state::parse_time(volume.created_at.as_ref()));
        Ok(volumes)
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
