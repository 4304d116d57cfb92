//! Routes each attempt to the process driver or the Docker driver.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use proto::ids::AllocId;
use proto::model::Auth;
use proto::view::ImagePull;

use super::docker::Containers;
use super::exits::Ends;
use super::process::Processes;
use super::{
    AttemptId, BoxFuture, Driver, Gone, Health, Known, Program, Reply, StartFailure, StartSpec, Started,
    Usage,
};

/// The drivers of a node.
#[derive(Debug)]
pub struct DriverRouter {
    processes: Processes,
    containers: Arc<Containers>,
}

impl DriverRouter {
    /// Puts both together.
    pub fn new(processes: Processes, containers: Arc<Containers>) -> DriverRouter {
        DriverRouter { processes, containers }
    }

    /// Returns whose an attempt is. What nobody knows is answered by the executor.
    fn of(&self, id: &AttemptId) -> &dyn Driver {
        if self.containers.knows(id) { &*self.containers } else { &self.processes }
    }
}

impl Driver for DriverRouter {
    fn start(&self, spec: StartSpec) -> BoxFuture<'_, Reply<Started, StartFailure>> {
        match spec.program {
            Program::Command(_) => self.processes.start(spec),
            Program::Container(_) => self.containers.start(spec),
        }
    }

    fn call_off(&self, id: &AttemptId) {
        self.containers.call_off(id);
    }

    fn signal(&self, id: AttemptId, signal: i32) -> BoxFuture<'_, Reply<()>> {
        self.of(&id).signal(id, signal)
    }

    fn stop(&self, id: AttemptId, signal: i32, timeout: Duration) -> BoxFuture<'_, Reply<()>> {
        self.of(&id).stop(id, signal, timeout)
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<Known>, Gone>> {
        Box::pin(async move {
            let mut known = self.processes.list().await?;
            known.extend(self.containers.list().await?);
            Ok(known)
        })
    }

    fn ends(&self) -> Ends {
        self.processes.ends().and(self.containers.ends())
    }

    fn collect(&self, id: AttemptId) -> BoxFuture<'_, Reply<()>> {
        self.of(&id).collect(id)
    }

    fn set_deadline(&self, id: AttemptId, boot_ms: Option<u64>) -> BoxFuture<'_, Reply<()>> {
        self.of(&id).set_deadline(id, boot_ms)
    }

    fn pulls(&self, alloc: AllocId) -> Vec<(String, ImagePull)> {
        self.containers.pulls(alloc)
    }

    fn digest(&self, image: String, auth: Option<Auth>) -> BoxFuture<'_, Result<String, String>> {
        self.containers.digest(image, auth)
    }

    fn stats(&self, id: AttemptId) -> BoxFuture<'_, Reply<Usage>> {
        self.of(&id).stats(id)
    }

    fn has_health(&self, id: &AttemptId) -> bool {
        self.containers.has_health(id)
    }

    fn address(&self, id: &AttemptId) -> Option<IpAddr> {
        self.containers.address(id)
    }

    fn by_hand(&self, id: &AttemptId) -> Option<String> {
        self.of(id).by_hand(id)
    }

    fn health(&self, id: AttemptId) -> BoxFuture<'_, Reply<Health>> {
        self.of(&id).health(id)
    }
}
