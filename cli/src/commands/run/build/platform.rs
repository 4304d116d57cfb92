//! Finds the nodes that can run an image, and their platform.

use std::collections::BTreeSet;

use jobspec::expr::allows;
use proto::error::Error;
use proto::ids::JobKey;
use proto::images::docker_architecture;
use proto::model::{Container, Group, Job, Liveness, NodeIdentity};
use proto::view::NodeView;

use crate::commands::run::local_node::has_docker;

/// Returns the nodes that are up and can run a group with one of the selected containers.
pub(super) fn runners<'n>(
    nodes: &'n [NodeView],
    job: &Job,
    is_selected: impl Fn(&Container) -> bool,
) -> Vec<&'n NodeView> {
    let uses_image =
        |group: &Group| group.tasks.values().filter_map(|task| task.container()).any(&is_selected);
    let is_runner =
        |node: &&NodeView| job.groups.values().any(|group| uses_image(group) && can_run(node, group));
    nodes.iter().filter(|node| node.liveness == Liveness::Up && has_docker(node)).filter(is_runner).collect()
}

fn can_run(node: &NodeView, group: &Group) -> bool {
    let NodeView { id, name, address, version, capacity, attributes, failure_domain, .. } = node.clone();
    let (machine_id, boot_id) = Default::default();
    let identity = NodeIdentity {
        id,
        name,
        machine_id,
        boot_id,
        address,
        version,
        capacity,
        attributes,
        failure_domain,
        leaving: None,
    };

    allows(&group.placement, &identity)
}

/// Returns the platform of the nodes, such as `linux/amd64`. Fails unless there is exactly one.
pub(super) fn of(job: &JobKey, runners: &[&NodeView]) -> Result<String, Error> {
    let architectures: BTreeSet<&str> =
        runners.iter().filter_map(|node| Some(node.attributes.get("arch")?.as_str())).collect();

    match &Vec::from_iter(architectures)[..] {
        [only] => Ok(format!("linux/{}", docker_architecture(only))),
        [] => Err(Error::refused(format!(
            "cannot build for {job}: no node is up that has Docker and meets the job's constraints"
        ))
        .hint("run `minijob node status`")),
        all @ [first, ..] => Err(Error::refused(format!(
            "cannot build one image for {job}: its nodes are {}",
            all.join(" and ")
        ))
        .hint(format!("choose an architecture with `constraints: ['node.arch == \"{first}\"']`"))),
    }
}
