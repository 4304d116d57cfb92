//! Registers an allocation's services, and deregisters them before their task is stopped.

use std::collections::BTreeMap;
use std::future::Future;
use std::time::Duration;

use client_core::registry::outcome::{Registration, reported_health};
use client_core::registry::{AllocView, LocalNode, entries};
use proto::model::service::Address;
use proto::model::{AllocStatus, Lifecycle, TaskPhase};

use super::alloc::Alloc;
use crate::runner::tasks::perform::attempt_id;

impl Alloc {
    pub(super) fn watch_registries(&self) {
        if let Some((_, services)) = &self.shared.registry {
            services.subscribe(self.record.id, &self.report_due);
        }
    }

    /// Publishes the allocation's services, and includes their registration in the health of their tasks.
    pub(super) fn with_registrations(&self, mut status: AllocStatus) -> AllocStatus {
        self.publish_services();
        for task in status.tasks.iter_mut().filter(|task| task.phase == TaskPhase::Running) {
            // The record of a reattached task may still say that it is starting.
            let reported = self.reported.iter().filter(|_| !self.is_reattaching);
            let before = reported.flat_map(|before| &before.tasks).find(|it| it.name == task.name);
            task.health =
                reported_health(task, self.registration(&task.name), before, self.shared.clock.wall());
        }
        status
    }

    fn registration(&self, task: &str) -> Registration {
        let services = self.shared.registry.as_ref().map(|(_, services)| services);
        let is_missing = |name: &String| services.is_none_or(|services| !services.has_registry(name));
        let named = self.spec.group.services.iter().filter(|it| it.task == task).map(|it| &it.register_in);
        match named.into_iter().find(|names| !names.is_empty() && names.iter().all(is_missing)) {
            Some(names) => Registration::Refused(format!(
                "`register_in` names {}, which is not among the `registries` in the node's agent.yml",
                names.join(", ")
            )),
            None => {
                services.map_or(Registration::Done, |services| services.registration(self.record.id, task))
            }
        }
    }

    /// Publishes the allocation's current services. Returns their version, or `None` if no registry is
    /// configured.
    pub(super) fn publish_services(&self) -> Option<u64> {
        let (node, services) = self.shared.registry.as_ref()?;
        let record = &self.record;
        let containers = self.container_addresses();
        let (tasks, flags) = (&record.tasks, record.flags);
        let alloc = AllocView { alloc: record.id, spec: &self.spec, tasks, flags, containers: &containers };
        let check_states =
            |task: &str| self.health.as_ref().map(|health| health.check_states(task)).unwrap_or_default();
        let settings = self.shared.tasks.settings.borrow();
        let public = settings.node.attributes.get("network.public").map(String::as_str);
        let node_info = LocalNode { node: *node, address: &settings.node.address, public };
        Some(services.put(record.id, entries(node_info, alloc, check_states, self.shared.now())))
    }

    /// Returns the container addresses, by task, for services that register at their container's address.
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

    /// Deregisters the services of a task that is about to be stopped. The returned future waits for the
    /// deregistration and then for the shutdown delay, which gives clients time to notice.
    pub(super) fn deregister(&self, task: &str) -> impl Future<Output = ()> + Send + use<> {
        let published = self.publish_services().filter(|_| !self.spec.group.services.is_empty());
        let (shared, delay) = (self.shared.clone(), self.shutdown_delay(task));
        async move {
            if let (Some(version), Some((_, services))) = (published, &shared.registry) {
                services.wait_deregistered(version).await;
            }
            if !delay.is_zero() {
                shared.clock.sleep_until(shared.clock.boot().plus(delay)).await;
            }
        }
    }

    /// Returns the shutdown delay of a task. Unhealthy tasks and allocations that never passed their checks
    /// have none, because they receive no traffic. Other lifecycle tasks have none, because it passed while
    /// the main tasks stopped.
    fn shutdown_delay(&self, task: &str) -> Duration {
        let group = &self.spec.group;
        let is_main = group.tasks.get(task).is_some_and(|task| task.lifecycle == Lifecycle::Main);
        let is_unhealthy = self.record.tasks.get(task).is_some_and(|task| task.check_failure.is_some());
        let delay = group.shutdown_delay.unwrap_or(self.record.flags.default_shutdown_delay);
        if is_main && !is_unhealthy && self.may_have_served { delay } else { Duration::ZERO }
    }
}
