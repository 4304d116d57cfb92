//! The sandbox container that holds the network namespace for `network: shared`. It lives as long as its
//! allocation.

use std::path::{Path, PathBuf};

use bollard::Docker;
use bollard::models::HealthConfig;

use super::body::create_body;
use super::containers::{is_running, last_start, removal};
use super::daemon::DOCKER_TIMEOUT;
use super::error::{DockerError, Result, is_busy};
use super::exec::failure;
use super::{Shared, label, pause};
use crate::drivers::{AttemptId, Bind, Container, StartSpec};

/// Path of the pause program inside the sandbox.
const PROGRAM: &str = "/minijob/pause";

impl Shared {
    /// Starts the allocation's sandbox container unless it is running, and returns its Docker ID. It uses the
    /// image of the task that is about to start.
    ///
    /// # Errors
    /// If Docker cannot create or start the container.
    pub(super) async fn ensure_sandbox(
        &self,
        client: &Docker,
        alloc: u64,
        sandbox: &Container,
    ) -> Result<String> {
        // The predecessor's sandbox holds its ports and addresses until it is removed.
        tokio::time::timeout(DOCKER_TIMEOUT, self.releases.write()).await.ok();
        // The lock also covers the program's file: a mount fails if a second writer replaces its source.
        let _guard = self.sandbox_lock.lock().await;
        let program = self.pause_program().await?;
        let id = AttemptId { alloc, task: "net".into(), attempt: 0 };
        let mut spec = StartSpec::new(id, "", &self.owner.dir);
        spec.binds = vec![Bind { read_only: true, ..Bind::new(program, PROGRAM) }];
        let mut body = create_body(&spec, sandbox, &self.owner);
        self.set_name_server(client, body.host_config.get_or_insert_default(), sandbox).await?;
        label::remove_attempt(&mut body.labels);
        // The image's health check is meant for the task.
        body.healthcheck = Some(HealthConfig { test: Some(vec!["NONE".into()]), ..HealthConfig::default() });
        // The image and the labels depend on which task starts first, so they are not compared.
        let request = label::fingerprint(&body.host_config);
        body.labels.get_or_insert_default().insert(label::REQUEST.to_owned(), request.clone());
        let name = self.owner.sandbox(alloc);
        if let Some(existing) = self.inspect_container(client, &name).await? {
            if is_running(&existing) {
                return Ok(existing.id.unwrap_or_default());
            }
            // A stopped sandbox is started again, so that the containers that refer to it can be reused.
            if label::has_request(&existing, &request) && last_start(&existing).is_some() {
                match self.start_sandbox(client, &name).await {
                    // A new sandbox would find its port in use too.
                    Err(DockerError::Api(rejection)) if !is_busy(&rejection.message) => {}
                    started => return started.map(|()| existing.id.unwrap_or_default()),
                }
            }
            self.remove_sandbox(client, alloc).await;
        }
        let docker_id = self.create(client, &name, sandbox, body).await?;
        let started = self.start_sandbox(client, &name).await;
        if started.is_err() {
            self.remove_sandbox(client, alloc).await;
        }
        started.map(|()| docker_id)
    }

    async fn start_sandbox(&self, client: &Docker, name: &str) -> Result<()> {
        self.connect_networks(client, name).await?;
        self.daemon.check(client.start_container(name, None).await)?;
        Ok(())
    }

    /// Removes the sandbox, even if it is running.
    pub(super) async fn remove_sandbox(&self, client: &Docker, alloc: u64) {
        if let Err(error) = client.remove_container(&self.owner.sandbox(alloc), removal(true)).await {
            // It is removed later, when the next sandbox is created or its agent is gone.
            tracing::debug!(%error, "cannot remove sandbox container");
        }
    }

    /// Returns the path of the pause program, writing the file if necessary.
    async fn pause_program(&self) -> Result<PathBuf> {
        let path = Path::new(&self.owner.dir).join("pause");
        let target = path.clone();
        let written = tokio::task::spawn_blocking(move || pause::write(&target)).await;
        let written = written.unwrap_or_else(|error| Err(std::io::Error::other(error)));
        written.map_err(|error| failure(format!("network: shared: {error}")))?;
        Ok(path)
    }
}
