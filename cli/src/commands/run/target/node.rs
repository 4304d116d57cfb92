//! Finds the node that a Compose project refers to.

use std::path::Path;

use proto::model::{Job, Namespaces};
use proto::view::NodeView;

use crate::commands::run::existing::Existing;
use crate::commands::run::local_node::{has_docker, has_name_or_id};
use crate::files::ReadOptions;

/// The inputs of a project's placement, other than its files.
pub(super) struct Context<'a> {
    pub reading: &'a ReadOptions,
    pub nodes: &'a [NodeView],
    pub existing: Option<&'a Existing>,
    /// Whether the command pins the jobs to this host itself, as `--take-over` does.
    pub is_local: bool,
    /// Tests replace this function to simulate other hosts.
    pub is_this_host: fn(&NodeView) -> bool,
}

/// The node that a project's paths and other needs refer to.
pub(super) struct Target<'a> {
    /// The name or ID of the node that `--node` or a hostname constraint selects, or else of the node that
    /// the existing job is pinned to or has its volumes on.
    pub chosen: Option<String>,
    /// The chosen node, or else the nodes with Docker on this host.
    pub candidates: Vec<&'a NodeView>,
    /// Whether the node is on the host that runs this command.
    pub is_here: bool,
}

impl<'a> Target<'a> {
    pub fn find(job: &Job, context: &Context<'a>) -> Self {
        let chosen = chosen_node(job, context);
        let is_candidate = |node: &&NodeView| match &chosen {
            Some(chosen) => has_name_or_id(node, chosen),
            None => (context.is_this_host)(node) && has_docker(node),
        };
        let candidates: Vec<&NodeView> = context.nodes.iter().filter(is_candidate).collect();
        let is_here = context.is_local || candidates.iter().any(|node| (context.is_this_host)(node));
        Self { chosen, candidates, is_here }
    }

    /// Returns the node to pin groups to: the chosen node, or else the only candidate.
    pub fn node(&self) -> Option<&String> {
        self.chosen.as_ref().or(self.only_candidate().map(|node| &node.name))
    }

    pub fn only_candidate(&self) -> Option<&NodeView> {
        if let [only] = self.candidates[..] { Some(only) } else { None }
    }
}

/// Returns the node that the command or the file selects, or else the one that the job is tied to.
fn chosen_node(job: &Job, context: &Context<'_>) -> Option<String> {
    if let Some(node) = &context.reading.node {
        return Some(node.clone());
    }
    if let Some(node) = context.nodes.iter().find(|node| selects_by_hostname(job, node)) {
        return Some(node.name.clone());
    }

    let existing = context.existing?;
    let pin = existing.job.groups.values().find_map(|group| group.placement.node.clone());
    pin.or_else(|| existing.bound_node.clone())
}

/// Returns whether a group has a `node.hostname` constraint that names this node.
fn selects_by_hostname(job: &Job, node: &NodeView) -> bool {
    let Some(name) = node.attributes.get("hostname") else { return false };
    let constraint = format!("node.hostname == \"{name}\"");
    job.groups.values().any(|group| group.placement.constraints.contains(&constraint))
}

/// Returns whether the node's `allow_paths` covers all host paths that the job mounts.
pub(super) fn allows_all_paths(node: &NodeView, job: &Job) -> bool {
    let mut paths = job.groups.values().flat_map(|group| group.host_volumes());
    paths.all(|path| allows_path(node, &job.key.namespace, path))
}

/// A node has the attribute `volume.PATH` for each allowed path. Its value lists the namespaces.
fn allows_path(node: &NodeView, namespace: &str, path: &str) -> bool {
    let is_granted = |value: &str| Namespaces::from_attribute(value).contains(namespace);
    let granted = node.attributes.iter().filter(|(_, value)| is_granted(value));
    let mut allowed = granted.filter_map(|(key, _)| key.strip_prefix("volume."));
    allowed.any(|allowed| Path::new(path).starts_with(allowed))
}
