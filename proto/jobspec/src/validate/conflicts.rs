//! Rules for the groups of a job that share a node: `colocate`, and the names and addresses in Docker.

use std::collections::BTreeMap;

use proto::model::{DockerVolumeOptions, Group, Job, NamedNetwork, Port, VolumeSource};

use super::report::{Path, Report};
use crate::yaml::quote;

/// Checks the groups at `at`, each of which is valid by itself.
pub(super) fn check(report: &mut Report, at: Path<'_>, job: &Job) {
    check_unique(report, at, job);
    check_definitions(report, at, job);
    if job.colocate {
        check_colocated(report, at, job);
    }
}

/// Checks that no two containers have the same name or static address.
fn check_unique(report: &mut Report, at: Path<'_>, job: &Job) {
    let mut owners = BTreeMap::new();
    for (name, group) in &job.groups {
        let at = at.key(name);
        let at = at.key("tasks");
        for (task, container) in group.tasks.iter().filter_map(|(name, it)| Some((name, it.container()?))) {
            let mut claims = Vec::from_iter(
                container.name.iter().map(|it| ("name", format!("the container name `{it}`"))),
            );
            for (key, endpoint) in &container.networks {
                let network = group.networks.get(key).map_or(key, |network| &network.name);
                let claim = |address| ("networks", format!("the address {address} on network `{network}`"));
                claims.extend(endpoint.addresses().map(claim));
            }
            for (key, claim) in claims {
                if let Some((group, other)) = owners.insert(claim.clone(), (name, task)) {
                    let message = format!("task `{other}` of group `{group}` already has {claim}");
                    report.add(at.key(task).key("docker").key(key), message).hint("change one of them");
                }
            }
        }
    }
}

/// Checks that each Docker network and volume has one definition, because the first group to start creates it.
/// Labels do not change its behavior, so they may differ.
fn check_definitions(report: &mut Report, at: Path<'_>, job: &Job) {
    let (mut networks, mut volumes) = (BTreeMap::new(), BTreeMap::new());
    for (name, group) in &job.groups {
        let mut differs = |section: &str, key: &str, noun: &str, docker_name: &str, other: &str| {
            let message = format!("group `{other}` defines the Docker {noun} `{docker_name}` differently");
            let hint = format!("use the same settings, or another name for one {noun}");
            report.add(at.key(name).key(section).key(key), message).hint(hint).at_key();
        };
        for (key, network) in &group.networks {
            let settings = NamedNetwork { labels: BTreeMap::new(), ..network.clone() };
            let (other, first) = networks.entry(&network.name).or_insert_with(|| (name, settings.clone()));
            if *first != settings {
                differs("networks", key, "network", &network.name, other);
            }
        }
        for (key, volume) in &group.volumes {
            let VolumeSource::Docker(docker_name) = &volume.source else { continue };
            let settings = DockerVolumeOptions { labels: BTreeMap::new(), ..volume.docker.clone() };
            let (other, first) = volumes.entry(docker_name).or_insert_with(|| (name, settings.clone()));
            if *first != settings {
                differs("volumes", key, "volume", docker_name, other);
            }
        }
    }
}

/// Reports the settings with which the groups can never run on one node.
fn check_colocated(report: &mut Report, at: Path<'_>, job: &Job) {
    let mut pinned: Option<(&str, &str)> = None;
    let mut taken: Vec<(&str, Port)> = Vec::new();
    for (name, group) in job.groups.iter().filter(|(_, group)| !group.kind.is_per_node()) {
        let at = at.key(name);
        let mut conflict = |key: &str, reason: String, remedy: &str| {
            let message = format!("`colocate` places the job on one node, but {reason}");
            report.add(at.key(key), message).hint(format!("{remedy}, or remove `colocate`")).at_key();
        };
        if let Some(node) = &group.placement.node {
            let (other, first) = *pinned.get_or_insert((name, node));
            if first != node {
                let (first, node) = (quote(first), quote(node));
                let reason =
                    format!("group `{other}` needs node {first} and group `{name}` needs node {node}");
                conflict("node", reason, "name the same node");
            }
        }
        if !group.placement.spread.is_empty() {
            conflict("spread", format!("group `{name}` sets `spread`"), "remove `spread`");
        }
        if let Some((reason, remedy)) = replica_obstacle(group).filter(|_| group.count > 1) {
            conflict("count", format!("group `{name}` has {} allocations and {reason}", group.count), remedy);
        }
        let ports: Vec<Port> = group.reserved_ports().filter(|_| group.count > 0).collect();
        for port in &ports {
            if let Some((other, _)) = taken.iter().find(|(_, other)| other.conflicts_with(port)) {
                let number = port.number.unwrap_or_default();
                let reason = format!("groups `{other}` and `{name}` both use static port {number}");
                conflict("ports", reason, "change one of the ports");
            }
        }
        taken.extend(ports.into_iter().map(|port| (name.as_str(), port)));
    }
}

/// Returns the highest `count` that the settings of a group and of its job allow.
#[must_use]
pub fn max_count(job: &Job, group: &Group) -> u32 {
    let is_single = group.singleton
        || group.single_copy_reason().is_some()
        || job.has_runs()
        || (job.colocate && replica_obstacle(group).is_some());
    if is_single { 1 } else { super::ALLOCATIONS_PER_GROUP }
}

/// Returns why one node cannot run two allocations of the group, and how to change that.
fn replica_obstacle(group: &Group) -> Option<(String, &'static str)> {
    if group.placement.distinct.is_some() {
        return Some(("sets `distinct`".to_owned(), "remove `distinct`"));
    }
    let port = group.ports.values().find_map(|port| port.number)?;
    Some((format!("static port {port}"), "use a dynamic port"))
}
