//! Removes unused images.

use std::collections::BTreeSet;
use std::path::Path;

use bollard::Docker;
use bollard::errors::Error;
use bollard::query_parameters::{ListContainersOptions, ListImagesOptions, RemoveImageOptions};
use client_core::images::next_to_go;
use client_core::retention::Space;
use proto::time::Timestamp;

use super::Images;

impl Images {
    /// Removes images of ours that no container has used for as long as they are kept, or a short time on a disk that is nearly full, and returns
    /// their ids. An image that somebody else has tagged as well stays.
    ///
    /// # Errors
    /// What the engine says when it cannot be asked.
    pub async fn sweep(&self, client: &Docker, now: Timestamp) -> Result<Vec<String>, Error> {
        let all = ListContainersOptions { all: true, ..ListContainersOptions::default() };
        let containers = client.list_containers(Some(all)).await?;
        let in_use: BTreeSet<String> = containers.into_iter().filter_map(|one| one.image_id).collect();
        let all = ListImagesOptions { all: true, ..ListImagesOptions::default() };
        let there = client.list_images(Some(all)).await?.into_iter().map(|image| image.id).collect();
        let mut images = self.0.ours.settle(&there, &in_use, now).await;
        let mut gone = Vec::new();
        loop {
            let space = self.space(client).await;
            let Some(next) = next_to_go(&images, self.0.config.keep, space, now) else { return Ok(gone) };
            let id = next.id.clone();
            if self.remove(client, &id).await? {
                tracing::info!(image = id, free = space.free, "nobody has used it any more: removed");
                gone.push(id.clone());
            }
            images.retain(|image| image.id != id);
        }
    }

    /// Removes an image, and returns whether it has gone. The engine refuses where a container is made of it.
    async fn remove(&self, client: &Docker, id: &str) -> Result<bool, Error> {
        let tags = match client.inspect_image(id).await {
            Ok(found) => found.repo_tags.unwrap_or_default(),
            Err(error) => return refused(error).map(|_| false),
        };
        let ours = self.0.ours.tags(id).await;
        let is_shared = tags.iter().any(|tag| !ours.contains(tag));
        // One whose tags have moved on to another image is known by its id alone.
        let names = if tags.is_empty() { vec![id.to_owned()] } else { tags };
        for name in names.iter().filter(|name| *name == id || ours.contains(*name)) {
            if let Err(error) = client.remove_image(name, None::<RemoveImageOptions>, None).await
                && refused(error)? == 409
            {
                return Ok(false);
            }
        }
        self.0.ours.forget(id).await;
        Ok(!is_shared)
    }

    /// Makes room where there is little, before more comes.
    pub(super) async fn make_room(&self, client: &Docker) {
        if self.space(client).await.is_low()
            && let Err(error) = self.sweep(client, proto::time::now()).await
        {
            tracing::debug!(%error, "images stay");
        }
    }

    /// Looks how full the disk is that has the images. One of which nothing is known is not full.
    async fn space(&self, client: &Docker) -> Space {
        let root = client.info().await.ok().and_then(|info| info.docker_root_dir).unwrap_or_default();
        let gauge = self.0.config.gauge.clone();
        let looked = tokio::task::spawn_blocking(move || gauge.read(Path::new(&root))).await;
        looked.ok().flatten().unwrap_or(Space { free: 0, total: 0 })
    }
}

/// Returns the status with which the engine refused.
fn refused(error: Error) -> Result<u16, Error> {
    match error {
        Error::DockerResponseServerError { status_code, .. } => Ok(status_code),
        error => Err(error),
    }
}
