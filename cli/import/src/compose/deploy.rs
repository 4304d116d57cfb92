//! `deploy`, and the older keys for the same: how many, where, and what they may take.

use jobspec::validate::{ALLOCATIONS_PER_GROUP, rules};
use proto::model::{Placement, Task};

use super::project::Project;
use super::value::Node;
use super::{keys, placement};

/// What a service says of its replicas.
pub(super) struct Deployed {
    /// How many; none: one on every node.
    pub replicas: Option<u32>,
    /// Whether it is done when it has ended well.
    pub is_batch: bool,
    pub placement: Placement,
}

/// Reads `deploy` and `scale`, and puts limits and reservations into the task.
pub(super) fn deploy(project: &mut Project<'_>, service: &Node, task: &mut Task) -> Deployed {
    let none = Node::new(service.at, super::value::Value::Null);
    let deploy = service.get("deploy").unwrap_or(&none);
    keys::deploy(project, deploy);
    let (is_global, is_batch) = match project.text_of(deploy, "mode") {
        None | Some("replicated") => (false, false),
        Some("global") => (true, false),
        Some("replicated-job") => (false, true),
        Some("global-job") => (true, true),
        Some(_) => {
            let node = deploy.get("mode").unwrap_or(deploy);
            project.expected(node, "mode", "`replicated` or `global`", "").unwrap_or_default()
        }
    };
    let replicas = deploy.get("replicas").or_else(|| service.get("scale"));
    let most = i64::from(ALLOCATIONS_PER_GROUP);
    let replicas = replicas.and_then(|node| project.whole(node, "replicas", 0, most)).unwrap_or(1);
    resources(project, service, deploy, task);
    Deployed {
        replicas: (!is_global).then_some(replicas as u32),
        is_batch,
        placement: deploy
            .get("placement")
            .map(|node| placement::placement(project, node))
            .unwrap_or_default(),
    }
}

fn resources(project: &mut Project<'_>, service: &Node, deploy: &Node, task: &mut Task) {
    let none = Node::new(service.at, super::value::Value::Null);
    let resources = deploy.get("resources").unwrap_or(&none);
    project.known_keys(resources, "`resources`", &["limits", "reservations"]);
    let (limits, reserved) =
        (resources.get("limits").unwrap_or(&none), resources.get("reservations").unwrap_or(&none));
    project.known_keys(limits, "`limits`", &["cpus", "memory", "pids"]);
    project.known_keys(reserved, "`reservations`", &["cpus", "memory", "devices", "generic_resources"]);
    for key in ["devices", "generic_resources"] {
        if let Some((key, _)) = reserved.entry(key) {
            project.fault(
                key.at,
                format!("`{}` has no counterpart: GPUs are not given to containers yet", key.text),
                "leave it out to run without",
            );
        }
    }
    let cpus = limits.get("cpus").or_else(|| service.get("cpus")).or_else(|| service.get("cpu_count"));
    let cpus = cpus.and_then(|node| project.cpus(node, "cpus")).or_else(|| quota(project, service));
    task.limits.cpu_millis = cpus.filter(|millis| *millis > 0).map(u64::from);
    let memory = limits.get("memory").or_else(|| service.get("mem_limit"));
    task.limits.memory_bytes = memory.and_then(|node| limit(project, node));
    let pids = limits.get("pids").or_else(|| service.get("pids_limit"));
    let pids = pids.and_then(|node| project.whole(node, "pids", -1, i64::from(rules::PIDS_MOST)));
    task.limits.pids = pids.filter(|pids| *pids > 0).and_then(|pids| u32::try_from(pids).ok());
    let cpus = reserved.get("cpus").and_then(|node| project.cpus(node, "cpus"));
    let memory = reserved.get("memory").or_else(|| service.get("mem_reservation"));
    let memory = memory.and_then(|node| project.size(node, "memory")).filter(|bytes| *bytes > 0);
    let usual = Task::DEFAULT_RESOURCES;
    let (most_cpu, most_memory) = (task.limits.cpu_millis, task.limits.memory_bytes);
    // What is not written is reserved as usual, but never more than may be used.
    let within = |usual: u64, most: Option<u64>| most.map_or(usual, |most| most.min(usual));
    let cpus = cpus.map(u64::from).filter(|millis| *millis > 0);
    task.resources.cpu_millis = cpus.unwrap_or_else(|| within(usual.cpu_millis, most_cpu));
    task.resources.memory_bytes = memory.unwrap_or_else(|| within(usual.memory_bytes, most_memory));
}

/// Reads a limit of memory; 0 is none.
fn limit(project: &mut Project<'_>, node: &Node) -> Option<u64> {
    let bytes = project.size(node, "memory").filter(|bytes| *bytes > 0)?;
    // What engines take at least.
    const LEAST: u64 = 6 << 20;
    if bytes < LEAST {
        return project.expected(node, "memory", "at least `6m`", "no container starts with less");
    }
    Some(bytes)
}

/// Returns what `cpu_quota` and `cpu_period` mean together.
fn quota(project: &mut Project<'_>, service: &Node) -> Option<u32> {
    const PERIOD: i64 = 100_000;
    let mut micros = |key| service.get(key).and_then(|node| project.whole(node, key, 0, 1_000_000_000));
    let (quota, period) = (micros("cpu_quota")?, micros("cpu_period"));
    let period = period.filter(|period| *period > 0).unwrap_or(PERIOD);
    u32::try_from(quota.saturating_mul(1000) / period).ok()
}
