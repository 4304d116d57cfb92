//! Describes an allocation to the network process, and drains its connections before a stop.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use client_core::lifecycle::has_ended;
use client_core::names::Source;
use client_core::names::local::{Attempt, Description, is_essential, readiness, uses_host_network};
use client_core::task_machine::{Phase, TaskState};
use proto::model::Group;
use proto::time::BootTime;

use super::alloc::Alloc;
use crate::runner::tasks::perform::attempt_id;

/// How often the addresses of containers are compared. They change when the driver repairs a network.
const ADDRESS_INTERVAL: Duration = Duration::from_secs(2);

impl Alloc {
    /// Publishes the description if it has changed. Returns when to call this method again at the latest.
    pub(super) fn publish_description(&mut self) -> Option<BootTime> {
        let (shared, record) = (self.shared.clone(), &self.record);
        let local = &shared.tasks.local_allocs;
        if !local.is_enabled() || self.is_reattaching {
            return None;
        }
        if has_ended(&record.tasks) {
            local.remove(record.id);
            return None;
        }
        let is_running =
            |task: &TaskState| matches!(task.phase, Phase::Running | Phase::Stopping) && task.pid != 0;
        let running = || record.tasks.iter().filter(|(_, task)| is_running(task));
        let is_on_node =
            |name: &str| self.spec.group.tasks.get(name).is_some_and(|task| uses_host_network(task));
        self.cgroups.retain(|pid, _| running().any(|(_, task)| task.pid == *pid));
        let describe = |(name, task): (&String, &TaskState)| {
            let sources = if is_on_node(name) {
                let cgroup = self.cgroups.entry(task.pid).or_insert_with(|| own_cgroup(task.pid));
                cgroup.clone().map(Source::Cgroup).into_iter().collect()
            } else {
                let addresses =
                    shared.tasks.driver.containers().addresses(&attempt_id(record.id, name, task.attempt))?;
                let to_source = |address| match address {
                    IpAddr::V4(address) => Some(Source::Address(address)),
                    IpAddr::V6(_) => None,
                };
                addresses.into_iter().filter_map(to_source).collect()
            };
            let is_essential = is_essential(&self.spec, name);
            Some((name.clone(), Attempt { pid: task.pid, sources, is_essential }))
        };
        // The addresses of a reattached container are unknown while Docker is down.
        if let Some(attempts) = running().map(describe).collect::<Option<BTreeMap<_, _>>>() {
            let node = shared.tasks.settings.borrow().node.address.trim_matches(['[', ']']).parse().ok();
            let checks =
                |task: &str| self.health.as_ref().map(|it| it.check_states(task)).unwrap_or_default();
            let is_ready = readiness(&self.spec, &record.tasks, record.flags, checks);
            let essential = record.tasks.keys().filter(|name| is_essential(&self.spec, name));

            let mut description = Description::new(&self.spec, attempts, node);
            description.alloc.is_slow =
                essential.flat_map(|name| checks(name)).any(|(_, state)| state.is_slow());
            local.put(record.id, description, is_ready);
        }
        running().any(|(name, _)| !is_on_node(name)).then(|| shared.clock.boot().plus(ADDRESS_INTERVAL))
    }

    /// Returns how long a stop may wait for connections. It is zero if the allocation cannot have any.
    pub(super) fn drain_timeout(&self) -> Duration {
        let has_name = !self.spec.kind.is_batch() && self.spec.one_off.is_none();
        let timeout = self.spec.group.drain_timeout.unwrap_or(Group::DEFAULT_DRAIN_TIMEOUT);
        if has_name && self.shared.tasks.local_allocs.is_enabled() { timeout } else { Duration::ZERO }
    }

    /// Returns a future that waits for the connections to the allocation before `task` gets its stop signal.
    pub(super) fn drained(&self, task: &str) -> impl Future<Output = ()> + Send + use<> {
        let (spec, id, local) = (&self.spec, self.record.id, self.shared.tasks.local_allocs.clone());
        // A sidecar stops after the main tasks, unless it is restarted for a failed check.
        let is_restart = self.record.tasks.get(task).is_some_and(|task| task.check_failure.is_some());
        let is_sidecar = spec.group.tasks.get(task).is_some_and(|task| task.lifecycle.is_sidecar());
        let waits = is_essential(spec, task) && (is_restart || !is_sidecar);
        let timeout = self.drain_timeout();
        async move {
            if waits && !timeout.is_zero() {
                local.drain(id, timeout).await;
            }
        }
    }
}

/// Returns the v2 cgroup of a task's process, unless it shares that cgroup with the agent or the host.
fn own_cgroup(pid: u32) -> Option<String> {
    let read = |process: &str| {
        let text = std::fs::read_to_string(format!("/proc/{process}/cgroup")).ok()?;
        text.lines().find_map(|line| line.strip_prefix("0::/")).map(str::to_owned)
    };
    read(&pid.to_string()).filter(|cgroup| !cgroup.is_empty() && Some(cgroup) != read("self").as_ref())
}
