//! Pushes an image to its registry.

use bollard::query_parameters::PushImageOptions;
use client::drivers::docker::images::{ImageError, PULL_STALL_TIMEOUT, find_credentials};
use futures::StreamExt as _;
use proto::error::Error;
use proto::model::ImageName;
use tokio::time::timeout;

use super::LocalDocker;

impl LocalDocker {
    /// Pushes an image to the registry in its name, using Docker's stored credentials. `on_progress` receives
    /// progress messages.
    ///
    /// # Errors
    /// `Kind::Refused` with the registry's error message.
    pub async fn push(&self, name: &ImageName, mut on_progress: impl FnMut(String)) -> Result<(), Error> {
        let client = self.client().await?;
        let (credentials, detail) = find_credentials(&name.registry, None).await;
        let repository = name.familiar();
        let to_error = |cause: ImageError| {
            let detail = detail.as_ref().map(|detail| format!(" ({detail})")).unwrap_or_default();
            let error = Error::refused(format!("cannot push {repository}: {cause}{detail}"));
            match cause {
                ImageError::Rejected(_) => error.hint(format!(
                    "if the registry requires authentication, run `docker login {}`",
                    name.registry
                )),
                // Logging in does not help with network errors.
                ImageError::Transient(_) | ImageError::Unavailable(_) => error,
            }
        };
        let options = PushImageOptions { tag: name.tag.clone(), ..PushImageOptions::default() };
        let mut steps = std::pin::pin!(client.push_image(&repository, Some(options), credentials));
        let (mut layers, mut done) = (0, 0);
        loop {
            let step = match timeout(PULL_STALL_TIMEOUT, steps.next()).await {
                Ok(None) => return Ok(()),
                Ok(Some(step)) => step.map_err(|error| to_error(error.into()))?,
                Err(_) => return Err(to_error(ImageError::stalled(PULL_STALL_TIMEOUT))),
            };
            if let Some(message) = step.error_detail.and_then(|detail| detail.message) {
                return Err(to_error(ImageError::Rejected(message)));
            }
            match step.status.as_deref() {
                Some("Preparing") => layers += 1,
                Some("Pushed" | "Layer already exists") => done += 1,
                _ => continue,
            }
            on_progress(format!("{done} of {layers} layers"));
        }
    }
}
