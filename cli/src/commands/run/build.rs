//! `minijob run --build`: builds a job's images before submitting it.

use import::compose::ProjectInfo;
use import::docker::LocalDocker;
use import::image_build::Build;
use proto::api::jobs::ExportJob;
use proto::error::{Error, Kind};
use proto::ids::JobKey;
use proto::model::{ImageName, Job, Pull};

use super::docker::Args;
use super::local_node;
use crate::api_client::{Servers, read};
use crate::output::{Line, Progress, Tone};

/// The image label that names the job for which the image was built. The label is part of the image ID, so
/// separate builds for two jobs produce separate images, and each job's cleanup finds only its own.
const JOB_LABEL: &str = "minijob.built_for";

/// The number of hexadecimal digits of an image ID that appear in its tag, as in Docker's short IDs.
const HASH_DIGITS: usize = 12;

/// Builds the images of the compose projects and updates the jobs to use them. Without `--push`, pins the
/// jobs to this node. Removes the earlier images that no version of their job needs.
///
/// # Errors
/// Fails on the first image that cannot be built or pushed. Nothing is submitted in that case.
pub(super) async fn build(
    args: &Args,
    local: &LocalDocker,
    jobs: &mut [Job],
    projects: &[ProjectInfo],
    servers: &Servers,
    progress: &mut Progress,
) -> Result<(), Error> {
    let builds: Vec<&Build> = projects.iter().flat_map(|project| &project.builds).collect();
    let registry = args.push.as_deref();
    if registry.is_none() {
        pin_to_build_host(jobs, &builds, servers, progress).await?;
    }

    let mut built = Vec::new();
    for build in builds {
        let mut build = build.clone();
        if let Some(job) = jobs.iter().find(|job| uses_image(job, &build.image)) {
            build.labels.insert(JOB_LABEL.to_owned(), job.key.to_string());
        }
        let image = build_image(&build, registry, local, progress).await?;

        let containers = jobs.iter_mut().flat_map(Job::containers_mut);
        for container in containers.filter(|container| container.image == build.image) {
            container.image.clone_from(&image);
            if registry.is_none() {
                // The image is in no registry, so a pull would fail with a misleading error.
                container.pull = Pull::Never;
            }
        }
        built.push(image);
    }

    // Old images only take up disk space, so a failed cleanup does not stop the deployment.
    for Job { key, .. } in jobs {
        if let Err(error) = remove_old_images(key, &built, local, servers, progress).await {
            progress.text(&format!("{key}: cannot remove the images of earlier builds: {}", error.message));
        }
    }
    Ok(())
}

/// Pins each job that uses one of the built images to the local node.
async fn pin_to_build_host(
    jobs: &mut [Job],
    builds: &[&Build],
    servers: &Servers,
    progress: &mut Progress,
) -> Result<(), Error> {
    for job in jobs {
        let Some(build) = builds.iter().find(|build| uses_image(job, &build.image)) else { continue };
        let reason = format!("where image {} is built", build.image);
        let node = local_node::pin(servers, job, &reason).await?;
        progress.text(&format!(
            "{}: pinned to {node}, the only node with image {}; use `--push REGISTRY` to run it anywhere",
            job.key, build.image
        ));
    }
    Ok(())
}

fn uses_image(job: &Job, image: &str) -> bool {
    job.clone().containers_mut().any(|container| container.image == image)
}

/// Removes the images that were built for a job, except those in `built` and those of its retained versions.
async fn remove_old_images(
    job: &JobKey,
    built: &[String],
    local: &LocalDocker,
    servers: &Servers,
    progress: &mut Progress,
) -> Result<(), Error> {
    let mut old = local.tags_with_label(format!("{JOB_LABEL}={job}")).await?;
    // Only tags that end in the content hash are removed. The user or docker-compose may rely on the others.
    old.retain(|(id, tag)| tag.ends_with(&content_hash(id)) && !built.contains(tag));
    if old.is_empty() {
        return Ok(());
    }

    let JobKey { namespace, name } = job;
    let versions = match read::history(servers, namespace, name).await {
        Err(error) if error.kind == Kind::NotFound => Vec::new(),
        history => history?.view.items,
    };
    for retained in &versions {
        let request =
            ExportJob { name: name.clone(), namespace: namespace.clone(), version: Some(retained.version) };
        let export = servers.send(&request).await?;
        old.retain(|(_, tag)| !export.job_file.contains(tag));
    }

    for (_, tag) in old {
        if local.remove_tag(&tag).await? {
            progress.text(&format!("{job}: removed image {tag}, which no retained version uses"));
        }
    }
    Ok(())
}

fn content_hash(id: &str) -> String {
    id.trim_start_matches("sha256:").chars().take(HASH_DIGITS).collect()
}

/// Builds one image, pushes it if there is a registry, and returns the name for the job to use.
async fn build_image(
    build: &Build,
    registry: Option<&str>,
    local: &LocalDocker,
    progress: &mut Progress,
) -> Result<String, Error> {
    let name = ImageName::parse(&build.image)
        .map_err(|reason| Error::invalid(format!("`{}` is {reason}", build.image)))?;
    // Validate the registry name before the slow build, with a placeholder for the image ID.
    full_name(&name, "0", registry)?;

    progress.text(&format!("{}: building {}", build.service, build.context.display()));
    let live_lines = |text: &str| [Line::new(Tone::Plain, format!("{}: {text}", build.service))];
    let built = local.build(build, |line| progress.live(&build.service, &live_lines(line))).await;
    progress.live(&build.service, &[]);
    let id = built?;

    let full = full_name(&name, &id, registry)?;
    // Also apply the original name, so that docker-compose finds the image.
    local.tag(&id, &name).await?;
    local.tag(&id, &full).await?;

    let reference = format!("{}:{}", full.familiar(), full.tag.as_deref().unwrap_or_default());
    if registry.is_some() {
        let pushed = local.push(&full, |status| progress.live(&build.service, &live_lines(&status))).await;
        progress.live(&build.service, &[]);
        pushed?;
    }

    let action = if registry.is_some() { "built and pushed" } else { "built" };
    progress.text(&format!("{}: {action} {reference}", build.service));
    Ok(reference)
}

/// Returns the name of a built image, tagged with its content hash. New content therefore creates a new job
/// version, identical content restarts nothing, and a rollback finds its old image.
fn full_name(name: &ImageName, id: &str, registry: Option<&str>) -> Result<ImageName, Error> {
    let content = content_hash(id);
    let tag = match name.tag.as_deref() {
        None | Some("latest") => content,
        Some(tag) => format!("{tag}-{content}"),
    };

    let familiar = name.familiar();
    let repository = match registry.map(|registry| registry.trim_end_matches('/')) {
        None => familiar,
        Some(registry) if familiar.starts_with(&format!("{registry}/")) => familiar,
        Some(registry) => format!("{registry}/{}", name.repository.trim_start_matches("library/")),
    };

    ImageName::parse(&format!("{repository}:{tag}")).map_err(|reason| {
        let message = format!("the image name would be `{repository}:{tag}`, which is {reason}");
        let hint = "pass `--push` a registry as it appears in image names, such as `registry.local:5000`";
        Error::invalid(message).hint(hint)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tag_contains_the_content_hash() {
        let id = "sha256:0123456789abcdef0123";
        let full = |name: &str, registry| {
            let name = ImageName::parse(name).expect("a name");
            full_name(&name, id, registry).map(|name| name.to_string()).map_err(|error| error.message)
        };
        let pushed = Some("r.local:5000/");
        assert_eq!(full("shop-web", None).as_deref(), Ok("docker.io/library/shop-web:0123456789ab"));
        assert_eq!(full("shop-web", pushed).as_deref(), Ok("r.local:5000/shop-web:0123456789ab"));
        assert_eq!(
            full("r.local:5000/a/web:1.4", pushed).as_deref(),
            Ok("r.local:5000/a/web:1.4-0123456789ab")
        );
        assert_eq!(full("other.org/a/web", pushed).as_deref(), Ok("r.local:5000/a/web:0123456789ab"));
        assert!(full("web", Some("https://r.local")).is_err());
    }
}
