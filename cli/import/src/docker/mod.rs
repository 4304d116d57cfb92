//! Operations that the CLI performs directly on the local Docker daemon, mainly for a take-over.

mod prerequisites;
mod project;

use std::path::Path;

use bollard::Docker;
use client::drivers::docker::daemon::Daemon;
use client::drivers::docker::images::{Config, Images, PullRequest, inspect_image, registry_digests};
use proto::error::Error;
use proto::model::{Container, ImageName, Pull};

/// A client for the Docker daemon on this host. If a Docker request fails, its methods return `Kind::Refused` with
/// Docker's error message.
#[derive(Debug)]
pub struct LocalDocker {
    engine: Daemon,
    images: Images,
}

impl LocalDocker {
    /// Creates a client for the daemon at `socket`. `scratch` is a temporary directory that must outlive the
    /// client. Images pulled through this client belong to the user, and no agent removes them.
    #[must_use]
    pub fn new(socket: &Path, scratch: &Path) -> Self {
        Self { engine: Daemon::new(socket), images: Images::new(Config::new(scratch)) }
    }

    /// Pulls a container's image if its pull policy requires it. `on_progress` receives progress messages.
    ///
    /// # Errors
    /// `Kind::Refused` if the pull fails, or if the image is missing and the policy is `never`.
    pub async fn pull(
        &self,
        container: &Container,
        mut on_progress: impl FnMut(String),
    ) -> Result<(), Error> {
        let client = self.client().await?;
        let is_present = inspect_image(&client, &container.image).await.is_ok();
        match container.pull {
            Pull::Missing | Pull::Never if is_present => return Ok(()),
            Pull::Never => {
                let message = format!("{} is not on this host, and `pull` is `never`", container.image);
                return Err(Error::refused(message));
            }
            Pull::Missing | Pull::Always => {}
        }
        let name = parse_image(&container.image)?;
        let request =
            PullRequest { name, platform: container.platform.clone(), auth: container.auth.clone() };
        let pull = self.images.pull(&client, request);
        let mut progress = pull.progress();
        let outcome = pull.outcome();
        tokio::pin!(outcome);
        loop {
            tokio::select! {
                outcome = &mut outcome => {
                    return outcome.map(drop).map_err(|error| Error::refused(error.to_string()));
                }
                // The progress channel closes only when the pull has finished.
                Ok(()) = progress.changed() => {
                    let now = progress.borrow_and_update().to_string();
                    on_progress(now);
                }
            }
        }
    }

    /// Returns the registry digest of a container's local image, or `None` if the image was built locally.
    ///
    /// # Errors
    /// `Kind::Refused` if Docker does not have the image.
    pub async fn digest(&self, container: &Container) -> Result<Option<String>, Error> {
        let found = inspect_image(&self.client().await?, &container.image).await;
        let found = found.map_err(|error| self.to_error(error))?;
        Ok(registry_digests(&found, &parse_image(&container.image)?).pop())
    }

    async fn client(&self) -> Result<Docker, Error> {
        let hint = "if Docker listens on another socket, pass it with `--docker-socket FILE`";
        self.engine.client().await.map_err(|error| Error::refused(error.to_string()).hint(hint))
    }

    /// Converts an API error or a connection failure into an error.
    fn to_error(&self, error: bollard::errors::Error) -> Error {
        let message =
            self.engine.classify(error).map_or_else(|error| error.to_string(), |error| error.to_string());
        Error::refused(message)
    }
}

fn parse_image(image: &str) -> Result<ImageName, Error> {
    ImageName::parse(image).map_err(|reason| Error::invalid(format!("`{image}` is {reason}")))
}
