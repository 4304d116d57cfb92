//! Services that share a group: their ports, volumes and policies together.

use std::collections::{BTreeMap, BTreeSet};

use jobspec::validate::PORTS_PER_GROUP;
use proto::model;
use proto::model::{
    Container, Dependency, Group, JobType, Network, OnExhausted, Placement, Port, Program, Protocol, Restart,
    Task,
};

use super::announced::{Subject, announced};
use super::job::{Services, free_name};
use super::places::Places;
use super::ports::Published;
use super::project::Project;
use super::service::{After, Service};
use super::value::Span;

/// The services of a group, by the names of their tasks.
#[derive(Default)]
pub(super) struct Members(pub Services);

impl Members {
    /// Returns the place of the first one.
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

    /// Returns the names of the services with the group that has them.
    pub fn owners(&self, group: &str) -> impl Iterator<Item = (String, String)> {
        self.0.values().map(move |service| (service.name.clone(), group.to_owned()))
    }
}

/// Makes a group of services; `owners` says which group has which service.
pub(super) fn group(project: &mut Project<'_>, members: Members, owners: &BTreeMap<String, String>) -> Group {
    let kind = members.kind();
    let count = members.0.values().next().and_then(|service| service.replicas).unwrap_or(1);
    let by_name: BTreeMap<String, String> =
        members.0.iter().map(|(task, service)| (service.name.clone(), task.clone())).collect();
    let usual = usual_restart(&members);
    let mut group = Group { count, restart: usual, ..Group::new(kind, BTreeMap::new()) };
    let is_alone = members.0.len() == 1;
    let (mut places, mut waiting) = (Places::default(), BTreeMap::new());
    for (name, mut service) in members.0 {
        let ports = ports(project, &mut group, &name, &mut service, is_alone);
        let of = Subject { at: service.at, name: &service.name, task: &name, ports: &ports };
        announced(project, &mut group, of, &service.task);
        places.mount(project, &mut group, &mut service);
        place(&mut group.placement, std::mem::take(&mut service.placement));
        waiting.extend(service.after.first().map(|after| (name.clone(), after.at)));
        for after in &service.after {
            wait(&mut group, &mut service.task, after, &by_name, owners);
        }
        let fails_alone = !is_alone && service.restart.on_exhausted == OnExhausted::Fail;
        service.task.restart = Some(service.restart).filter(|restart| fails_alone || *restart != usual);
        group.tasks.insert(name, Box::new(service.task));
    }
    if let Some((name, message, hint)) = model::after::faults(&group.tasks).into_iter().next() {
        project.fault(waiting.get(&name).copied().unwrap_or(Project::start()), message, hint);
    }
    if kind.is_per_node() {
        // They choose among nodes, and it runs on all.
        (group.placement.spread, group.placement.distinct) = (Vec::new(), None);
    }
    places.settle(project, &mut group);
    group
}

/// Returns the policy that most of them have, so that the others say what is different. Who fails alone says so itself, unless it is alone.
fn usual_restart(members: &Members) -> Restart {
    let mut all: Vec<Restart> = members.0.values().map(|service| service.restart).collect();
    if all.len() > 1 {
        all.retain(|restart| restart.on_exhausted != OnExhausted::Fail);
    }
    let often = |restart: &&Restart| all.iter().filter(|other| other == restart).count();
    all.iter().rev().max_by_key(often).copied().unwrap_or(Restart::SERVICE)
}

/// Publishes what a service does, and what Traefik is told to look for. Returns the names of these ports, with those within the container.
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
    published.extend(of_traefik(service.at, container, &published));
    if container.network == Network::None {
        if let Some(port) = published.first() {
            project.note(port.at, "`ports` are left out: the container has no network");
        }
        return named;
    }
    for port in published {
        let wanted = port.name.clone().unwrap_or_else(|| format!("{task}-{}", port.target));
        let name = free_name(&wanted, |name| group.ports.contains_key(name));
        let number = if container.network == Network::Host { Some(port.target) } else { port.host };
        let holder = group.ports.iter().find(|(_, other)| number.is_some() && other.number == number);
        if let Some((other, _)) = holder {
            let message =
                format!("port {} of the node is wanted twice, by `{other}` too", number.unwrap_or(0));
            project.fault(port.at, message, "a node has each port once");
            continue;
        }
        named.push((name.clone(), port.target));
        let to = Some(port.target).filter(|target| Some(*target) != number);
        let port = match container.network {
            // It listens on the node itself.
            Network::Host => Port { protocol: Protocol::Tcp, ..Port::fixed(port.target) },
            _ => Port { number, to, protocol: port.protocol, address: port.address },
        };
        group.ports.insert(name.clone(), port);
        if !is_alone {
            container.ports.push(name);
        }
    }
    if group.ports.len() > PORTS_PER_GROUP {
        let message = format!("more than {} ports together", PORTS_PER_GROUP);
        project.fault(
            service.at,
            message,
            "`network_mode: host` has all ports of the node without naming them",
        );
    }
    named
}

/// Returns the ports that labels for Traefik name, where nothing publishes them.
fn of_traefik(at: Span, container: &Container, published: &[Published]) -> Vec<Published> {
    let is_for_it = |key: &&String| key.starts_with("traefik.");
    if !container.labels.keys().any(|key| is_for_it(&key))
        || container.labels.get("traefik.enable").is_some_and(|on| on == "false")
    {
        return Vec::new();
    }
    let named = container
        .labels
        .iter()
        .filter(|(key, _)| key.ends_with(".loadbalancer.server.port") && is_for_it(key));
    let targets: BTreeSet<u16> = named.filter_map(|(_, port)| port.trim().parse().ok()).collect();
    let is_new = |target: &u16| published.iter().all(|port| port.target != *target);
    let port =
        |target| Published { at, name: None, target, host: None, address: None, protocol: Protocol::Tcp };
    targets.into_iter().filter(is_new).map(port).collect()
}

/// Adds what one service says of its place.
fn place(all: &mut Placement, of_one: Placement) {
    let new: Vec<String> =
        of_one.constraints.into_iter().filter(|one| !all.constraints.contains(one)).collect();
    all.constraints.extend(new);
    let new: Vec<_> = of_one.spread.into_iter().filter(|one| !all.spread.contains(one)).collect();
    all.spread.extend(new);
    all.distinct = all.distinct.take().or(of_one.distinct);
}

/// Makes a task wait for another of its group, and the group for another group.
fn wait(
    group: &mut Group,
    task: &mut Task,
    after: &After,
    by_name: &BTreeMap<String, String>,
    owners: &BTreeMap<String, String>,
) {
    if let Some(other) = by_name.get(&after.service) {
        task.after.push(model::After { task: other.clone(), condition: after.condition });
        return;
    }
    let Some(other) = owners.get(&after.service) else { return };
    // That a group of services is never completed is told and mended where all groups are known.
    let dependency = Dependency { job: None, group: Some(other.clone()), condition: after.condition };
    if !group.depends_on.contains(&dependency) {
        group.depends_on.push(dependency);
    }
}
