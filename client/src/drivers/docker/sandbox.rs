//! The sandbox container that holds the network namespace for `network: shared`. It lives as long as any
//! container that uses it.

use std::path::{Path, PathBuf};

use bollard::Docker;
use bollard::query_parameters::{CreateContainerOptions, ListContainersOptions, RemoveContainerOptions};

use super::body::create_body;
use super::daemon::ApiError;
use super::error::DockerError;
use super::{Shared, label, pause};
use crate::drivers::{AttemptId, Bind, Container, StartSpec};

/// Path of the pause program inside the sandbox.
const PROGRAM: &str = "/minijob/pause";

impl Shared {
    /// Starts the allocation's sandbox container unless it is running. It uses the image of the task that is
    /// about to start.
    ///
    /// # Errors
    /// If Docker cannot create or start the container.
    pub(super) async fn ensure_sandbox(
        &self,
        client: &Docker,
        alloc: u64,
        sandbox: &Container,
    ) -> Result<(), DockerError> {
        let program = self.pause_program().await?;
        let _guard = self.sandbox_lock.lock().await;
        let id = AttemptId { alloc, task: "net".into(), attempt: 0 };
        let mut spec = StartSpec::new(id, "", &self.owner.dir);
        spec.binds = vec![Bind { source: program, target: PROGRAM.into(), read_only: true }];
        let mut body = create_body(&spec, sandbox, &self.owner);
        label::remove_attempt(&mut body.labels);
        let name = self.owner.sandbox(alloc);
        // Try twice, because a sandbox that exited with the daemon must be removed first.
        for _ in 0..2 {
            let options = CreateContainerOptions { name: Some(name.clone()), platform: String::new() };
            if let Err(error) = client.create_container(Some(options), body.clone()).await {
                let rejection = self.daemon.classify(error)?;
                if !rejection.is_conflict() {
                    return Err(rejection.into());
                }
                let inspected = client.inspect_container(&name, None).await;
                if inspected
                    .is_ok_and(|inspected| inspected.state.is_some_and(|state| state.running == Some(true)))
                {
                    return Ok(());
                }
                self.remove_sandbox(client, alloc).await;
                continue;
            }
            return match client.start_container(&name, None).await {
                Ok(()) => Ok(()),
                Err(error) => {
                    let rejection = self.daemon.classify(error)?;
                    self.remove_sandbox(client, alloc).await;
                    Err(rejection.into())
                }
            };
        }
        Err(ApiError { status: 500, message: format!("conflicting container {name} cannot be removed") }
            .into())
    }

    /// Removes the sandbox if no other container of the allocation remains.
    pub(super) async fn remove_unused_sandbox(&self, client: &Docker, alloc: u64) {
        let filters = Some(self.owner.alloc_filter(alloc));
        let options = ListContainersOptions { all: true, filters, ..ListContainersOptions::default() };
        let is_sandbox = |labels: Option<&std::collections::HashMap<String, String>>| {
            labels.is_none_or(|labels| label::attempt(labels).is_none())
        };
        let remaining = client.list_containers(Some(options)).await;
        if remaining
            .is_ok_and(|remaining| remaining.iter().all(|container| is_sandbox(container.labels.as_ref())))
        {
            self.remove_sandbox(client, alloc).await;
        }
    }

    /// Removes the sandbox, even if it is running.
    pub(super) async fn remove_sandbox(&self, client: &Docker, alloc: u64) {
        let options = RemoveContainerOptions { v: true, force: true, link: false };
        if let Err(error) = client.remove_container(&self.owner.sandbox(alloc), Some(options)).await {
            // It is removed later, when the next sandbox is created or its agent is gone.
            tracing::debug!(%error, "cannot remove sandbox container");
        }
    }

    /// Returns the path of the pause program, writing the file if necessary.
    async fn pause_program(&self) -> Result<PathBuf, DockerError> {
        let path = Path::new(&self.owner.dir).join("pause");
        let target = path.clone();
        let written =
            tokio::task::spawn_blocking(move || write(&target)).await.map_err(std::io::Error::other);
        let to_api_error =
            |error: std::io::Error| ApiError { status: 500, message: format!("network: shared: {error}") };
        written.and_then(|written| written).map_err(to_api_error)?;
        Ok(path)
    }
}

fn write(path: &Path) -> std::io::Result<()> {
    let unknown = || std::io::Error::other("not supported on this CPU architecture");
    let program = pause::program().ok_or_else(unknown)?;
    if std::fs::read(path).is_ok_and(|existing| existing == program) {
        return Ok(());
    }
    proto::fs::write_atomic(path, &program, 0o755)
}
