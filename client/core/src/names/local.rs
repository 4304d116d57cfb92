//! Describes an allocation of this node for the network process.

use core::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::collections::{BTreeMap, BTreeSet};

use proto::catalog::GroupKey;
use proto::model::{CheckStatus, Container, Lifecycle, Network, Port, Protocol, ReplicationRole, Task};
use proto::time::BootTime;
use serde::{Deserialize, Serialize};

use super::{LocalAlloc, LocalPort, Source};
use crate::alloc_lifecycle::AllocLifecycle;
use crate::checks::CheckStates;
use crate::spec::Spec;
use crate::task_machine::{Phase, TaskState};

/// A running attempt of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    pub pid: u32,
    /// Empty for a container without a network.
    pub sources: Vec<Source>,
    /// Whether the allocation is ready only while this attempt runs.
    pub is_essential: bool,
}

/// An allocation with the processes that own its addresses. The network process watches these processes itself,
/// because Docker can give the address of an exited container to another one while the agent is busy or down.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    pub alloc: LocalAlloc,
    /// The attempts by the name of their task.
    pub attempts: BTreeMap<String, Attempt>,
    /// Present while the allocation claims to be the primary.
    #[serde(default)]
    pub claim: Option<Claim>,
}

/// The limits of a claim to be the primary. The network process enforces them, because the agent may be down or hung.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The claim ends when this process exits.
    pub pid: u32,
    /// The claim is unconfirmed from this time on.
    pub confirmed_until: BootTime,
}

impl Attempt {
    fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.sources.iter().filter_map(|source| match source {
            Source::Address(address) => Some(IpAddr::V4(*address)),
            Source::Cgroup(_) => None,
        })
    }
}

impl Description {
    /// Describes an allocation that is not ready. `node` is the node's address, unless that is a host name.
    #[must_use]
    pub fn new(spec: &Spec, attempts: BTreeMap<String, Attempt>, node: Option<IpAddr>) -> Self {
        let mut by_priority: Vec<&Attempt> = attempts.values().collect();
        by_priority.sort_by_key(|attempt| !attempt.is_essential);
        let containers = unique(by_priority.into_iter().flat_map(Attempt::addresses));

        let mut ports = BTreeMap::new();
        let mut port_numbers = BTreeMap::new();
        for (name, port) in spec.group.ports.iter().filter(|(_, port)| port.protocol != Protocol::Udp) {
            if let Some((number, destination)) = local_port(spec, name, port, &attempts, node) {
                port_numbers.insert(name.clone(), number);
                ports.insert(number, destination);
            }
        }

        let container_specs = || spec.group.tasks.values().filter_map(|task| task.container());
        let search_domains = container_specs()
            .filter_map(|container| container.dns_search.first())
            .map(|domain| domain.trim_end_matches('.').to_ascii_lowercase())
            .collect();
        let name_servers =
            container_specs().flat_map(|container| &container.dns).filter_map(|server| server.parse().ok());

        let alloc = LocalAlloc {
            group: GroupKey { job: spec.job_key(), group: spec.group_name.clone() },
            slot: spec.index,
            is_ready: false,
            is_slow: false,
            role: None,
            access: spec.group.access.clone(),
            port_numbers,
            ports,
            containers,
            sources: all_sources(&attempts),
            search_domains,
            name_servers: unique(name_servers),
        };
        Self { alloc, attempts, claim: None }
    }

    /// Marks the claim as unconfirmed if no check has renewed it in time.
    pub fn expire_claim(&mut self, now: BootTime) {
        if self.claim.is_some_and(|claim| claim.confirmed_until <= now) {
            self.alloc.role = Some(ReplicationRole::Unconfirmed);
        }
    }

    /// Removes the attempt of a process that has exited, and the addresses that no other attempt shares.
    pub fn remove_process(&mut self, pid: u32) {
        if self.attempts.values().any(|attempt| attempt.pid == pid && attempt.is_essential) {
            self.alloc.is_ready = false;
        }
        if self.claim.take_if(|claim| claim.pid == pid).is_some() {
            self.alloc.role = Some(ReplicationRole::Unknown);
        }

        let addresses_before = all_addresses(&self.attempts);
        self.attempts.retain(|_, attempt| attempt.pid != pid);
        let released = &addresses_before - &all_addresses(&self.attempts);

        self.alloc.sources = all_sources(&self.attempts);
        self.alloc.containers.retain(|address| !released.contains(address));

        // Any program can take a port of the node that no process of the allocation holds.
        let has_process = self.attempts.values().any(|attempt| attempt.addresses().next().is_none());
        for port in self.alloc.ports.values_mut() {
            port.addresses.retain(|address| !released.contains(&address.ip()));
            port.addresses.retain(|address| has_process || self.alloc.containers.contains(&address.ip()));
        }
    }
}

fn all_addresses(attempts: &BTreeMap<String, Attempt>) -> BTreeSet<IpAddr> {
    attempts.values().flat_map(Attempt::addresses).collect()
}

fn all_sources(attempts: &BTreeMap<String, Attempt>) -> BTreeSet<Source> {
    attempts.values().flat_map(|attempt| attempt.sources.clone()).collect()
}

/// Returns whether a task is a process or a container in the node's network.
#[must_use]
pub fn uses_host_network(task: &Task) -> bool {
    task.container().is_none_or(|container: &Container| container.network == Network::Host)
}

/// Returns whether the allocation is ready only while this task runs and passes its checks.
#[must_use]
pub fn is_essential(spec: &Spec, task: &str) -> bool {
    let has_service = || spec.group.services.iter().any(|service| service.task == task);
    let lifecycle = spec.group.tasks.get(task).map(|task| task.lifecycle);
    lifecycle
        .is_some_and(|lifecycle| lifecycle == Lifecycle::Main || (lifecycle.is_sidecar() && has_service()))
}

/// Returns whether the allocation may get new connections, or `None` if the previous decision stays valid.
///
/// The result is `None` if the only checks that do not pass have no result yet, or are *slow*. A failing
/// check is slow if it has timed out, or if it succeeds again but not yet often enough to pass.
#[must_use]
pub fn readiness<'c>(
    spec: &Spec,
    tasks: &BTreeMap<String, TaskState>,
    flags: AllocLifecycle,
    checks: impl Fn(&str) -> CheckStates<'c>,
) -> Option<bool> {
    let is_ending = flags.stop_requested || flags.node_shutdown || flags.timed_out;
    // Ended tasks are skipped. If the end of a task ends the allocation, the other tasks are stopping, and
    // that makes the allocation not ready.
    let essential = || {
        tasks.iter().filter(|(name, task)| is_essential(spec, name) && !matches!(task.phase, Phase::Ended(_)))
    };
    let is_running =
        essential().count() > 0 && essential().all(|(_, task)| task.phase == Phase::Running && task.pid != 0);
    if is_ending || !is_running || spec.kind.is_batch() || spec.one_off.is_some() {
        return Some(false);
    }

    let states = || essential().flat_map(|(name, _)| checks(name)).map(|(_, state)| state);
    let has_failing_check = states().any(|state| {
        matches!(state.status, CheckStatus::Starting | CheckStatus::Failing) && !state.is_slow()
    });
    if has_failing_check {
        return Some(false);
    }

    let all_pass = states().all(|state| state.status == CheckStatus::Passing);
    if all_pass { Some(true) } else { None }
}

/// Returns the number of a port under the service's name, and its destinations.
fn local_port(
    spec: &Spec,
    name: &str,
    port: &Port,
    attempts: &BTreeMap<String, Attempt>,
    node: Option<IpAddr>,
) -> Option<(u16, LocalPort)> {
    let node_port = *spec.ports.get(name)?;
    let number = port.to.unwrap_or(node_port);

    // Without a known listener, any task may have the port.
    let listener = spec.group.listener(name);
    let candidates = || attempts.iter().filter(|(task, _)| listener.is_none_or(|listener| listener == *task));
    let is_on_node = |task: &String| spec.group.tasks.get(task).is_some_and(|task| uses_host_network(task));
    let addresses = if candidates().any(|(task, _)| is_on_node(task)) {
        let hosts = match port.address.filter(|address| !address.is_unspecified()) {
            Some(address) => vec![address],
            None => unique([Ipv4Addr::LOCALHOST.into()].into_iter().chain(node)),
        };
        hosts.into_iter().map(|host| SocketAddr::new(host, node_port)).collect()
    } else {
        let containers = candidates().flat_map(|(_, attempt)| attempt.addresses());
        unique(containers.map(|address| SocketAddr::new(address, number)))
    };

    Some((number, LocalPort { addresses, is_published: spec.group.is_published(name) }))
}

/// Removes duplicates, and keeps the order of the first occurrences.
fn unique<T: Copy + Ord>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut seen = BTreeSet::new();
    items.filter(|item| seen.insert(*item)).collect()
}

#[cfg(test)]
mod tests {
    use proto::model::{Check, JobType, Probe, Program};

    use super::*;
    use crate::checks::{CheckState, TaskCheck};
    use crate::task_machine::Outcome;
    use crate::testing::spec;

    fn attempt(pid: u32, address: &str) -> Attempt {
        let source = address.parse().map_or_else(|_| Source::Cgroup(address.into()), Source::Address);
        Attempt { pid, sources: vec![source], is_essential: true }
    }

    /// Returns a spec whose port 20001 on the node is port 80 under its name.
    fn with_port(tasks: &[&str], network: Option<Network>) -> Spec {
        let mut spec = spec(JobType::Service, tasks);
        spec.group.ports.insert("http".into(), Port { to: Some(80), ..Port::default() });
        for (task, network) in spec.group.tasks.values_mut().zip(network.into_iter().cycle()) {
            task.program = Program::Container(Box::new(Container { network, ..Container::new("nginx") }));
        }
        spec
    }

    fn destinations(description: &Description) -> Vec<String> {
        description.alloc.ports[&80].addresses.iter().map(SocketAddr::to_string).collect()
    }

    #[test]
    fn only_a_running_task_in_the_host_network_is_reached_on_the_node() {
        let describe = |network, attempts: &[Attempt]| {
            let attempts = attempts.iter().map(|attempt| ("web".to_owned(), attempt.clone())).collect();
            destinations(&Description::new(&with_port(&["web"], network), attempts, "10.0.0.1".parse().ok()))
        };
        for network in [None, Some(Network::Host)] {
            assert_eq!(describe(network, &[attempt(1, "a")]), ["127.0.0.1:20001", "10.0.0.1:20001"]);
            assert_eq!(describe(network, &[]), [""; 0]);
        }
        assert_eq!(describe(Some(Network::Bridge), &[attempt(1, "172.17.0.2")]), ["172.17.0.2:80"]);
        let isolated = Attempt { sources: Vec::new(), ..attempt(1, "") };
        assert_eq!(describe(Some(Network::None), &[isolated]), [""; 0]);
    }

    #[test]
    fn only_docker_publishes_a_port() {
        let is_published =
            |spec| Description::new(&spec, BTreeMap::new(), None).alloc.ports[&80].is_published;
        let mut container = with_port(&["web"], Some(Network::Bridge));
        assert!(is_published(container.clone()));
        container.group.ports.values_mut().for_each(|port| port.address = Some(Ipv4Addr::LOCALHOST.into()));
        assert!(!is_published(container));
        assert!(!is_published(with_port(&["web"], None)), "`private` would have no effect on a process");
    }

    #[test]
    fn shared_address_is_removed_with_its_last_process() {
        let attempts = [("a".into(), attempt(1, "172.17.0.2")), ("b".into(), attempt(2, "172.17.0.2"))];
        let spec = with_port(&["a", "b"], Some(Network::Shared));
        let mut description = Description::new(&spec, attempts.into(), None);
        description.alloc.is_ready = true;
        description.remove_process(2);
        assert_eq!(destinations(&description), ["172.17.0.2:80"]);
        assert_eq!((description.alloc.is_ready, description.alloc.sources.len()), (false, 1));
        description.remove_process(1);
        assert_eq!(destinations(&description), [""; 0]);
        assert!(description.alloc.sources.is_empty() && description.alloc.containers.is_empty());
    }

    #[test]
    fn readiness_follows_the_tasks_and_their_checks() {
        let spec = spec(JobType::Service, &["a", "b"]);
        let check = TaskCheck { check: Check::new(Probe::Docker), service: None, port: None, restart: None };
        let decide = |phases: [Phase; 2], flags, status: Option<CheckStatus>| {
            let states = phases.map(|phase| TaskState { phase, pid: 1, ..TaskState::default() });
            let tasks = ["a".to_owned(), "b".to_owned()].into_iter().zip(states).collect();
            let state = status.map(|status| {
                let mut state = CheckState::new(&check.check, true, 0.0, BootTime(0));
                state.status = status;
                state
            });
            readiness(&spec, &tasks, flags, |_| state.iter().map(|state| (&check, state)).collect())
        };
        let (running, flags) = ([Phase::Running; 2], AllocLifecycle::new(false));
        assert_eq!(decide(running, flags, None), Some(true));
        assert_eq!(decide(running, flags, Some(CheckStatus::Passing)), Some(true));
        assert_eq!(decide(running, flags, Some(CheckStatus::Unknown)), None);
        assert_eq!(decide(running, flags, Some(CheckStatus::Starting)), Some(false));
        assert_eq!(decide(running, flags, Some(CheckStatus::Failing)), Some(false));
        assert_eq!(decide(running, AllocLifecycle { stop_requested: true, ..flags }, None), Some(false));
        assert_eq!(decide([Phase::Running, Phase::Stopping], flags, Some(CheckStatus::Unknown)), Some(false));
        let complete = Phase::Ended(Outcome::Complete);
        assert_eq!(decide([Phase::Running, complete], flags, None), Some(true));
        assert_eq!(decide([complete; 2], flags, None), Some(false));
    }
}
