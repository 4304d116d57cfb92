//! Combines services into a group, merging their ports, volumes and policies.

use std::collections::{BTreeMap, BTreeSet};

use jobspec::validate::PORTS_PER_GROUP;
use proto::model;
use proto::model::{
    Container, Dependency, Group, JobType, Network, OnExhausted, Placement, Port, Program, Protocol, Restart,
    Task,
};

use super::job::{Services, unique_name};
use super::ports::PublishedPort;
use super::project::Project;
use super::registration::{ServicePorts, add_services};
use super::service::{DependsOn, Service};
use super::storage::Storage;
use super::update;
use super::value::Span;

/// The services of a group, keyed by task name.
#[derive(Default)]
pub(super) struct Members(pub Services);

impl Members {
    /// Returns the position of the first service.
    pub fn at(&self) -> Span {
        self.0.values().map(|service| service.at).min().unwrap_or(Project::start())
    }

    fn kind(&self) -> JobType {
        match self.0.values().next() {
            Some(Service { replicas: None, is_batch: true, .. }) => JobType::SysBatch,
            Some(Service { replicas: None, .. }) => JobType::System,
            Some(Service { is_batch: true, .. }) => JobType::Batch,
            _ => JobType::Service,
        }
    }

    /// Returns a (service name, group name) pair for each member.
    pub fn owners(&self, group: &str) -> impl Iterator<Item = (String, String)> {
        self.0.values().map(move |service| (service.name.clone(), group.to_owned()))
    }
}

/// Builds a group. `owners` maps each service name to its group.
pub(super) fn group(project: &mut Project<'_>, members: Members, owners: &BTreeMap<String, String>) -> Group {
    let kind = members.kind();
    let count = members.0.values().next().and_then(|service| service.replicas).unwrap_or(1);
    let by_name: BTreeMap<String, String> =
        members.0.iter().map(|(task, service)| (service.name.clone(), task.clone())).collect();
    let group_restart = most_common_restart(&members);
    let mut group = Group { count, restart: group_restart, ..Group::new(kind, BTreeMap::new()) };
    let is_alone = members.0.len() == 1;
    let (mut storage, mut dependency_spans) = (Storage::default(), BTreeMap::new());
    for (name, mut service) in members.0 {
        let ports = ports(project, &mut group, &name, &mut service, is_alone);
        let service_ports = ServicePorts { at: service.at, name: &service.name, task: &name, ports: &ports };
        add_services(project, &mut group, service_ports, &service.task);
        if let Some(policy) = service.update {
            update::apply(project, &mut group, policy, is_alone);
        }
        drop_unused_host_names(project, &mut service);
        storage.mount(project, &mut group, &mut service);
        merge_placement(&mut group.placement, std::mem::take(&mut service.placement));
        dependency_spans.extend(service.after.first().map(|after| (name.clone(), after.at)));
        for after in &service.after {
            add_dependency(&mut group, &mut service.task, after, &by_name, owners);
        }
        let fails_alone = !is_alone && service.restart.on_exhausted == OnExhausted::Fail;
        service.task.restart =
            Some(service.restart).filter(|restart| fails_alone || *restart != group_restart);
        group.tasks.insert(name, Box::new(service.task));
    }
    if let Some((name, message, hint)) = model::after::validate(&group.tasks).into_iter().next() {
        project.error(dependency_spans.get(&name).copied().unwrap_or(Project::start()), message, hint);
    }
    if kind.is_per_node() {
        // A system group runs on every node, so these settings do not apply.
        (group.placement.spread, group.placement.distinct) = (Vec::new(), None);
    }
    storage.finish(project, &mut group);
    group
}

/// Removes the host names that a container cannot have in its network mode.
fn drop_unused_host_names(project: &mut Project<'_>, service: &mut Service) {
    let Program::Container(container) = &mut service.task.program else { return };
    if !container.network.publishes() {
        container.aliases.clear();
    }
    if container.network == Network::Host && container.hostname.take().is_some() {
        project
            .note(service.at, "`hostname` is ignored: the container uses the node's network and host name");
    }
}

/// Returns the most common restart policy, which becomes the group's. With several services, policies that
/// fail the task are set only on the task itself.
fn most_common_restart(members: &Members) -> Restart {
    let mut all: Vec<Restart> = members.0.values().map(|service| service.restart).collect();
    if all.len() > 1 {
        all.retain(|restart| restart.on_exhausted != OnExhausted::Fail);
    }
    let frequency = |restart: &&Restart| all.iter().filter(|other| other == restart).count();
    all.iter().rev().max_by_key(frequency).copied().unwrap_or(Restart::SERVICE)
}

/// Adds a service's published ports and Traefik ports to the group. Returns the name and container port of
/// each.
fn ports(
    project: &mut Project<'_>,
    group: &mut Group,
    task: &str,
    service: &mut Service,
    is_alone: bool,
) -> Vec<(String, u16)> {
    let mut named = Vec::new();
    let Program::Container(container) = &mut service.task.program else { return named };
    let mut published = std::mem::take(&mut service.ports);
    published.extend(traefik_ports(service.at, container, &published));
    if container.network == Network::None {
        if let Some(port) = published.first() {
            project.note(port.at, "`ports` is ignored: the container has no network");
        }
        return named;
    }
    for port in published {
        let preferred = port.name.clone().unwrap_or_else(|| format!("{task}-{}", port.target));
        let name = unique_name(&preferred, |name| group.ports.contains_key(name));
        let number = if container.network == Network::Host { Some(port.target) } else { port.host };
        let holder = group.ports.iter().find(|(_, other)| number.is_some() && other.number == number);
        if let Some((other, _)) = holder {
            let message = format!("host port {} is already used by `{other}`", number.unwrap_or(0));
            project.error(port.at, message, "each host port can be published only once");
            continue;
        }
        named.push((name.clone(), port.target));
        let to = Some(port.target).filter(|target| Some(*target) != number);
        let port = match container.network {
            // With host networking, the container listens directly on the node.
            Network::Host => Port { protocol: Protocol::Tcp, ..Port::fixed(port.target) },
            _ => Port { number, to, protocol: port.protocol, address: port.address },
        };
        group.ports.insert(name.clone(), port);
        if !is_alone {
            container.ports.push(name);
        }
    }
    if group.ports.len() > PORTS_PER_GROUP {
        let message = format!("the services have more than {} ports in total", PORTS_PER_GROUP);
        project.error(
            service.at,
            message,
            "use `network_mode: host` to expose all ports without listing them",
        );
    }
    named
}

/// Returns the ports that Traefik labels refer to and that are not published yet.
fn traefik_ports(at: Span, container: &Container, published: &[PublishedPort]) -> Vec<PublishedPort> {
    let is_traefik_label = |key: &&String| key.starts_with("traefik.");
    if !container.labels.keys().any(|key| is_traefik_label(&key))
        || container.labels.get("traefik.enable").is_some_and(|on| on == "false")
    {
        return Vec::new();
    }
    let named = container
        .labels
        .iter()
        .filter(|(key, _)| key.ends_with(".loadbalancer.server.port") && is_traefik_label(key));
    let targets: BTreeSet<u16> = named.filter_map(|(_, port)| port.trim().parse().ok()).collect();
    let is_new = |target: &u16| published.iter().all(|port| port.target != *target);
    let port =
        |target| PublishedPort { at, name: None, target, host: None, address: None, protocol: Protocol::Tcp };
    targets.into_iter().filter(is_new).map(port).collect()
}

/// Merges a service's placement into the group's.
fn merge_placement(merged: &mut Placement, service: Placement) {
    let new: Vec<String> =
        service.constraints.into_iter().filter(|one| !merged.constraints.contains(one)).collect();
    merged.constraints.extend(new);
    let new: Vec<_> = service.spread.into_iter().filter(|one| !merged.spread.contains(one)).collect();
    merged.spread.extend(new);
    merged.distinct = merged.distinct.take().or(service.distinct);
}

/// Adds a dependency: between tasks within the group, or else between groups.
fn add_dependency(
    group: &mut Group,
    task: &mut Task,
    after: &DependsOn,
    by_name: &BTreeMap<String, String>,
    owners: &BTreeMap<String, String>,
) {
    if let Some(other) = by_name.get(&after.service) {
        task.after.push(model::After { task: other.clone(), condition: after.condition });
        return;
    }
    let Some(other) = owners.get(&after.service) else { return };
    // A `completed` condition on a service group is reported and fixed later, once all groups exist.
    let dependency = Dependency { job: None, group: Some(other.clone()), condition: after.condition };
    if !group.depends_on.contains(&dependency) {
        group.depends_on.push(dependency);
    }
}
