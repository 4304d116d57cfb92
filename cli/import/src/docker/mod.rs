//! Operations that the CLI performs directly on the local Docker daemon: image builds and take-over.

mod build;
mod project;
mod push;

use std::path::Path;

use bollard::Docker;
use bollard::query_parameters::TagImageOptions;
use client::drivers::docker::engine::Engine;
use client::drivers::docker::images::{Config, Images, Wanted, of_registry};
use proto::error::{Error, Kind};
use proto::model::{Container, ImageName, Pull};

use crate::image_build::Build;

/// The engine of this machine.
#[derive(Debug)]
pub struct Local {
    engine: Engine,
    images: Images,
}

impl Local {
    /// Knows where it listens. `scratch` is a directory that lasts as long as this: nothing in it is needed afterwards. Images that come this way
    /// belong to whoever has them pulled: no agent removes them.
    #[must_use]
    pub fn at(socket: &Path, scratch: &Path) -> Self {
        Self { engine: Engine::at(socket), images: Images::new(Config::new(scratch)) }
    }

    /// Makes sure that the engine has the image of a container, as its pull policy wants it. `on_progress` hears how far that is.
    ///
    /// # Errors
    /// [`Kind::Refused`] in the words of who refuses.
    pub async fn pull(
        &self,
        container: &Container,
        mut on_progress: impl FnMut(String),
    ) -> Result<(), Error> {
        let client = self.client().await?;
        let there = client.inspect_image(&container.image).await.is_ok();
        match container.pull {
            Pull::Missing | Pull::Never if there => return Ok(()),
            Pull::Never => {
                let message = format!("{} is not on this machine, and `pull` is `never`", container.image);
                return Err(Error::new(Kind::Refused, message));
            }
            Pull::Missing | Pull::Always => {}
        }
        let name = named(&container.image)?;
        let wanted = Wanted { name, platform: container.platform.clone(), auth: container.auth.clone() };
        let pull = self.images.pull(&client, wanted);
        let mut progress = pull.progress();
        let outcome = pull.outcome();
        tokio::pin!(outcome);
        loop {
            tokio::select! {
                outcome = &mut outcome => {
                    return outcome.map(drop).map_err(|refusal| Error::new(Kind::Refused, refusal.to_string()));
                }
                // Its sender lives as long as the pull, which is then over.
                Ok(()) = progress.changed() => {
                    let now = progress.borrow_and_update().to_string();
                    on_progress(now);
                }
            }
        }
    }

    /// Returns what the registry of a container's image calls exactly the one that is here; none: it was made here.
    ///
    /// # Errors
    /// [`Kind::Refused`] when the engine does not have it.
    pub async fn digest(&self, container: &Container) -> Result<Option<String>, Error> {
        let found = self.client().await?.inspect_image(&container.image).await;
        let found = found.map_err(|error| self.refusal(error))?;
        Ok(of_registry(&found, &named(&container.image)?))
    }

    /// Builds an image and returns the engine's id of it, `sha256:..`. `on_progress` hears every line that the engine says of it.
    ///
    /// # Errors
    /// [`Kind::Refused`]: what cannot be read, or the step that failed; with the last lines that were said.
    pub async fn build(&self, build: &Build, on_progress: impl FnMut(&str)) -> Result<String, Error> {
        build::build(&self.client().await?, build, on_progress).await
    }

    /// Gives an image a further name.
    ///
    /// # Errors
    /// [`Kind::Refused`] in the engine's words.
    pub async fn tag(&self, id: &str, name: &ImageName) -> Result<(), Error> {
        let options = TagImageOptions { repo: Some(name.familiar()), tag: name.tag.clone() };
        let tagged = self.client().await?.tag_image(id, Some(options)).await;
        tagged.map_err(|error| self.refusal(error))
    }

    /// Pushes an image to the registry that is part of its name, as whoever Docker knows for that. `on_progress` hears how far that is.
    ///
    /// # Errors
    /// [`Kind::Refused`] in the registry's words.
    pub async fn push(&self, name: &ImageName, on_progress: impl FnMut(String)) -> Result<(), Error> {
        push::push(&self.client().await?, name, on_progress).await
    }

    async fn client(&self) -> Result<Docker, Error> {
        let hint = "`--docker-socket FILE` says where else it listens";
        self.engine.client().await.map_err(|away| Error::new(Kind::Refused, away.to_string()).hint(hint))
    }

    /// Says what the engine refused, or that it is away.
    fn refusal(&self, error: bollard::errors::Error) -> Error {
        let words =
            self.engine.answer(error).map_or_else(|away| away.to_string(), |refusal| refusal.to_string());
        Error::new(Kind::Refused, words)
    }
}

fn named(image: &str) -> Result<ImageName, Error> {
    ImageName::parse(image).map_err(|why| Error::new(Kind::Invalid, format!("`{image}` is {why}")))
}
