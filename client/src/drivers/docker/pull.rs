//! Obtains the image of a container according to its pull policy, from its registry or from another node.

use std::io;
use std::time::Duration;

use bollard::Docker;
use bollard::query_parameters::ListContainersOptions;
use client_core::problems::Problem;
use proto::images::{ImageKey, LOST_IMAGE_CONDITION, docker_architecture};
use proto::model::{Auth, ImageName, Pull};
use proto::wire::v1::LocalTag;
use tokio_util::sync::CancellationToken;

use super::error::{DockerError, Result};
use super::images::{ImageError, PullRequest, copy_tag, inspect_image, registry_digests};
use super::state::parse_time;
use super::{Shared, label, namespaces};
use crate::drivers::{AttemptId, Container};

/// Message fragments with which a registry reports that it does not have an image.
const GONE_PATTERNS: [&str; 3] = ["manifest unknown", "name unknown", ": not found"];
/// The messages of registries that want a login.
const LOGIN_PATTERNS: [&str; 2] = ["no basic auth credentials", "unauthorized"];

/// A pull that has made no progress for this long competes with the copies in the cluster.
const REGISTRY_HEAD_START: Duration = Duration::from_secs(5);

/// Every token can read a node's conditions, so this message does not name the image.
pub(super) const LOST_IMAGE_MESSAGE: &str = "a job needs the node's own image, because no node that is up has the \
    build that it was deployed with; `minijob restart JOB --pull` deploys the newest build and keeps copies of it";

/// Publishes the progress of a pull until it is dropped.
struct ShownProgress<'a>(&'a Shared, &'a AttemptId);

impl Drop for ShownProgress<'_> {
    fn drop(&mut self) {
        self.0.pulling.lock().remove(self.1);
    }
}

impl Shared {
    /// Checks what a start will need, and pulls the image if a start would pull it. Cancel safe.
    pub(super) async fn ensure_image(&self, id: &AttemptId, container: &Container) -> Result<()> {
        let client = self.daemon.await_client().await?;
        // A volume that cannot be provided must fail a replacement while the old allocation still runs.
        self.create_named_volumes(&client, id.alloc, container).await?;
        self.check_networks(&client, container).await?;
        self.check_name(&client, container).await?;

        self.obtain_by_digest(&client, id, container, &CancellationToken::new()).await?;
        let container = &self.with_pinned_image(&client, container).await?;
        if container.settings.pull != Pull::Always && self.has_image(&client, container).await? {
            return Ok(());
        }
        self.pull(&client, id, container, &CancellationToken::new()).await
    }

    /// Gets a missing image that is named by a digest. The cluster's copies stand in for a registry that fails.
    pub(super) async fn obtain_by_digest(
        &self,
        client: &Docker,
        id: &AttemptId,
        container: &Container,
        token: &CancellationToken,
    ) -> Result<()> {
        let Some(key) = image_key(container) else { return Ok(()) };
        if key.local_id().is_some() {
            return self.obtain_local_build(client, id, (container, &key), token).await;
        }
        if self.has_image(client, &self.with_pinned_image(client, container).await?).await? {
            return Ok(());
        }

        let load = async {
            self.load_copy(client, id, (container, &key), token).await?.map_err(|error| {
                let remedy = match error.kind() {
                    io::ErrorKind::NotFound => {
                        "; to build and upload it again, use `minijob run` with the job's file"
                    }
                    _ => "",
                };
                DockerError::Image(ImageError::Transient(format!(
                    "cannot get the built image: {error}{remedy}"
                )))
            })
        };
        let (mut load, _shown) = (Box::pin(load), ShownProgress(self, id));
        if key.is_built() {
            return load.await;
        }

        let mut pull = Box::pin(self.pull(client, id, container, token));
        let pulled = tokio::select! {
            pulled = &mut pull => pulled,
            loaded = async { self.pull_stalls(id).await; (&mut load).await } => {
                return if loaded.is_ok() { loaded } else { pull.await };
            }
        };
        match pulled {
            Err(DockerError::Image(cause))
                if container.settings.pull != Pull::Never && load.await.is_ok() =>
            {
                tracing::warn!(image = %key, %cause, "using the cluster's copy of an image");
                Ok(())
            }
            pulled => pulled,
        }
    }

    /// Gets the version's image from the node that has built it. If no node has it, the start continues with the tag.
    async fn obtain_local_build(
        &self,
        client: &Docker,
        id: &AttemptId,
        (container, key): (&Container, &ImageKey),
        token: &CancellationToken,
    ) -> Result<()> {
        let conditions = self.conditions_of(id.alloc);
        for name in key.local_id().into_iter().chain([copy_tag(key)]) {
            if self.has_image(client, &with_local_image(container.clone(), name)).await? {
                conditions.clear(LOST_IMAGE_CONDITION);
                return Ok(());
            }
        }

        let _shown = ShownProgress(self, id);
        match self.load_copy(client, id, (container, key), token).await? {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                conditions.raise(LOST_IMAGE_CONDITION, Problem::new(LOST_IMAGE_MESSAGE));
                Ok(())
            }
            Err(error) => {
                Err(DockerError::Image(ImageError::Transient(format!("cannot copy {}: {error}", key.name()))))
            }
            Ok(()) => {
                conditions.clear(LOST_IMAGE_CONDITION);
                Ok(())
            }
        }
    }

    /// The outer error means that the start was canceled.
    async fn load_copy(
        &self,
        client: &Docker,
        id: &AttemptId,
        (container, key): (&Container, &ImageKey),
        token: &CancellationToken,
    ) -> Result<io::Result<()>> {
        let wanted = self.images.want(key);
        self.pulling.lock().entry(id.clone()).or_insert_with(|| wanted.progress.subscribe());

        let platform = container.settings.platform.as_deref().unwrap_or(std::env::consts::ARCH);
        let load = self.images.load_copy(client, key, docker_architecture(platform));
        token.run_until_cancelled(load).await.ok_or(DockerError::Canceled)
    }

    /// Returns once a pull waits for its registry.
    async fn pull_stalls(&self, id: &AttemptId) {
        let progress = || self.pulling.lock().get(id).map(|progress| *progress.borrow()).unwrap_or_default();
        loop {
            let before = progress();
            tokio::time::sleep(REGISTRY_HEAD_START).await;

            let is_unpacking = before.bytes > 0 && before.bytes_done == before.bytes;
            if progress() == before && !is_unpacking {
                return;
            }
        }
    }

    /// Returns what a tag refers to on this node, or `None` if Docker does not respond.
    pub(super) async fn local_tag(&self, image: &str) -> Option<LocalTag> {
        let (client, name) = (self.daemon.client().await.ok()?, ImageName::parse(image).ok()?);
        let Some(found) = self.daemon.optional(inspect_image(&client, image).await).ok()? else {
            return Some(LocalTag::default());
        };
        let options =
            ListContainersOptions { filters: Some(label::filter(label::OWNER)), ..Default::default() };
        let running = client.list_containers(Some(options)).await;
        let is_running = running.ok()?.iter().any(|container| container.image_id == found.id);
        let tagged_at =
            parse_time(found.metadata.as_ref().and_then(|metadata| metadata.last_tag_time.as_ref()));
        let tagged_at = tagged_at.or_else(|| parse_time(found.created.as_ref()));
        Some(LocalTag { digests: registry_digests(&found, &name), id: found.id, is_running, tagged_at })
    }

    /// Replaces the image by the name under which Docker has it: the tag of the cluster's copy, or the ID of a pinned
    /// local image whose tag has moved.
    pub(super) async fn with_pinned_image(
        &self,
        client: &Docker,
        container: &Container,
    ) -> Result<Container> {
        if let Some(key) = image_key(container) {
            let tag = copy_tag(&key);
            if key.is_built() || self.daemon.optional(inspect_image(client, &tag).await)?.is_some() {
                return Ok(with_local_image(container.clone(), tag));
            }
        }

        let (tag, mut container) = (&container.settings.image, container.clone());
        // A digest cannot move, so another pull would only make the start depend on the registry.
        if container.settings.pull == Pull::Always && image_key(&container).is_some() {
            container.settings.pull = Pull::Missing;
        }

        let Some(id) = local_id(&container).cloned() else {
            return Ok(container);
        };
        if self.daemon.optional(inspect_image(client, tag).await)?.and_then(|it| it.id).as_ref() == Some(&id)
        {
            return Ok(container);
        }
        if self.daemon.optional(inspect_image(client, &id).await)?.is_none() {
            if container.settings.local.as_ref().is_some_and(|local| !local.is_pinned) {
                container.settings.labels.insert(label::LOST_IMAGE.to_owned(), id);
                return Ok(container);
            }
            return Err(DockerError::Image(ImageError::Rejected(format!(
                "this version's build of {tag} ({id:.19}) has been removed from the node; build or pull the image, \
                 and use `minijob run` again"
            ))));
        }
        Ok(with_local_image(container, id))
    }

    async fn has_image(&self, client: &Docker, container: &Container) -> Result<bool> {
        let settings = &container.settings;
        let Some(image) = self.daemon.optional(inspect_image(client, &settings.reference()).await)? else {
            return Ok(false);
        };
        if !self.may_use(&image, container).await {
            return Ok(false);
        }
        if let Some(id) = &image.id {
            self.images.mark_used(id).await;
        }
        // Architectures have several names, so only Docker can reject an image that cannot be pulled again.
        let platform = settings.platform.as_ref().filter(|_| settings.pull != Pull::Never);
        Ok(platform.zip(image.architecture).is_none_or(|(platform, found)| platform.contains(&found)))
    }

    /// Returns whether the job may use a local image without a pull, which would prove its access to it.
    pub(super) async fn may_use(&self, image: &bollard::models::ImageInspect, container: &Container) -> bool {
        self.images.is_open_to(image.id.as_deref().unwrap_or_default(), namespaces::of(&container.job)).await
    }

    pub(super) async fn pull(
        &self,
        client: &Docker,
        id: &AttemptId,
        container: &Container,
        token: &CancellationToken,
    ) -> Result<()> {
        let settings = &container.settings;
        let rejected = |message| DockerError::Image(ImageError::Rejected(message));
        if settings.pull == Pull::Never {
            return Err(rejected(format!("{} is not on this node, and `pull` is `never`", settings.image)));
        }
        let name = ImageName::parse(&settings.reference())
            .map_err(|message| rejected(format!("`{}` is {message}", settings.image)))?;
        if let Some(auth) = settings.auth.as_ref().filter(|auth| auth.password == Auth::HIDDEN) {
            return Err(rejected(format!(
                "the job file contains the placeholder `{}` as the password of `{}`: replace it with the real password",
                Auth::HIDDEN,
                auth.username
            )));
        }
        let login = || self.logins.lock().get(&id.alloc)?.get(&name.registry).cloned();
        let auth = settings.auth.clone().or_else(login);
        let has_auth = auth.is_some();
        let request = PullRequest { name, platform: settings.platform.clone(), auth };
        let pull = self.images.pull(client, request);
        self.pulling.lock().insert(id.clone(), pull.progress());
        let _shown = ShownProgress(self, id);
        match token.run_until_cancelled(pull.outcome()).await.ok_or(DockerError::Canceled)? {
            Ok(pulled) => {
                let image = self.daemon.optional(inspect_image(client, &settings.reference()).await)?;
                if let Some(id) = image.and_then(|image| image.id) {
                    let is_private = pulled.is_new && has_auth;
                    self.images.open_to(&id, namespaces::of(&container.job), is_private).await;
                }
                Ok(())
            }
            Err(ImageError::Unavailable(message)) => Err(self.daemon.mark_unavailable(&message).into()),
            Err(ImageError::Rejected(text))
                if settings.digest.is_some() && GONE_PATTERNS.iter().any(|it| text.contains(it)) =>
            {
                let job = container.job.strip_prefix("default/").unwrap_or(&container.job);
                Err(rejected(format!(
                    "the registry no longer has the pinned digest of {}; deploy the tag's current image with \
                     `minijob restart {job} --pull` ({text})",
                    settings.image
                )))
            }
            Err(ImageError::Rejected(text))
                if settings.auth.is_none() && LOGIN_PATTERNS.iter().any(|it| text.contains(it)) =>
            {
                Err(rejected(format!("{text}; `minijob registry login` gives all nodes a login")))
            }
            Err(error) => Err(DockerError::Image(error)),
        }
    }
}

fn image_key(container: &Container) -> Option<ImageKey> {
    ImageKey::of(namespaces::of(&container.job), &container.settings)
}

/// Returns the ID of the local image that this node runs even after its tag has moved.
pub(super) fn local_id(container: &Container) -> Option<&String> {
    let is_copied = image_key(container).is_some_and(|key| key.local_id().is_some());
    container.settings.local.as_ref().filter(|local| local.is_pinned || is_copied)?.id.as_ref()
}

fn with_local_image(mut container: Container, name: String) -> Container {
    let is_local_build = local_id(&container).is_some();
    if let Some(local) = &mut container.settings.local {
        local.is_pinned = is_local_build;
    }

    container.sandbox = container.sandbox.map(|sandbox| Box::new(with_local_image(*sandbox, name.clone())));
    container.settings.image = name;
    container.settings.digest = None;
    container.settings.pull = Pull::Never;
    container
}
