//! Routes each attempt to the process driver or the Docker driver.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use client_core::oom::AttemptKills;

use super::docker::DockerDriver;
use super::exits::ExitStream;
use super::process::ProcessDriver;
use super::{
    AttemptId, AttemptInfo, Containers, Driver, Health, Program, Reply, StartFailure, StartSpec, Started,
    Unavailable, Usage,
};
use crate::node::problems::Conditions;

#[derive(Debug)]
pub struct DriverRouter {
    processes: ProcessDriver,
    containers: Arc<DockerDriver>,
}

impl DriverRouter {
    pub fn new(processes: ProcessDriver, containers: Arc<DockerDriver>) -> DriverRouter {
        DriverRouter { processes, containers }
    }

    /// Returns the driver of an attempt. Unknown attempts go to the process driver.
    fn driver_for(&self, id: &AttemptId) -> &dyn Driver {
        if self.containers.contains(id) { &*self.containers } else { &self.processes }
    }
}

#[async_trait]
impl Driver for DriverRouter {
    async fn start(&self, spec: StartSpec) -> Reply<Started, StartFailure> {
        match spec.program {
            Program::Command(_) => self.processes.start(spec).await,
            Program::Container(_) => self.containers.start(spec).await,
        }
    }

    async fn signal(&self, id: AttemptId, signal: i32) -> Reply<()> {
        self.driver_for(&id).signal(id, signal).await
    }

    async fn stop(&self, id: AttemptId, signal: i32, timeout: Duration) -> Reply<()> {
        self.driver_for(&id).stop(id, signal, timeout).await
    }

    async fn list(&self) -> Result<Vec<AttemptInfo>, Unavailable> {
        let mut attempts = self.processes.list().await?;
        attempts.extend(self.containers.list().await?);
        Ok(attempts)
    }

    fn exits(&self) -> ExitStream {
        self.processes.exits().merge(self.containers.exits())
    }

    async fn collect(&self, id: AttemptId) -> Reply<()> {
        self.driver_for(&id).collect(id).await
    }

    async fn set_deadline(&self, id: AttemptId, boot_ms: Option<u64>) -> Reply<()> {
        self.driver_for(&id).set_deadline(id, boot_ms).await
    }

    fn conditions(&self) -> Conditions {
        self.processes.conditions()
    }

    async fn monitor(&self) -> ! {
        futures::future::select(self.processes.monitor(), self.containers.monitor()).await.factor_first().0
    }

    async fn stats(&self, id: AttemptId) -> Reply<Usage> {
        self.driver_for(&id).stats(id).await
    }

    async fn oom_kills(&self) -> Result<Vec<(AttemptId, AttemptKills)>, Unavailable> {
        // The executor counts the kills in containers too.
        self.processes.oom_kills().await
    }

    fn has_health(&self, id: &AttemptId) -> Option<bool> {
        self.containers.has_health(id)
    }

    fn executor(&self) -> Option<(PathBuf, String)> {
        self.processes.executor()
    }

    async fn health(&self, id: AttemptId) -> Reply<Health> {
        self.driver_for(&id).health(id).await
    }

    fn containers(&self) -> &dyn Containers {
        &*self.containers
    }
}
