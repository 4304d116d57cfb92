//! One image pull, shared by all requests for that image.

use bollard::Docker;
use bollard::auth::DockerCredentials;
use bollard::query_parameters::CreateImageOptions;
use futures::future::{BoxFuture, FutureExt as _, Shared, WeakShared};
use futures::stream::StreamExt as _;
use proto::model::{Auth, ImageName};
use tokio::sync::watch;
use tokio::time::timeout;

use super::progress::{Progress, PullTracker};
use super::{ImageError, Images, inspect_image};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PullRequest {
    pub name: ImageName,
    /// Target platform, such as `linux/arm64`. Defaults to the daemon's platform.
    pub platform: Option<String>,
    /// Credentials from the job. Defaults to those that the agent or Docker has for the registry.
    pub auth: Option<Auth>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pulled {
    /// The registry digest, `sha256:...`.
    pub digest: Option<String>,
    /// Whether the image was downloaded, as opposed to already present.
    pub is_new: bool,
}

type Outcome = Result<Pulled, ImageError>;

/// A handle to a pull in progress. The pull is canceled when all handles are dropped.
#[derive(Clone, Debug)]
pub struct Pull {
    outcome: Shared<BoxFuture<'static, Outcome>>,
    progress: watch::Receiver<Progress>,
}

impl Pull {
    #[must_use]
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.clone()
    }

    /// Drives the pull to completion.
    ///
    /// # Errors
    /// If the image cannot be pulled.
    pub async fn outcome(self) -> Result<Pulled, ImageError> {
        self.outcome.await
    }
}

/// A weak reference to a pull, which does not keep it running.
#[derive(Debug)]
pub(super) struct ActivePull {
    request: PullRequest,
    outcome: WeakShared<BoxFuture<'static, Outcome>>,
    progress: watch::Receiver<Progress>,
}

impl Images {
    /// Pulls an image, updating the local copy if there is one. Requests for the same image, platform and
    /// credentials share one pull.
    #[must_use]
    pub fn pull(&self, client: &Docker, request: PullRequest) -> Pull {
        let mut pulls = self.0.pulls.lock();
        pulls.retain(|pull| pull.outcome.upgrade().is_some());
        let same = pulls.iter().find(|pull| pull.request == request);
        if let Some((pull, outcome)) = same.and_then(|pull| Some((pull, pull.outcome.upgrade()?))) {
            return Pull { outcome, progress: pull.progress.clone() };
        }
        let (progress_tx, progress) = watch::channel(Progress::default());
        let outcome = self.clone().run(client.clone(), request.clone(), progress_tx).boxed().shared();
        if let Some(outcome) = outcome.downgrade() {
            pulls.push(ActivePull { request, outcome, progress: progress.clone() });
        }
        Pull { outcome, progress }
    }

    async fn run(
        self,
        client: Docker,
        request: PullRequest,
        progress_tx: watch::Sender<Progress>,
    ) -> Outcome {
        self.free_space(&client).await;
        let name = &request.name;
        let (auth, auth_error) = self.credentials_for(&request).await;
        let pulled = self.stream_pull(&client, &request, auth, &progress_tx).await;
        // A credentials error only matters if the pull fails.
        let pulled = pulled.map_err(|rejection| rejection.with_context(name, auth_error.as_deref()))?;
        if pulled.is_new {
            self.record_pull(&client, name).await;
        }
        Ok(pulled)
    }

    async fn stream_pull(
        &self,
        client: &Docker,
        request: &PullRequest,
        auth: Option<DockerCredentials>,
        progress_tx: &watch::Sender<Progress>,
    ) -> Outcome {
        let name = &request.name;
        let options = CreateImageOptions {
            from_image: Some(format!("{}/{}", name.registry, name.repository)),
            tag: name.digest.clone().or_else(|| name.tag.clone()),
            platform: request.platform.clone().unwrap_or_default(),
            ..CreateImageOptions::default()
        };
        let mut events = std::pin::pin!(client.create_image(Some(options), None, auth));
        let mut tracker = PullTracker::default();
        loop {
            // There is no overall timeout. A pull only fails if it stops making progress.
            let event = match timeout(self.0.config.stall_timeout, events.next()).await {
                Ok(Some(event)) => event?,
                Ok(None) => return Ok(Pulled { digest: tracker.digest, is_new: tracker.is_new }),
                Err(_) => return Err(ImageError::stalled(self.0.config.stall_timeout)),
            };
            if let Some(output) = event.error_detail.as_ref().and_then(|detail| detail.message.as_deref()) {
                return Err(ImageError::classify(None, output));
            }
            tracker.update(&event);
            progress_tx
                .send_if_modified(|current| std::mem::replace(current, tracker.progress()) != *current);
        }
    }

    async fn record_pull(&self, client: &Docker, name: &ImageName) {
        let Ok(found) = inspect_image(client, &name.to_string()).await else { return };
        // Match Docker's listing, in which an image pulled by digest has no tag.
        let tag = name.tag.as_ref().filter(|_| name.digest.is_none());
        let tag = tag.map(|tag| format!("{}:{tag}", name.familiar()));
        if let Some(id) = found.id {
            self.0.own_tags.add(id, tag, proto::time::now()).await;
        }
    }
}
