//! One image pull, shared by all requests for that image.

use std::sync::PoisonError;

use bollard::Docker;
use bollard::auth::DockerCredentials;
use bollard::query_parameters::CreateImageOptions;
use futures::future::{BoxFuture, FutureExt as _, Shared, WeakShared};
use futures::stream::StreamExt as _;
use proto::model::{Auth, ImageName};
use tokio::sync::watch;
use tokio::time::timeout;

use super::progress::{Course, Progress};
use super::{ImageError, Images};

/// An image that somebody wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// Which.
    pub name: ImageName,
    /// The platform it must be for, `linux/arm64`; none: that of the engine.
    pub platform: Option<String>,
    /// Who pulls it; none: whoever the agent or Docker knows for its registry.
    pub auth: Option<Auth>,
}

/// An image that the engine has now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pulled {
    /// What its registry calls exactly this one: `sha256:...`.
    pub digest: Option<String>,
    /// Whether the engine did not have it before.
    pub is_new: bool,
}

type Outcome = Result<Pulled, ImageError>;

/// A pull under way. It is called off when everybody has dropped theirs.
#[derive(Clone, Debug)]
pub struct Pull {
    outcome: Shared<BoxFuture<'static, Outcome>>,
    progress: watch::Receiver<Progress>,
}

impl Pull {
    /// Returns how far it is, to be watched.
    #[must_use]
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.clone()
    }

    /// Carries it on until it is over.
    ///
    /// # Errors
    /// Why there is no such image.
    pub async fn outcome(self) -> Result<Pulled, ImageError> {
        self.outcome.await
    }
}

/// What is remembered of a pull, without keeping it going.
#[derive(Debug)]
pub(super) struct UnderWay {
    wanted: Wanted,
    outcome: WeakShared<BoxFuture<'static, Outcome>>,
    progress: watch::Receiver<Progress>,
}

impl Images {
    /// Has the engine get an image, newer than what it has if there is one. Who wants the same, as the same, waits for the same pull.
    #[must_use]
    pub fn pull(&self, client: &Docker, wanted: Wanted) -> Pull {
        // Nothing in here can panic half way.
        let mut pulls = self.0.pulls.lock().unwrap_or_else(PoisonError::into_inner);
        pulls.retain(|pull| pull.outcome.upgrade().is_some());
        let same = pulls.iter().find(|pull| pull.wanted == wanted);
        if let Some((pull, outcome)) = same.and_then(|pull| Some((pull, pull.outcome.upgrade()?))) {
            return Pull { outcome, progress: pull.progress.clone() };
        }
        let (told, progress) = watch::channel(Progress::default());
        let outcome = self.clone().run(client.clone(), wanted.clone(), told).boxed().shared();
        if let Some(outcome) = outcome.downgrade() {
            pulls.push(UnderWay { wanted, outcome, progress: progress.clone() });
        }
        Pull { outcome, progress }
    }

    async fn run(self, client: Docker, wanted: Wanted, told: watch::Sender<Progress>) -> Outcome {
        self.make_room(&client).await;
        let name = &wanted.name;
        let (who, trouble) = self.who(&wanted).await;
        let pulled = self.follow(&client, &wanted, who, &told).await;
        // Credentials that could not be had matter where the registry asks for them.
        let pulled = pulled.map_err(|refusal| refusal.of(name, trouble.as_deref()))?;
        if pulled.is_new {
            self.note(&client, name).await;
        }
        Ok(pulled)
    }

    async fn follow(
        &self,
        client: &Docker,
        wanted: &Wanted,
        who: Option<DockerCredentials>,
        told: &watch::Sender<Progress>,
    ) -> Outcome {
        let name = &wanted.name;
        let options = CreateImageOptions {
            from_image: Some(format!("{}/{}", name.registry, name.repository)),
            tag: name.digest.clone().or_else(|| name.tag.clone()),
            platform: wanted.platform.clone().unwrap_or_default(),
            ..CreateImageOptions::default()
        };
        let mut steps = std::pin::pin!(client.create_image(Some(options), None, who));
        let mut course = Course::default();
        loop {
            // However long an image takes: it is in trouble when nothing moves.
            let step = match timeout(self.0.config.stall, steps.next()).await {
                Ok(Some(step)) => step?,
                Ok(None) => return Ok(Pulled { digest: course.digest, is_new: course.is_new }),
                Err(_) => return Err(ImageError::stalled(self.0.config.stall)),
            };
            if let Some(said) = step.error_detail.as_ref().and_then(|detail| detail.message.as_deref()) {
                return Err(ImageError::said(None, said));
            }
            course.take(&step);
            told.send_if_modified(|known| std::mem::replace(known, course.progress()) != *known);
        }
    }

    /// Writes down that an image is ours.
    async fn note(&self, client: &Docker, name: &ImageName) {
        let Ok(found) = client.inspect_image(&name.to_string()).await else { return };
        // As the engine lists it: what was pulled by its digest has no tag there.
        let tag = name.tag.as_ref().filter(|_| name.digest.is_none());
        let tag = tag.map(|tag| format!("{}:{tag}", name.familiar()));
        if let Some(id) = found.id {
            self.0.ours.add(id, tag, proto::time::now()).await;
        }
    }
}
