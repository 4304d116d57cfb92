//! Builds the images of the tasks that have `build`, and uploads them to the cluster.

mod docker;
mod platform;
mod upload;

use proto::error::Error;
use proto::images::ImageKey;
use proto::model::{Build, Container, ImageName, Job, Pull};

pub(super) use upload::copy_node_builds;

use crate::api_client::{Servers, read};
use crate::config::docker_socket::DockerSocket;
use crate::output::Progress;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Deploy,
    /// Only the names of the images are needed.
    Plan,
}

/// Replaces each `build` by the name of its image. That name has the image's digest, so an unchanged build changes no job.
///
/// # Errors
/// Fails on the first image that cannot be built or uploaded.
pub async fn build_images(
    jobs: &mut [Job],
    purpose: Purpose,
    socket: &DockerSocket,
    servers: &Servers,
    progress: &mut Progress,
) -> Result<(), Error> {
    for job in jobs {
        while let Some((task, container, build)) = next_build(job) {
            // As in Compose, another task can name the image without repeating its build.
            let has_same_image = |other: &Container| match &other.build {
                Some(_) => {
                    (&other.build, &other.platform, &other.image)
                        == (&container.build, &container.platform, &container.image)
                }
                None => ImageName::parse(&other.image) == ImageName::parse(&container.image),
            };

            let nodes = read::nodes(servers, None).await?.view.items;
            let runners = platform::runners(&nodes, job, has_same_image);
            let platform = container.platform.clone().map_or_else(|| platform::of(&job.key, &runners), Ok)?;

            progress.text(&format!("{}: building {} for {platform}", job.key, build.context));
            let name = format!("{}/{}/{task}", job.key.namespace, job.key.name);
            let image = docker::build(socket, &build, &platform, &name, progress.stderr).await?;

            let key = ImageKey::built(&job.key, &image.id);
            if purpose == Purpose::Deploy {
                upload::upload(servers, &job.key, &runners, image, progress).await?;
            }
            for user in job.containers_mut().filter(|other| has_same_image(other)) {
                user.image.clone_from(&key.reference);
                user.build = None;
                user.pull = Pull::default();
            }
        }
    }
    Ok(())
}

fn next_build(job: &Job) -> Option<(String, Container, Box<Build>)> {
    job.groups.values().flat_map(|group| &group.tasks).find_map(|(name, task)| {
        let container = task.container()?;
        Some((name.clone(), container.clone(), container.build.clone()?))
    })
}
