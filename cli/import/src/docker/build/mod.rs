//! Builds images with the Docker daemon's builder.

mod context;
mod dockerignore;

use std::collections::{HashMap, VecDeque};

use bollard::auth::DockerCredentials;
use bollard::models::BuildInfo;
use bollard::query_parameters::BuildImageOptions;
use bollard::{Docker, body_try_stream};
use client::drivers::docker::images::{ImageError, find_credentials};
use context::Context;
use futures::StreamExt as _;
use proto::error::Error;
use proto::model::ImageName;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::image_build::Build;

/// Number of queued build context chunks at which reading pauses.
const QUEUED_CHUNKS: usize = 8;

/// Lines of output shown for a failed build.
const BUILD_LAST_LINES: usize = 20;

/// Builds an image and returns its id. `on_progress` receives each line of output.
pub(super) async fn build(
    client: &Docker,
    build: &Build,
    mut on_progress: impl FnMut(&str),
) -> Result<String, Error> {
    let context = Context::open(build).map_err(|reason| build_error(build, reason))?;
    let credentials = credentials(&context.dockerfile).await;
    let options = options(build, &context.name);
    let (chunks, queue) = mpsc::channel(QUEUED_CHUNKS);
    let writing = tokio::task::spawn_blocking(move || context.write(chunks));
    let body = body_try_stream(ReceiverStream::new(queue));
    let mut steps = std::pin::pin!(client.build_image(options, Some(credentials), Some(body)));
    let (mut id, mut last, mut failed) = (None, VecDeque::new(), None);
    while let Some(step) = steps.next().await {
        let step = match step.map_err(ImageError::from).and_then(check_step) {
            Ok(step) => step,
            Err(error) => {
                failed = Some(error.to_string());
                break;
            }
        };
        id = step.aux.and_then(|image| image.id).or(id);
        for line in step.stream.iter().chain(&step.status).flat_map(|text| text.lines()) {
            let line = line.trim_end();
            if !line.is_empty() {
                on_progress(line);
                last.push_back(line.to_owned());
                last.drain(..last.len().saturating_sub(BUILD_LAST_LINES));
            }
        }
    }
    // A read error is the root cause of a failed build, and Docker does not know about it.
    if let Ok(Err(reason)) = writing.await {
        return Err(build_error(build, reason));
    }
    match (failed, id) {
        (Some(reason), _) => Err(build_error(build, reason).details(last.into())),
        (None, Some(id)) => Ok(id),
        (None, None) => Err(build_error(build, "Docker returned neither an image nor an error".to_owned())),
    }
}

/// Creates the error for a failed build, naming the image and the service.
fn build_error(build: &Build, reason: String) -> Error {
    let is_buildkit = reason.to_lowercase().contains("buildkit");
    let error = Error::refused(format!("cannot build {} for `{}`: {reason}", build.image, build.service));
    if !is_buildkit {
        return error;
    }
    error.hint(format!(
        "this Dockerfile requires BuildKit: build it with `docker buildx build --push -t REGISTRY/{} {}`, set `image` to the result, and run without `--build`",
        build.image,
        build.context.display()
    ))
}

/// Converts a failed build step into an error with Docker's message.
fn check_step(step: BuildInfo) -> Result<BuildInfo, ImageError> {
    match step.error_detail.as_ref().and_then(|detail| detail.message.clone()) {
        Some(message) => Err(ImageError::Rejected(message)),
        None => Ok(step),
    }
}

fn options(build: &Build, dockerfile: &str) -> BuildImageOptions {
    let texts = |texts: &std::collections::BTreeMap<String, String>| {
        (!texts.is_empty()).then(|| texts.clone().into_iter().collect::<HashMap<_, _>>())
    };
    BuildImageOptions {
        dockerfile: dockerfile.to_owned(),
        target: build.target.clone().unwrap_or_default(),
        buildargs: texts(&build.args),
        labels: texts(&build.labels),
        cachefrom: (!build.cache_from.is_empty()).then(|| build.cache_from.clone()),
        extrahosts: (!build.extra_hosts.is_empty()).then(|| build.extra_hosts.join(",")),
        networkmode: build.network.clone(),
        shmsize: build.shm_bytes.and_then(|bytes| i32::try_from(bytes).ok()),
        platform: build.platform.clone().unwrap_or_default(),
        pull: build.pull.then(|| "1".to_owned()),
        nocache: build.no_cache,
        // Remove intermediate containers even if a step fails.
        forcerm: true,
        ..BuildImageOptions::default()
    }
}

/// Returns the credentials for the registries of a Dockerfile's base images.
async fn credentials(dockerfile: &str) -> HashMap<String, DockerCredentials> {
    let mut found = HashMap::new();
    for registry in registries(dockerfile) {
        // If no credentials are found, try anonymously and let the registry report an error.
        if let (Some(auth), _) = find_credentials(&registry, None).await {
            found.insert(auth.serveraddress.clone().unwrap_or(registry), auth);
        }
    }
    found
}

/// Returns the registries named in `FROM` lines. Images that depend on an `ARG` are skipped, so they are
/// pulled without credentials.
fn registries(dockerfile: &str) -> std::collections::BTreeSet<String> {
    let from = dockerfile.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        let is_from = words.next()?.eq_ignore_ascii_case("from");
        words.find(|word| is_from && !word.starts_with("--"))
    });
    from.filter_map(|image| Some(ImageName::parse(image).ok()?.registry)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registries_are_extracted_from_from_lines() {
        let text = "ARG X\nFROM --platform=linux/amd64 r.local:5000/base:1 AS a\nfrom alpine\nFROM $X\nRUN echo from b.local/c\n";
        assert_eq!(registries(text).into_iter().collect::<Vec<_>>(), ["docker.io", "r.local:5000"]);
    }
}
