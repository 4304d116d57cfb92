//! Decides which jobs get the images that their tags now refer to, and formats the servers' notes on images.

use std::collections::{BTreeMap, BTreeSet};

#[cfg(feature = "daemons")]
use import::docker::LocalDocker;
use proto::api::jobs::ImageUpdate;
use proto::error::Error;
use proto::ids::JobKey;
use proto::view::{ImageNote, ImageState};

use crate::config::docker_socket::DockerSocket;
use crate::files::Loaded;
use crate::output::{Line, Tone};

/// The image options for each job of a command. By default, all jobs keep their images.
#[derive(Debug, Default)]
pub struct ImageUpdates(BTreeMap<JobKey, ImageUpdate>);

impl ImageUpdates {
    /// Builds the image options of each job. `pull` is the flag `--pull`. For a Compose project, they include
    /// the digests that its tags have in this host's Docker daemon, because Compose would use those images.
    ///
    /// # Errors
    /// `Kind::Invalid` if `pull` is set and no job has an image tag.
    pub async fn new(loaded: &Loaded, pull: bool, socket: &DockerSocket) -> Result<Self, Error> {
        let uses_docker = !loaded.projects.is_empty() && socket.path().exists();
        // Local images are optional, so a missing scratch directory is treated like a missing Docker daemon.
        let scratch = if uses_docker { tempfile::tempdir().ok() } else { None };
        #[cfg(feature = "daemons")]
        let docker = scratch.as_ref().map(|scratch| LocalDocker::new(&socket.path(), scratch.path()));

        let mut updates = BTreeMap::new();
        let mut has_tags = false;
        for job in &loaded.jobs {
            // Swarm resolves a tag in its registry, whatever image a node has kept under that tag.
            let follows_local =
                loaded.compose_jobs.contains(&job.key) && !loaded.stack_jobs.contains(&job.key);
            let mut update = ImageUpdate { pull, follows_local, ..ImageUpdate::default() };
            let tasks = job.groups.values().flat_map(|group| group.tasks.values());
            let containers = tasks.filter_map(|task| task.container());
            for container in
                containers.filter(|container| container.is_pinnable() && container.build.is_none())
            {
                has_tags = true;
                // The CLI must work without a Docker daemon, so an error is treated like a missing image.
                #[cfg(feature = "daemons")]
                if follows_local
                    && let Some(docker) = &docker
                    && let Ok(Some(digest)) = docker.digest(container).await
                {
                    update.client_digests.insert(container.image.clone(), digest);
                }
            }
            updates.insert(job.key.clone(), update);
        }

        if pull && !has_tags {
            let message = "`--pull` has no effect, because no task has an `image` with a tag";
            return Err(Error::invalid(message).hint("remove the flag"));
        }
        Ok(Self(updates))
    }

    #[must_use]
    pub fn of(&self, job: &JobKey) -> ImageUpdate {
        self.0.get(job).cloned().unwrap_or_default()
    }

    /// Returns the namespaces of all the command's jobs.
    pub fn namespaces(&self) -> BTreeSet<String> {
        self.0.keys().map(|job| job.namespace.clone()).collect()
    }
}

pub fn image_lines<'n>(job: &'n JobKey, notes: &'n [ImageNote]) -> impl Iterator<Item = Line> + 'n {
    notes.iter().map(move |ImageNote { image, state, message }| {
        let tone = match state {
            ImageState::Updated | ImageState::Local => Tone::Plain,
            ImageState::Moved | ImageState::Unchecked => Tone::Warn,
        };
        Line::new(tone, format!("{job}: {image}: {message}"))
    })
}
