//! Routes each attempt to the process driver or the Docker driver.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use proto::ids::AllocId;
use proto::model::Auth;
use proto::view::ImagePull;

use super::docker::DockerDriver;
use super::exits::ExitStream;
use super::process::ProcessDriver;
use super::{
    AttemptId, AttemptInfo, BoxFuture, Container, Driver, Health, Program, Reply, StartFailure, StartSpec,
    Started, Unavailable, Usage,
};

/// A driver that dispatches to the process driver or the Docker driver.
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

impl Driver for DriverRouter {
    fn start(&self, spec: StartSpec) -> BoxFuture<'_, Reply<Started, StartFailure>> {
        match spec.program {
            Program::Command(_) => self.processes.start(spec),
            Program::Container(_) => self.containers.start(spec),
        }
    }

    fn pull(&self, id: AttemptId, container: Container) -> BoxFuture<'_, Result<(), StartFailure>> {
        self.containers.pull(id, container)
    }

    fn cancel_start(&self, id: &AttemptId) {
        self.containers.cancel_start(id);
    }

    fn signal(&self, id: AttemptId, signal: i32) -> BoxFuture<'_, Reply<()>> {
        self.driver_for(&id).signal(id, signal)
    }

    fn stop(&self, id: AttemptId, signal: i32, timeout: Duration) -> BoxFuture<'_, Reply<()>> {
        self.driver_for(&id).stop(id, signal, timeout)
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<AttemptInfo>, Unavailable>> {
        Box::pin(async move {
            let mut attempts = self.processes.list().await?;
            attempts.extend(self.containers.list().await?);
            Ok(attempts)
        })
    }

    fn exits(&self) -> ExitStream {
        self.processes.exits().merge(self.containers.exits())
    }

    fn collect(&self, id: AttemptId) -> BoxFuture<'_, Reply<()>> {
        self.driver_for(&id).collect(id)
    }

    fn set_deadline(&self, id: AttemptId, boot_ms: Option<u64>) -> BoxFuture<'_, Reply<()>> {
        self.driver_for(&id).set_deadline(id, boot_ms)
    }

    fn pulls(&self, alloc: AllocId) -> Vec<(String, ImagePull)> {
        self.containers.pulls(alloc)
    }

    fn digest(&self, image: String, auth: Option<Auth>) -> BoxFuture<'_, Result<String, String>> {
        self.containers.digest(image, auth)
    }

    fn stats(&self, id: AttemptId) -> BoxFuture<'_, Reply<Usage>> {
        self.driver_for(&id).stats(id)
    }

    fn has_health(&self, id: &AttemptId) -> bool {
        self.containers.has_health(id)
    }

    fn address(&self, id: &AttemptId) -> Option<IpAddr> {
        self.containers.address(id)
    }

    fn shell_hint(&self, id: &AttemptId) -> Option<String> {
        self.driver_for(id).shell_hint(id)
    }

    fn health(&self, id: AttemptId) -> BoxFuture<'_, Reply<Health>> {
        self.driver_for(&id).health(id)
    }
}
