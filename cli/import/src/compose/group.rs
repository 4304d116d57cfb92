//! Builds the group of a service, or of several services that share a network namespace.

use std::collections::{BTreeMap, BTreeSet};

use jobspec::yaml::quote;
use proto::model;
use proto::model::{
    Access, Container, Dependency, Group, JobType, Network, Placement, Port, Program, Protocol, Route, Task,
};

use super::converted::{DependsOn, Service, Services};
use super::naming::unique_name;
use super::ports::PublishedPort;
use super::project::Project;
use super::registration::{PORT_LABEL_SUFFIX, add_services, traefik_labels, uses_registrator};
use super::value::Span;
use super::{storage, update};

/// The services of a group, keyed by task name.
#[derive(Default)]
pub(super) struct Members(pub Services);

impl Members {
    /// Returns the position of the first service.
    pub fn at(&self) -> Span {
        self.0.values().map(|service| service.at).min().unwrap_or(Project::start())
    }

    fn kind(&self) -> JobType {
        let is_global = self.0.values().any(|service| service.replicas.is_none());
        match (is_global, self.0.values().all(|service| service.is_batch)) {
            (true, true) => JobType::SysBatch,
            (true, false) => JobType::System,
            (false, true) => JobType::Batch,
            (false, false) => JobType::Service,
        }
    }

    /// Returns who may connect to the group. Its services share an address, so each one's opt-in opens them all.
    fn access(&self, project: &mut Project<'_>) -> Access {
        let extensions = || self.0.values().map(|service| &service.extension);
        if self.kind().is_batch() {
            let text = "`private` and `allow_from` are ignored: a service that runs to completion has no service name";
            extensions().filter_map(|it| it.access_at).for_each(|at| project.note(at, text));
            return Access::default();
        }
        Access {
            allow_from: extensions().flat_map(|it| it.access.allow_from.iter().cloned()).collect(),
            private: extensions().all(|it| it.access.private),
        }
    }

    /// Returns a (service name, group name) pair for each member.
    pub fn owners(&self, group: &str) -> impl Iterator<Item = (String, String)> {
        self.0.values().map(move |service| (service.name.clone(), group.to_owned()))
    }
}

/// Builds a group. `owners` maps each service name to its group.
pub(super) fn group(
    project: &mut Project<'_>,
    group_name: &str,
    members: Members,
    owners: &BTreeMap<String, String>,
) -> Group {
    let kind = members.kind();
    let mut group = Group { rerun: kind == JobType::Batch, ..Group::new(kind, BTreeMap::new()) };
    if let Some(service) = members.0.get(group_name) {
        (group.count, group.restart) = (service.replicas.unwrap_or(1), service.restart);
    }
    let has_replicas = members.0.get(group_name).is_some_and(|service| service.replicas.is_some());
    group.keeps_count = !has_replicas && !kind.is_per_node();
    let by_name: BTreeMap<String, String> =
        members.0.iter().map(|(task, service)| (service.name.clone(), task.clone())).collect();
    group.access = members.access(project);
    let (at, is_alone, mut updates) = (members.at(), members.0.len() == 1, Vec::new());
    for (name, mut service) in members.0 {
        let ports = ports(project, &mut group, &name, &mut service, is_alone);
        add_services(project, &mut group, &name, &service, &ports);
        add_routes(&mut group, std::mem::take(&mut service.routes), &ports);
        updates.extend(service.update);
        if let Program::Container(container) = &mut service.task.program
            && !container.network.publishes()
        {
            // A container cannot have host names in these network modes.
            container.aliases.clear();
        }
        merge_placement(&mut group.placement, std::mem::take(&mut service.placement));
        storage::mount(project, group_name, &mut group, &mut service);
        group.networks.append(&mut service.networks);
        for after in &service.after {
            add_dependency(&mut group, &mut service.task, after, &by_name, owners);
        }
        service.task.restart = (!is_alone).then_some(service.restart);
        group.tasks.insert(name, Box::new(service.task));
    }
    if kind.is_per_node() {
        // A system group runs on every node, so these settings do not apply.
        (group.placement.spread, group.placement.distinct) = (Vec::new(), None);
    }
    let needs_own_node =
        group.placement.distinct.is_some() || group.ports.values().any(|port| port.number.is_some());
    if group.count > 1 && needs_own_node && !project.options.spread {
        let message = format!(
            "the replicas of {} cannot share a node, because of a host port or `max_replicas_per_node`",
            quote(group_name)
        );
        project.error(at, message, "remove that setting, or pass `--spread` to use several nodes");
    }
    update::apply(project, &mut group, updates);
    // Under Docker, the replicas on one node share their volumes.
    if group.count > 1 && project.options.spread && !needs_own_node {
        group.volumes.values_mut().for_each(|volume| volume.multi_writer = true);
    }
    group
}

/// Adds routes, given with their container ports. `ports` has the names of the service's container ports.
fn add_routes(group: &mut Group, routes: Vec<(u16, Route)>, ports: &[(String, u16)]) {
    for (target, route) in routes {
        let is_tcp = |name| group.ports.get(name).is_some_and(|port: &Port| port.protocol != Protocol::Udp);
        let port = ports.iter().find(|(name, number)| *number == target && is_tcp(name));
        group.routes.push(Route { port: port.map(|(name, _)| name.clone()), ..route });
    }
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
    let is_registered = project.options.traefik_consul
        || uses_registrator(project, &service.task)
        || !service.routes.is_empty();
    let Program::Container(container) = &mut service.task.program else { return named };
    let mut published = std::mem::take(&mut service.ports);
    if project.options.traefik_consul {
        published.extend(traefik_ports(service.at, container, &published));
    }
    let is_host = container.network == Network::Host;
    // Docker also discards the ports in these modes. A registration or a route needs a port of the group.
    if !(container.network.publishes() || (is_host && is_registered)) {
        return named;
    }
    for port in published {
        let preferred = port.name.clone().unwrap_or_else(|| format!("{task}-{}", port.target));
        let name = unique_name(&preferred, |name| group.ports.contains_key(name));
        let to = Some(port.target).filter(|target| Some(*target) != port.host);
        let converted = match is_host {
            true if named.iter().any(|(_, target)| *target == port.target) => continue,
            true => Port::fixed(port.target),
            false => Port { number: port.host, to, protocol: port.protocol, address: port.address },
        };
        named.push((name.clone(), port.target));
        group.ports.insert(name.clone(), converted);
        if !is_alone {
            container.ports.push(name);
        }
    }
    named
}

/// Returns the ports that Traefik labels refer to and that are not published yet.
fn traefik_ports(at: Span, container: &Container, published: &[PublishedPort]) -> Vec<PublishedPort> {
    let named =
        traefik_labels(container).filter(|(key, _)| key.to_ascii_lowercase().ends_with(PORT_LABEL_SUFFIX));
    let targets: BTreeSet<u16> = named.filter_map(|(_, port)| port.trim().parse().ok()).collect();
    let is_new = |target: &u16| published.iter().all(|port| port.target != *target);
    targets.into_iter().filter(is_new).map(|target| PublishedPort::dynamic(at, target)).collect()
}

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
    let condition = after.condition;
    if let Some(other) = by_name.get(&after.service) {
        task.after.push(model::After { task: other.clone(), condition });
        return;
    }
    let Some(other) = owners.get(&after.service) else { return };
    match group.depends_on.iter_mut().find(|known| known.group.as_ref() == Some(other)) {
        Some(known) => known.condition = known.condition.max(condition),
        None => group.depends_on.push(Dependency { job: None, group: Some(other.clone()), condition }),
    }
}
