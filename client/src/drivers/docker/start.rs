//! Creates and starts a container. The name identifies the attempt, which makes the start idempotent.

use std::net::IpAddr;
use std::sync::Arc;

use bollard::Docker;
use bollard::models::ContainerInspectResponse;
use bollard::query_parameters::{CreateContainerOptions, RemoveContainerOptions};
use executor::protocol::{ExternalProcess, Start};
use executor::{born, clock};
use proto::model::{Auth, ImageName, Pull};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::body::{body_of, has_own_network};
use super::engine::Refusal;
use super::error::DockerError;
use super::images::{self, Wanted};
use super::output::Target;
use super::{Seen, Shared, Ties, health, leaked, lock, output, state};
use crate::drivers::{AttemptId, Container, Gone, Health, Reply, StartFailure, StartSpec, Started, Usage};

/// How often a container is asked for: each time something that it lacked has been brought.
const TRIES: u32 = 4;

impl Shared {
    /// Starts an attempt, or answers like its first start.
    pub(super) async fn start(
        self: &Arc<Self>,
        spec: &StartSpec,
        container: &Container,
    ) -> Reply<Started, StartFailure> {
        if let Some(seen) = self.known().get(&spec.id) {
            return Ok(Ok(seen.started));
        }
        if spec.deadline_boot_ms.is_some() && !self.is_root {
            let message = "lease: only an agent that runs as root can end a container that is cut off from the servers: run it as root, or \
                           leave `singleton` and `stop_after` out of the job"
                .to_owned();
            return Ok(Err(StartFailure { step: "lease".into(), errno: None, message, hopeless: true }));
        }
        let token = CancellationToken::new();
        lock(&self.starting).insert(spec.id.clone(), token.clone());
        let outcome = match self.make(spec, container, &token).await {
            Ok(found) => self.take_in(spec.id.clone(), Target::of(spec), Some(spec), &found).await,
            Err(trouble) => Ok(Err(trouble.of_start(spec.program.name()))),
        };
        lock(&self.starting).remove(&spec.id);
        outcome
    }

    /// Returns the container of an attempt as it is once it was started.
    async fn make(
        &self,
        spec: &StartSpec,
        container: &Container,
        token: &CancellationToken,
    ) -> Result<ContainerInspectResponse, DockerError> {
        let client = match token.run_until_cancelled(self.engine.await_client()).await {
            Some(client) => client?,
            None => return Err(DockerError::CalledOff),
        };
        if spec.id.attempt > 1 {
            // Should the engine have started it although we never heard so: two attempts must not run at once.
            let before = AttemptId { attempt: spec.id.attempt - 1, ..spec.id.clone() };
            self.remove(&client, &before).await?;
        }
        if container.settings.pull == Pull::Always && spec.id.attempt == 1 {
            self.pull(&client, &spec.id, container, token).await?;
        }
        self.unclaimed(&client, container).await?;
        self.networks.enter(spec.id.alloc).await;
        let outcome = self.create_and_start(&client, spec, container, token).await;
        self.networks.leave(spec.id.alloc).await;
        outcome
    }

    async fn create_and_start(
        &self,
        client: &Docker,
        spec: &StartSpec,
        container: &Container,
        token: &CancellationToken,
    ) -> Result<ContainerInspectResponse, DockerError> {
        let name = self.owner.container(&spec.id);
        let body = body_of(spec, container, &self.owner);
        // The address of others, where it has none of its own.
        let holder = container.shares.as_deref();
        if has_own_network(holder.unwrap_or(container)) {
            self.networks.make(&self.engine, client, spec.id.alloc, &self.owner).await?;
        }
        for _ in 0..TRIES {
            let held = match holder {
                Some(holder) => self.hold_address(client, spec.id.alloc, holder).await,
                None => Ok(()),
            };
            match held {
                Err(DockerError::Refused(refusal)) if refusal.lacks_image() => {
                    self.pull(client, &spec.id, container, token).await?;
                    continue;
                }
                held => held?,
            }
            let options = CreateContainerOptions {
                name: Some(name.clone()),
                platform: container.settings.platform.clone().unwrap_or_default(),
            };
            let refusal = match client.create_container(Some(options), body.clone()).await {
                Ok(_) if token.is_cancelled() => {
                    self.remove(client, &spec.id).await?;
                    return Err(DockerError::CalledOff);
                }
                Ok(_) => return self.run(client, &spec.id, container.settings.init).await,
                Err(error) => self.engine.answer(error)?,
            };
            if refusal.is_conflict() {
                // A start that was interrupted: it has run, or it never will.
                match self.look(client, &spec.id).await? {
                    Some(found) if has_run(&found) => return Ok(found),
                    Some(_) => self.remove(client, &spec.id).await?,
                    None => {}
                }
            } else if refusal.lacks_image() {
                self.pull(client, &spec.id, container, token).await?;
            } else {
                return Err(refusal.into());
            }
        }
        let message = format!("{name} is made and removed by somebody else again and again");
        Err(DockerError::Refused(Refusal { status: 500, message }))
    }

    async fn run(
        &self,
        client: &Docker,
        id: &AttemptId,
        has_init: bool,
    ) -> Result<ContainerInspectResponse, DockerError> {
        if let Err(error) = client.start_container(&self.owner.container(id), None).await {
            let refusal = self.engine.answer(error)?;
            self.remove(client, id).await?;
            return Err(refusal.into());
        }
        let missing = || Refusal { status: 500, message: "it was removed as it started".into() };
        let found = self.look(client, id).await?.ok_or_else(missing)?;
        let pid = found.state.as_ref().and_then(|now| u32::try_from(now.pid?).ok()).unwrap_or(0);
        if has_init && let Err(trouble) = self.must_execute(client, id, pid).await {
            self.remove(client, id).await?;
            return Err(trouble);
        }
        Ok(found)
    }

    async fn pull(
        &self,
        client: &Docker,
        id: &AttemptId,
        container: &Container,
        token: &CancellationToken,
    ) -> Result<(), DockerError> {
        if container.settings.pull == Pull::Never {
            let message = format!("{} is not on this node, and `pull` is `never`", container.settings.image);
            return Err(DockerError::Image { message, hopeless: true });
        }
        let settings = &container.settings;
        let name = ImageName::parse(&settings.reference()).map_err(|why| DockerError::Image {
            message: format!("`{}` is {why}", settings.image),
            hopeless: true,
        })?;
        if let Some(auth) = settings.auth.as_ref().filter(|auth| auth.password == Auth::HIDDEN) {
            let message = format!(
                "the file of this job has `{}` for the password of `{}`: write the password itself",
                Auth::HIDDEN,
                auth.username
            );
            return Err(DockerError::Image { message, hopeless: true });
        }
        let wanted = Wanted { name, platform: settings.platform.clone(), auth: settings.auth.clone() };
        let pull = self.images.pull(client, wanted);
        lock(&self.pulling).insert(id.clone(), pull.progress());
        let pulled = token.run_until_cancelled(pull.outcome()).await;
        lock(&self.pulling).remove(id);
        pulled.ok_or(DockerError::CalledOff)?.map(drop).map_err(|refusal| match refusal {
            images::ImageError::Final(message) => DockerError::Image { message, hopeless: true },
            images::ImageError::Passing(message) => DockerError::Image { message, hopeless: false },
            images::ImageError::Away(why) => self.engine.lose(&why).into(),
        })
    }

    /// Returns the container of an attempt; none: there is none.
    pub(super) async fn look(
        &self,
        client: &Docker,
        id: &AttemptId,
    ) -> Result<Option<ContainerInspectResponse>, DockerError> {
        match client.inspect_container(&self.owner.container(id), None).await {
            Ok(found) => Ok(Some(found)),
            Err(error) => match self.engine.answer(error)? {
                refusal if refusal.is_missing() => Ok(None),
                refusal => Err(refusal.into()),
            },
        }
    }

    /// Removes the container of an attempt, running or not. Nothing of it runs afterwards.
    pub(super) async fn remove(&self, client: &Docker, id: &AttemptId) -> Result<(), DockerError> {
        let found = match self.look(client, id).await {
            Ok(None) => return Ok(()),
            Ok(Some(found)) => found.id,
            Err(DockerError::Refused(_)) => None,
            Err(trouble) => return Err(trouble),
        };
        let options = RemoveContainerOptions { v: true, force: true, link: false };
        if let Err(error) = client.remove_container(&self.owner.container(id), Some(options)).await {
            // It is gone, or somebody removes it.
            self.engine.answer(error)?;
        }
        if let Some(container) = found {
            leaked::end(&container).await;
        }
        Ok(())
    }

    /// Remembers a container that has started, reads its output, and has the executor look after it. `spec` is what its
    /// start said, where this is one: then also an end that came first is found out.
    pub(super) async fn take_in(
        self: &Arc<Self>,
        id: AttemptId,
        target: Target,
        spec: Option<&StartSpec>,
        found: &ContainerInspectResponse,
    ) -> Reply<Started, StartFailure> {
        if let Some(image) = &found.image {
            self.images.used(image).await;
        }
        let now = found.state.clone().unwrap_or_default();
        let started_at_ms = state::time_of(now.started_at.as_ref()).unwrap_or_else(clock::wall_ms);
        let pid = now.pid.and_then(|pid| u32::try_from(pid).ok()).unwrap_or(0);
        let started = Started { pid, started_at_ms };
        let of_image = found.config.as_ref().and_then(|config| config.stop_signal.as_deref());
        let stop_signal = of_image.and_then(proto::signals::number).unwrap_or(libc::SIGTERM);
        let external = born(pid).map(|born| ExternalProcess { pid, born, started_wall_ms: started_at_ms });
        let mut is_held = false;
        if let Some(external) = external.filter(|_| now.running == Some(true)) {
            match self.held.take_in(held_start(&id, &target, stop_signal, spec, external)).await? {
                Ok(_) => is_held = true,
                // It has ended meanwhile.
                Err(failure) if failure.errno == Some(libc::ESRCH) => {}
                Err(failure) => return self.give_up(&id, failure).await,
            }
        }
        let network = found.host_config.as_ref().and_then(|host| host.network_mode.as_deref());
        let ties = Ties {
            address: network.is_some_and(|mode| mode.starts_with("container:")),
            network: network == Some(&self.owner.network(id.alloc)),
        };
        let name = self.owner.container(&id);
        let (done, read) = watch::channel(false);
        let seen = Seen {
            started,
            stop_signal,
            logs: target.dir.clone(),
            read,
            usage: Usage::default(),
            ties,
            has_health: health::of(found) != Health::None,
            address: address_of(found),
        };
        self.known().insert(id.clone(), seen);
        tokio::spawn(output::follow(self.engine.clone(), name, id.clone(), target, done));
        if !is_held && spec.is_some() {
            tokio::spawn(self.clone().conclude(id, None));
        }
        Ok(Ok(started))
    }

    /// Nothing may run that nobody looks after.
    async fn give_up(&self, id: &AttemptId, failure: StartFailure) -> Reply<Started, StartFailure> {
        let client = self.engine.client().await.map_err(super::gone)?;
        match self.remove(&client, id).await {
            Ok(()) => Ok(Err(failure)),
            Err(trouble) => Err(Gone { why: trouble.to_string() }),
        }
    }
}

/// The address of a container in the first of its networks.
fn address_of(found: &ContainerInspectResponse) -> Option<IpAddr> {
    let networks = found.network_settings.as_ref()?.networks.as_ref()?;
    let mut addresses: Vec<_> =
        networks.iter().filter_map(|(name, at)| Some((name, at.ip_address.as_ref()?))).collect();
    addresses.sort_unstable();
    addresses.into_iter().find_map(|(_, address)| address.parse().ok())
}

/// Whether its program was started, however that went on.
fn has_run(found: &ContainerInspectResponse) -> bool {
    found.state.as_ref().is_some_and(|now| state::time_of(now.started_at.as_ref()).is_some())
}

fn held_start(
    id: &AttemptId,
    target: &Target,
    stop_signal: i32,
    spec: Option<&StartSpec>,
    external: ExternalProcess,
) -> Start {
    Start {
        id: id.clone().into(),
        log_dir: target.dir.display().to_string(),
        log_files: target.policy.files,
        log_file_bytes: target.policy.file_bytes,
        stop_signal,
        stop_timeout_ms: spec.map_or(10_000, |spec| spec.stop_timeout.as_millis() as u64),
        deadline_boot_ms: spec.and_then(|spec| spec.deadline_boot_ms).unwrap_or(0),
        fence_grace_ms: spec.map_or(0, |spec| spec.fence_grace.as_millis() as u64),
        external: Some(external),
        ..Start::default()
    }
}
