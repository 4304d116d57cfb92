//! Describes an allocation to the network process, and drains its connections before a stop.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use client_core::lifecycle::has_ended;
use client_core::names::Source;
use client_core::names::local::{Attempt, Description, is_essential, readiness, uses_host_network};
use client_core::role::role_of;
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
        if !self.shared.tasks.local_allocs.is_enabled() || self.is_reattaching {
            return None;
        }
        if has_ended(&self.record.tasks) {
            self.shared.tasks.local_allocs.remove(self.record.id);
            return None;
        }

        if let Some(attempts) = self.read_attempts() {
            self.put_description(attempts);
        }

        let has_container_address =
            with_process(&self.record.tasks).any(|(name, _)| !is_on_node(&self.spec.group, name));
        if has_container_address { Some(self.shared.clock.boot().plus(ADDRESS_INTERVAL)) } else { None }
    }

    /// Returns the running attempts, and updates the cache of their cgroups. Returns `None` if the addresses of a
    /// reattached container are unknown, because Docker is down.
    fn read_attempts(&mut self) -> Option<BTreeMap<String, Attempt>> {
        let record = &self.record;
        self.cgroups.retain(|pid, _| with_process(&record.tasks).any(|(_, task)| task.pid == *pid));

        let mut attempts = BTreeMap::new();
        for (name, task) in with_process(&record.tasks) {
            let sources: Vec<Source> = if is_on_node(&self.spec.group, name) {
                let cgroup = self.cgroups.entry(task.pid).or_insert_with(|| own_cgroup(task.pid));
                cgroup.clone().map(Source::Cgroup).into_iter().collect()
            } else {
                let id = attempt_id(record.id, name, task.attempt);
                let addresses = self.shared.tasks.driver.containers().addresses(&id)?;
                addresses.into_iter().filter_map(ipv4_source).collect()
            };
            let is_essential = is_essential(&self.spec, name);
            attempts.insert(name.clone(), Attempt { pid: task.pid, sources, is_essential });
        }
        Some(attempts)
    }

    fn put_description(&self, attempts: BTreeMap<String, Attempt>) {
        let record = &self.record;
        let node: Option<IpAddr> =
            self.shared.tasks.settings.borrow().node.address.trim_matches(['[', ']']).parse().ok();
        let checks =
            |task: &str| self.health.as_ref().map(|health| health.check_states(task)).unwrap_or_default();
        let is_ready = readiness(&self.spec, &record.tasks, record.flags, checks);
        let essential = record.tasks.keys().filter(|name| is_essential(&self.spec, name));

        let mut description = Description::new(&self.spec, attempts, node);
        description.alloc.is_slow = essential.flat_map(|name| checks(name)).any(|(_, state)| state.is_slow());
        description.alloc.role = role_of(&self.spec.group, &record.tasks);
        description.claim = self.claim();
        self.shared.tasks.local_allocs.put(record.id, description, is_ready);
    }

    /// Returns how long a stop may wait for connections. It is zero if the allocation cannot have any.
    pub(super) fn drain_timeout(&self) -> Duration {
        let has_name = !self.spec.kind.is_batch() && self.spec.one_off.is_none();
        let timeout = self.spec.group.drain_timeout.unwrap_or(Group::DEFAULT_DRAIN_TIMEOUT);
        if has_name && self.shared.tasks.local_allocs.is_enabled() { timeout } else { Duration::ZERO }
    }

    /// Returns a future that waits for the connections to the allocation before `task` gets its stop signal.
    pub(super) fn drained(&self, task: &str) -> impl Future<Output = ()> + Send + use<> {
        let spec = &self.spec;
        // A sidecar stops after the main tasks, unless it is restarted for a failed check.
        let is_restart = self.record.tasks.get(task).is_some_and(|task| task.check_failure.is_some());
        let is_sidecar = spec.group.tasks.get(task).is_some_and(|task| task.lifecycle.is_sidecar());
        let waits = is_essential(spec, task) && (is_restart || !is_sidecar);

        let id = self.record.id;
        let local = self.shared.tasks.local_allocs.clone();
        let timeout = self.drain_timeout();
        async move {
            if waits && !timeout.is_zero() {
                local.drain(id, timeout).await;
            }
        }
    }
}

/// Returns the tasks that have a process, including those that are stopping.
fn with_process(tasks: &BTreeMap<String, TaskState>) -> impl Iterator<Item = (&String, &TaskState)> {
    tasks.iter().filter(|(_, task)| matches!(task.phase, Phase::Running | Phase::Stopping) && task.pid != 0)
}

fn is_on_node(group: &Group, task: &str) -> bool {
    group.tasks.get(task).is_some_and(|task| uses_host_network(task))
}

fn ipv4_source(address: IpAddr) -> Option<Source> {
    match address {
        IpAddr::V4(address) => Some(Source::Address(address)),
        IpAddr::V6(_) => None,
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
