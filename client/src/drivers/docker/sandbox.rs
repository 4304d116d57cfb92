//! The sandbox container that holds the network namespace for `network: shared`. It lives as long as any
//! container that uses it.

use std::path::{Path, PathBuf};

use bollard::Docker;
use bollard::query_parameters::{CreateContainerOptions, ListContainersOptions, RemoveContainerOptions};

use super::body::body_of;
use super::engine::Refusal;
use super::error::DockerError;
use super::{Shared, label, pause};
use crate::drivers::{AttemptId, Bind, Container, StartSpec};

/// Where it finds its program.
const PROGRAM: &str = "/minijob/pause";

impl Shared {
    /// Has the holder of a common address run. The image is there: a task of the same one is about to start.
    ///
    /// # Errors
    /// As of any container.
    pub(super) async fn hold_address(
        &self,
        client: &Docker,
        alloc: u64,
        holder: &Container,
    ) -> Result<(), DockerError> {
        let program = self.pause().await?;
        let _one = self.addresses.lock().await;
        let id = AttemptId { alloc, task: "net".into(), attempt: 0 };
        let mut spec = StartSpec::new(id, "", &self.owner.dir);
        spec.binds = vec![Bind { source: program, target: PROGRAM.into(), read_only: true }];
        let mut body = body_of(&spec, holder, &self.owner);
        label::disown(&mut body.labels);
        let name = self.owner.holder(alloc);
        // Twice: one that has ended, with its engine, is in the way of the next.
        for _ in 0..2 {
            let options = CreateContainerOptions { name: Some(name.clone()), platform: String::new() };
            if let Err(error) = client.create_container(Some(options), body.clone()).await {
                let refusal = self.engine.answer(error)?;
                if !refusal.is_conflict() {
                    return Err(refusal.into());
                }
                let found = client.inspect_container(&name, None).await;
                if found.is_ok_and(|found| found.state.is_some_and(|now| now.running == Some(true))) {
                    return Ok(());
                }
                self.drop_address(client, alloc).await;
                continue;
            }
            return match client.start_container(&name, None).await {
                Ok(()) => Ok(()),
                Err(error) => {
                    let refusal = self.engine.answer(error)?;
                    self.drop_address(client, alloc).await;
                    Err(refusal.into())
                }
            };
        }
        Err(Refusal { status: 500, message: format!("{name} is in the way") }.into())
    }

    /// Removes the holder unless a container of its allocation is left.
    pub(super) async fn tidy_address(&self, client: &Docker, alloc: u64) {
        let filters = Some(self.owner.of_alloc(alloc));
        let options = ListContainersOptions { all: true, filters, ..ListContainersOptions::default() };
        let is_holder = |labels: Option<&std::collections::HashMap<String, String>>| {
            labels.is_none_or(|labels| label::attempt(labels).is_none())
        };
        let left = client.list_containers(Some(options)).await;
        if left.is_ok_and(|left| left.iter().all(|one| is_holder(one.labels.as_ref()))) {
            self.drop_address(client, alloc).await;
        }
    }

    /// Removes the holder, running or not.
    pub(super) async fn drop_address(&self, client: &Docker, alloc: u64) {
        let options = RemoveContainerOptions { v: true, force: true, link: false };
        if let Err(error) = client.remove_container(&self.owner.holder(alloc), Some(options)).await {
            // It stays until the next one is made, or its owner is gone.
            tracing::debug!(%error, "the holder of an address stays");
        }
    }

    /// Returns where the program is that waits; it is written once.
    async fn pause(&self) -> Result<PathBuf, DockerError> {
        let path = Path::new(&self.owner.dir).join("pause");
        let there = path.clone();
        let written = tokio::task::spawn_blocking(move || write(&there)).await.map_err(std::io::Error::other);
        let refused =
            |error: std::io::Error| Refusal { status: 500, message: format!("network: shared: {error}") };
        written.and_then(|written| written).map_err(refused)?;
        Ok(path)
    }
}

fn write(path: &Path) -> std::io::Result<()> {
    let unknown = || std::io::Error::other("this agent does not know how to wait on this kind of machine");
    let program = pause::program().ok_or_else(unknown)?;
    if std::fs::read(path).is_ok_and(|there| there == program) {
        return Ok(());
    }
    proto::fs::write_atomic(path, &program, 0o755)
}
