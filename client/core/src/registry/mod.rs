//! Computes the registry entries for the services of an allocation.
//!
//! A service is registered only while its task runs: not before the start, during a stop or between attempts.
//! Its health comes from the agent's checks, so the registry, `status` and deployments agree.

pub mod diff;
pub mod key;
pub mod outcome;
pub mod registrator;

use std::collections::BTreeMap;

use proto::ids::{AllocId, NodeId};
use proto::model::service::Address;
use proto::model::{CheckStatus, OnDown, Probe, ReplicationRole, Service, ServiceOverlay};
use proto::time::BootTime;
use registrator::Check;

use crate::alloc_lifecycle::AllocLifecycle;
use crate::checks::{CheckState, CheckStates, TaskCheck};
use crate::lifecycle::{HEALTHY_AFTER, Tasks, to_boot_time};
use crate::role::role_of;
use crate::spec::Spec;
use crate::task_machine::{Now, Phase, TaskState};

/// The desired registration of one service of a running task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The service ID, which is unique on the node.
    pub id: String,
    pub service: ServiceInfo,
    /// The health of each check, in the order of [`ServiceInfo::checks`].
    pub health: Vec<CheckHealth>,
    pub checker: Checker,
    /// The names of the registries to register in. Empty means all registries.
    pub only_in: Vec<String>,
}

impl Entry {
    #[must_use]
    pub fn is_for(&self, registry: &str) -> bool {
        self.only_in.is_empty() || self.only_in.iter().any(|name| name == registry)
    }

    /// Returns why the service has no usable address, if that is the case.
    #[must_use]
    pub fn address_error(&self) -> Option<&str> {
        let Some(CheckHealth::Critical(message)) = self.health.first() else { return None };
        [NO_PUBLIC_ADDRESS, NO_CONTAINER_ADDRESS].contains(&message.as_str()).then_some(message)
    }
}

/// The component that runs the health checks of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Checker {
    /// The agent runs the checks and reports the results. The service gets no traffic if the agent stops
    /// reporting.
    Agent,
    /// The registry runs the check, if there is one. Used for unmanaged containers, which do not depend on
    /// the agent.
    Registry(Option<Box<Check>>),
}

/// The registered attributes of a service, excluding its health.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceInfo {
    pub name: String,
    pub tags: Vec<String>,
    /// Metadata, including [`NODE`] and the other keys that identify the service's origin.
    pub meta: BTreeMap<String, String>,
    /// A host name or IP address. IPv6 addresses have no brackets.
    pub address: String,
    /// The registered port, or 0 if the service has none.
    pub port: u16,
    /// The display names of the checks that the agent runs.
    pub checks: Vec<String>,
}

impl ServiceInfo {
    /// Returns a copy with the tags and metadata that the task added at run time. New tags are appended
    /// without duplicates, and new metadata overrides existing keys.
    #[must_use]
    pub fn with(&self, addition: &ServiceOverlay) -> Self {
        let mut merged = self.clone();
        let new = addition.tags.iter().filter(|tag| !self.tags.contains(tag));
        merged.tags.extend(new.cloned());
        merged.meta.extend(addition.meta.clone());
        merged
    }
}

/// The health that one check reports to a registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckHealth {
    /// The agent restarted and has not run the check yet. The registry keeps the last reported status.
    Unknown,
    Passing,
    /// The service must not receive traffic. Holds the reason, if known.
    Critical(String),
    /// The service has no checks and counts as passing from this time on.
    PassingFrom(BootTime),
}

/// The metadata key for the owning node's ID. Entries with another node's ID, or without this key, are never
/// modified.
pub const NODE: &str = "minijob_node";

/// The metadata key for the name of the entry's task.
pub const TASK: &str = "minijob_task";

// The metadata keys for the names of the entry's job, group and namespace.
pub const JOB: &str = "minijob_job";
pub const GROUP: &str = "minijob_group";
pub const NAMESPACE: &str = "minijob_namespace";

/// The name of the placeholder check for a service without checks.
const PLACEHOLDER_CHECK: &str = "runs";

/// The check output for a service with `address: public` on a node without a public address.
const NO_PUBLIC_ADDRESS: &str =
    "the node has no public address; set one in agent.yml, for example `networks: {public: eth0}`";

/// The check output for a service with `address: container` whose container has no address.
const NO_CONTAINER_ADDRESS: &str =
    "the container has no IP address; containers with `network: host` or `none` do not get one";

#[derive(Clone, Copy, Debug)]
pub struct LocalNode<'a> {
    pub node: NodeId,
    /// The address at which the node's tasks are reachable.
    pub address: &'a str,
    /// The public address from agent.yml, if one is configured.
    pub public: Option<&'a str>,
}

/// The allocation state from which registry entries are computed.
#[derive(Clone, Copy, Debug)]
pub struct AllocView<'a> {
    pub alloc: AllocId,
    pub spec: &'a Spec,
    pub tasks: &'a BTreeMap<String, TaskState>,
    pub flags: AllocLifecycle,
    /// Container addresses by task name, for services that are registered at their container's address.
    pub containers: &'a BTreeMap<String, String>,
}

/// Returns the prefix of all service IDs of a node. It keeps IDs distinct when agents of different clusters
/// share one Consul agent.
#[must_use]
pub fn prefix(node: NodeId) -> String {
    format!("_minijob-{node}-")
}

/// Returns the entries that an allocation should currently have. A stopping allocation has none. That
/// includes its sidecars, which stop last, because the tasks behind them stop first.
pub fn entries<'a>(
    local_node: LocalNode<'_>,
    view: AllocView<'_>,
    checks_of: impl Fn(&str) -> CheckStates<'a>,
    now: Now,
) -> Vec<Entry> {
    let AllocView { spec, tasks, flags, .. } = view;
    if (Tasks { group: &spec.group, states: tasks }).must_end(flags) {
        return Vec::new();
    }
    let services = spec.group.services.iter().enumerate();
    let running = services.filter_map(|(index, service)| {
        let task = tasks.get(&service.task)?;
        match task.phase {
            Phase::Running => {}
            Phase::Backoff(_) if service.on_down == OnDown::Critical => {
                return Some(entry(local_node, view, service, health_in_backoff(service)));
            }
            _ => return None,
        }
        let mut health = service_health(index, &checks_of(&service.task));
        if health.is_empty() {
            // The service has no checks.
            let started = task.started_at.map_or(now.boot, |at| to_boot_time(at, now));
            health.push((PLACEHOLDER_CHECK.into(), CheckHealth::PassingFrom(started.plus(HEALTHY_AFTER))));
        }
        Some(entry(local_node, view, service, health))
    });
    running.collect()
}

fn entry(
    local_node: LocalNode<'_>,
    view: AllocView<'_>,
    service: &Service,
    mut health: Vec<(String, CheckHealth)>,
) -> Entry {
    let AllocView { alloc, spec, .. } = view;
    let name = spec.group.service_name(&spec.job_key(), &spec.group_name, service);
    let port = service.port.as_ref();
    let bound_address = port.and_then(|port| spec.group.ports.get(port)?.address);
    let is_unpublished = port.is_some_and(|port| spec.group.is_route_only(port));
    let selector = if is_unpublished { Address::Container } else { service.address };
    let address = match selector {
        // A port that is published on all addresses is reached at the node's address.
        Address::Private => bound_address.filter(|it| !it.is_unspecified()).map(|it| it.to_string()),
        Address::Public => local_node.public.map(str::to_owned),
        Address::At(address) => Some(address.to_string()),
        Address::Node => None,
        Address::Container => view.containers.get(&service.task).cloned(),
    };
    // Mark the service critical if its address is unavailable, so that no traffic goes to the fallback
    // address.
    let unreachable_reason = match selector {
        Address::Public if address.is_none() => Some(NO_PUBLIC_ADDRESS),
        Address::Container if address.is_none() => Some(NO_CONTAINER_ADDRESS),
        _ => None,
    };
    if let Some(message) = unreachable_reason {
        health.iter_mut().for_each(|(_, health)| *health = CheckHealth::Critical(message.into()));
    }
    let host_port = port.and_then(|port| spec.ports.get(port)).copied().unwrap_or(0);
    let container_port = port.filter(|_| selector == Address::Container);
    let number = container_port.map_or(host_port, |port| spec.group.listen_port(port, host_port));
    let origin = [
        (NODE, local_node.node.to_string()),
        ("minijob_alloc", alloc.to_string()),
        (JOB, spec.job.clone()),
        (NAMESPACE, spec.namespace.clone()),
        (GROUP, spec.group_name.clone()),
        (TASK, service.task.clone()),
    ];
    let origin = origin.into_iter().map(|(key, text)| (key.to_owned(), text));
    let role_tag = role_of(&spec.group, view.tasks).and_then(ReplicationRole::tag);
    let (checks, health) = health.into_iter().unzip();
    Entry {
        id: format!("{}{alloc}-{name}-{}", prefix(local_node.node), port.map_or("none", String::as_str)),
        service: ServiceInfo {
            name,
            tags: service.tags.iter().cloned().chain(role_tag.map(str::to_owned)).collect(),
            meta: service.meta.clone().into_iter().chain(origin).collect(),
            address: address.unwrap_or_else(|| local_node.address.trim_matches(['[', ']']).to_owned()),
            port: number,
            checks,
        },
        health,
        checker: Checker::Agent,
        only_in: service.register_in.clone(),
    }
}

/// Returns critical results for all checks of a service whose task is waiting to restart.
fn health_in_backoff(service: &Service) -> Vec<(String, CheckHealth)> {
    let critical =
        |name: String| (name, CheckHealth::Critical("the task exited and is waiting to restart".into()));
    match service.checks.is_empty() {
        true => vec![critical(PLACEHOLDER_CHECK.into())],
        false => service.checks.iter().map(|check| critical(check.probe.to_string())).collect(),
    }
}

/// Returns the health of a service's checks, plus the container's Docker health check, which applies to the
/// whole task.
fn service_health(service: usize, checks: &[(&TaskCheck, &CheckState)]) -> Vec<(String, CheckHealth)> {
    let is_own = |task_check: &TaskCheck| task_check.service == Some(service);
    let is_docker = |task_check: &TaskCheck| task_check.check.probe == Probe::Docker;
    let own = checks.iter().filter(|(task_check, _)| is_own(task_check));
    let has_docker = own.clone().any(|(task_check, _)| is_docker(task_check));
    let of_task = checks.iter().find(|(task_check, _)| is_docker(task_check) && !has_docker);
    let health = |state: &CheckState| match state.status {
        CheckStatus::Unknown => CheckHealth::Unknown,
        CheckStatus::Passing => CheckHealth::Passing,
        CheckStatus::Starting | CheckStatus::Failing => CheckHealth::Critical(state.message.clone()),
    };
    own.chain(of_task).map(|(it, state)| (it.check.probe.to_string(), health(state))).collect()
}

#[cfg(test)]
mod tests;
