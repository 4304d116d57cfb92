//! Routes each attempt to the process driver or the Docker driver.

use std::convert::Infallible;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use client_core::oom::AttemptKills;
use executor::leftovers::TaskFacts;
use proto::ids::AllocId;
use proto::model::Auth;
use proto::view::ImagePull;

use super::docker::DockerDriver;
use super::docker::exec::{Exec, ExecRequest};
use super::exits::ExitStream;
use super::process::ProcessDriver;
use super::{
    AttemptId, AttemptInfo, BoxFuture, Container, Driver, Health, Program, Reply, StartFailure, StartSpec,
    Started, Unavailable, Usage,
};
use crate::node::problems::Conditions;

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

    fn await_docker(&self) -> BoxFuture<'_, Result<(), StartFailure>> {
        self.containers.await_docker()
    }

    fn check_container(&self, spec: StartSpec) -> BoxFuture<'_, Result<(), StartFailure>> {
        self.containers.check_container(spec)
    }

    fn may_hold_ports(&self, alloc: AllocId, ports: Vec<u16>) -> BoxFuture<'_, Result<bool, Unavailable>> {
        self.containers.may_hold_ports(alloc, ports)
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

    fn free_names(&self, alloc: AllocId) -> BoxFuture<'_, ()> {
        self.containers.free_names(alloc)
    }

    fn release(&self, alloc: AllocId) -> BoxFuture<'_, ()> {
        self.containers.release(alloc)
    }

    fn unreleased(&self) -> BoxFuture<'_, Vec<AllocId>> {
        self.containers.unreleased()
    }

    fn set_deadline(&self, id: AttemptId, boot_ms: Option<u64>) -> BoxFuture<'_, Reply<()>> {
        self.driver_for(&id).set_deadline(id, boot_ms)
    }

    fn conditions(&self) -> Conditions {
        self.processes.conditions()
    }

    fn monitor(&self) -> BoxFuture<'_, Infallible> {
        Box::pin(async {
            futures::future::select(self.processes.monitor(), self.containers.monitor())
                .await
                .factor_first()
                .0
        })
    }

    fn docker_uptime(&self) -> Option<Duration> {
        self.containers.docker_uptime()
    }

    fn container_root(&self) -> Option<PathBuf> {
        self.containers.container_root()
    }

    fn pulls(&self, alloc: AllocId) -> Vec<(String, ImagePull)> {
        self.containers.pulls(alloc)
    }

    fn digest(&self, image: String, auth: Option<Auth>) -> BoxFuture<'_, Result<String, String>> {
        self.containers.digest(image, auth)
    }

    fn local_tag(&self, image: String) -> BoxFuture<'_, Option<proto::wire::v1::LocalTag>> {
        self.containers.local_tag(image)
    }

    fn stats(&self, id: AttemptId) -> BoxFuture<'_, Reply<Usage>> {
        self.driver_for(&id).stats(id)
    }

    fn oom_kills(&self) -> BoxFuture<'_, Result<Vec<(AttemptId, AttemptKills)>, Unavailable>> {
        // The executor counts the kills in containers too.
        self.processes.oom_kills()
    }

    fn kept_volumes(&self, alloc: AllocId, task: &str) -> Vec<String> {
        self.containers.kept_volumes(alloc, task)
    }

    fn foreign_containers(&self) -> Option<super::docker::foreign::ForeignContainers> {
        self.containers.foreign_containers()
    }

    fn volume_data(&self) -> Option<super::docker::volume_data::VolumeData> {
        self.containers.volume_data()
    }

    fn remove_volume(&self, name: String) -> BoxFuture<'_, Result<(), proto::error::Error>> {
        self.containers.remove_volume(name)
    }

    fn has_health(&self, id: &AttemptId) -> bool {
        self.containers.has_health(id)
    }

    fn addresses(&self, id: &AttemptId) -> Option<Vec<IpAddr>> {
        self.containers.addresses(id)
    }

    fn executor(&self) -> Option<(PathBuf, String)> {
        self.processes.executor()
    }

    fn containers_of(&self, executor: String) -> BoxFuture<'_, Vec<(TaskFacts, String)>> {
        self.containers.containers_of(executor)
    }

    fn remove_containers_of(&self, executor: String) -> BoxFuture<'_, ()> {
        self.containers.remove_containers_of(executor)
    }

    fn container_name(&self, id: &AttemptId) -> Option<String> {
        self.driver_for(id).container_name(id)
    }

    fn exec(&self, id: AttemptId, request: ExecRequest) -> BoxFuture<'_, Reply<Exec, StartFailure>> {
        self.containers.exec(id, request)
    }

    fn attach(&self, id: AttemptId) -> tokio::sync::oneshot::Receiver<Exec> {
        self.containers.attach(id)
    }

    fn health(&self, id: AttemptId) -> BoxFuture<'_, Reply<Health>> {
        self.driver_for(&id).health(id)
    }
}
