//! Removes unused images.

use std::collections::BTreeSet;
use std::path::Path;

use bollard::Docker;
use bollard::errors::Error;
use bollard::query_parameters::{ListContainersOptions, ListImagesOptions, RemoveImageOptions};
use client_core::images::next_to_remove;
use client_core::retention::DiskSpace;
use proto::time::Timestamp;

use super::Images;
use super::inspect_image;

impl Images {
    /// Removes pulled images that have been unused for the retention period, or for a short time if the disk
    /// is nearly full. Returns their IDs. An image that also has other tags is kept.
    ///
    /// # Errors
    /// If a Docker request fails.
    pub async fn sweep(&self, client: &Docker, now: Timestamp) -> Result<Vec<String>, Error> {
        let all = ListContainersOptions { all: true, ..ListContainersOptions::default() };
        let containers = client.list_containers(Some(all)).await?;
        let in_use: BTreeSet<String> = containers.into_iter().filter_map(|item| item.image_id).collect();
        let all = ListImagesOptions { all: true, ..ListImagesOptions::default() };
        let existing = client.list_images(Some(all)).await?.into_iter().map(|image| image.id).collect();
        let mut images = self.0.own_tags.reconcile(&existing, &in_use, now).await;
        let mut removed = Vec::new();
        loop {
            let space = self.space(client).await;
            let Some(next) = next_to_remove(&images, self.0.config.retention, space, now) else {
                return Ok(removed);
            };
            let id = next.id.clone();
            if self.remove(client, &id).await? {
                tracing::info!(image = id, free = space.free, "removed unused image");
                removed.push(id.clone());
            }
            images.retain(|image| image.id != id);
        }
    }

    /// Removes an image and returns whether it is gone. Docker rejects this while a container uses it.
    async fn remove(&self, client: &Docker, id: &str) -> Result<bool, Error> {
        let tags = match inspect_image(client, id).await {
            Ok(found) => found.repo_tags.unwrap_or_default(),
            Err(error) => return status_code(error).map(|_| false),
        };
        let own_tags = self.0.own_tags.tags(id).await;
        let is_shared = tags.iter().any(|tag| !own_tags.contains(tag));
        // An image whose tags have all moved can only be addressed by ID.
        let names = if tags.is_empty() { vec![id.to_owned()] } else { tags };
        for name in names.iter().filter(|name| *name == id || own_tags.contains(*name)) {
            if let Err(error) = client.remove_image(name, None::<RemoveImageOptions>, None).await
                && status_code(error)? == 409
            {
                return Ok(false);
            }
        }
        self.0.own_tags.remove(id).await;
        Ok(!is_shared)
    }

    /// Removes unused images before a pull if the disk is nearly full.
    pub(super) async fn free_space(&self, client: &Docker) {
        if self.space(client).await.is_low()
            && let Err(error) = self.sweep(client, proto::time::now()).await
        {
            tracing::debug!(%error, "cannot remove unused images");
        }
    }

    /// Returns the free space of Docker's disk. If it cannot be determined, the disk is treated as not full.
    pub(crate) async fn space(&self, client: &Docker) -> DiskSpace {
        let root = client.info().await.ok().and_then(|info| info.docker_root_dir).unwrap_or_default();
        let disk_usage = self.0.config.disk_usage.clone();
        let space = tokio::task::spawn_blocking(move || disk_usage.read(Path::new(&root))).await;
        space.ok().flatten().unwrap_or(DiskSpace { free: 0, total: 0 })
    }
}

/// Returns the HTTP status of an API error. Other errors are passed through.
fn status_code(error: Error) -> Result<u16, Error> {
    match error {
        Error::DockerResponseServerError { status_code, .. } => Ok(status_code),
        error => Err(error),
    }
}
