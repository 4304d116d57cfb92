//! Pushes an image to its registry.

use bollard::Docker;
use bollard::query_parameters::PushImageOptions;
use client::drivers::docker::images::{ImageError, PULL_STALL, find_credentials};
use futures::StreamExt as _;
use proto::error::{Error, Kind};
use proto::model::ImageName;
use tokio::time::timeout;

/// Pushes a local image. `on_progress` receives progress messages.
pub(super) async fn push(
    client: &Docker,
    name: &ImageName,
    mut on_progress: impl FnMut(String),
) -> Result<(), Error> {
    let (who, trouble) = find_credentials(&name.registry, None).await;
    let repository = name.familiar();
    let refused = |refusal: ImageError| {
        let trouble = trouble.as_ref().map(|trouble| format!(" ({trouble})")).unwrap_or_default();
        let error = Error::new(Kind::Refused, format!("cannot push {repository}: {refusal}{trouble}"));
        match refusal {
            ImageError::Final(_) => {
                error.hint(format!("`docker login {}` lets you in, where it is that", name.registry))
            }
            // The network is no matter of passwords.
            ImageError::Passing(_) | ImageError::Away(_) => error,
        }
    };
    let options = PushImageOptions { tag: name.tag.clone(), ..PushImageOptions::default() };
    let mut steps = std::pin::pin!(client.push_image(&repository, Some(options), who));
    let (mut layers, mut done) = (0, 0);
    loop {
        let step = match timeout(PULL_STALL, steps.next()).await {
            Ok(None) => return Ok(()),
            Ok(Some(step)) => step.map_err(|error| refused(error.into()))?,
            Err(_) => return Err(refused(ImageError::stalled(PULL_STALL))),
        };
        if let Some(message) = step.error_detail.and_then(|detail| detail.message) {
            return Err(refused(ImageError::Final(message)));
        }
        match step.status.as_deref() {
            Some("Preparing") => layers += 1,
            Some("Pushed" | "Layer already exists") => done += 1,
            _ => continue,
        }
        on_progress(format!("{done} of {layers} layers"));
    }
}
