//! Registers an allocation's services, and deregisters them before their task is stopped.

use std::collections::BTreeMap;
use std::future::Future;
use std::time::Duration;

use client_core::registry::{Here, Known, entries};
use proto::model::Lifecycle;
use proto::model::service::Address;

use super::alloc::Alloc;
use crate::runner::tasks::perform::attempt_id;

impl Alloc {
    /// Puts on the board what is offered now; returns its version, none where no registry is told.
    pub(super) fn announce(&self) -> Option<u64> {
        let (node, board) = self.shared.registry.as_ref()?;
        let record = &self.record;
        let containers = self.container_addresses();
        let (tasks, course) = (&record.tasks, record.course);
        let known = Known { alloc: record.id, spec: &self.spec, tasks, course, containers: &containers };
        let asked = |task: &str| self.health.as_ref().map(|health| health.asked(task)).unwrap_or_default();
        let local = self.shared.tasks.local.borrow();
        let public = local.node.attributes.get("network.public").map(String::as_str);
        let here = Here { node: *node, address: &local.node.address, public };
        Some(board.put(record.id, entries(here, known, asked, self.shared.now())))
    }

    /// Returns the addresses of the containers that services are shown at.
    fn container_addresses(&self) -> BTreeMap<String, String> {
        let services =
            self.spec.group.services.iter().filter(|service| service.address == Address::Container);
        let address = |task: &str| {
            let attempt = self.record.tasks.get(task)?.attempt;
            self.shared.tasks.driver.address(&attempt_id(self.record.id, task, attempt))
        };
        services
            .filter_map(|service| Some((service.task.clone(), address(&service.task)?.to_string())))
            .collect()
    }

    /// Waits until nobody is sent to a task any more that is about to be told to end, and then for those who still come with an old answer.
    pub(super) fn withdraw(&self, task: &str) -> impl Future<Output = ()> + Send + use<> {
        let gone = self.announce().filter(|_| !self.spec.group.services.is_empty());
        let (shared, delay) = (self.shared.clone(), self.delay(task));
        async move {
            if let (Some(version), Some((_, board))) = (gone, &shared.registry) {
                board.withdrawn(version).await;
            }
            if !delay.is_zero() {
                shared.clock.sleep_until(shared.clock.boot().plus(delay)).await;
            }
        }
    }

    /// One that fails its checks has lost its visitors already, and what ends last had its time while the main tasks had theirs.
    fn delay(&self, task: &str) -> Duration {
        let group = &self.spec.group;
        let is_main = group.tasks.get(task).is_some_and(|task| task.lifecycle == Lifecycle::Main);
        let is_unwell = self.record.tasks.get(task).is_some_and(|task| task.unwell.is_some());
        if is_main && !is_unwell { group.shutdown_delay } else { Duration::ZERO }
    }
}
