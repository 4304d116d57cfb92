//! Pins the groups of a Compose project to the node that has their paths, volumes, networks or addresses.
//!
//! A pin is a group's `placement.node`. A "need" is a Docker volume, an external network or an address that
//! may exist on only one host.

use import::compose::LocalPath;
use proto::error::Error;
use proto::model::{Group, Job};

use super::node::{Context, Target};

/// Copies the existing job's pins to `job` where they name the chosen node, because removing a pin would
/// replace the service. Returns a note on how to unpin the job if no path, need or volume ties it to the
/// node.
pub(super) fn keep_pins(
    job: &mut Job,
    paths: &[LocalPath],
    target: &Target<'_>,
    context: &Context<'_>,
) -> Option<String> {
    let existing = context.existing?;
    let has_needs = !paths.is_empty() || job.groups.values().any(|group| host_need(group).is_some());
    let is_tied = has_needs || existing.bound_node.is_some();
    // An unneeded pin can be dropped if the job is stopped, or if the caller pins the job itself.
    if !is_tied && (existing.is_stopped || context.is_local) {
        return None;
    }

    let inherited_pin = inherited_pin(&existing.job);
    let mut kept_pin: Option<String> = None;
    for (name, group) in &mut job.groups {
        if group.placement.node.is_some() || group.kind.is_per_node() {
            continue;
        }
        // An unpinned group with a count of 0, such as a service of an inactive profile, is treated as new.
        let old = existing.job.groups.get(name).filter(|old| old.count > 0 || old.placement.node.is_some());
        let pin = match old {
            Some(old) => &old.placement.node,
            None => &inherited_pin,
        };
        if pin.is_some() && *pin == target.chosen {
            group.placement.node.clone_from(pin);
            kept_pin.clone_from(pin);
        }
    }

    if is_tied {
        return None;
    }
    let node = kept_pin?;
    let key = &job.key;
    Some(format!(
        "the job stays pinned to {node}; to let it fail over, run `minijob stop {key}` and then this command again"
    ))
}

/// Returns the pin for a new or renamed service: that of the first group with a count above 0, if all such groups
/// are pinned. Their pins may name different nodes.
fn inherited_pin(old: &Job) -> Option<String> {
    let mut active_groups = old.groups.values().filter(|group| group.count > 0);
    let first_pin = active_groups.next()?.placement.node.clone();
    if active_groups.all(|group| group.placement.node.is_some()) { first_pin } else { None }
}

/// Pins the groups that mount local paths, and returns a note with the reason. Fails if the node is unknown,
/// or if a path depends on this host's home or project directory while the node is on another host.
pub(super) fn pin_paths(
    job: &mut Job,
    paths: &[LocalPath],
    target: &Target<'_>,
    has_project_directory: bool,
) -> Result<Option<String>, Error> {
    let refuse = |path: &LocalPath, reason: &str, hint: &str| {
        let message = format!("`{}` mounts `{}`, but {reason}", path.group, path.written);
        Err(Error::invalid(message).hint(hint))
    };
    if !target.is_here
        && let Some(path) = paths.iter().find(|path| path.written.starts_with('~'))
    {
        let hint = "replace `~` with the absolute path on the node";
        return refuse(path, "the job runs on another host", hint);
    }

    let is_pinnable =
        |path: &&LocalPath| job.groups.get(&path.group).is_some_and(|group| !group.kind.is_per_node());
    let paths: Vec<&LocalPath> = paths.iter().filter(is_pinnable).collect();
    let Some(first) = paths.first() else { return Ok(None) };

    let Some(node) = target.node() else {
        if target.is_here {
            return refuse(first, "this host has several nodes", "choose one with `--node NAME`");
        }
        let hint = "run this command on the node, or pass `--node NAME --project-directory DIR`";
        return refuse(first, "this host is not a node with Docker", hint);
    };
    if !target.is_here
        && !has_project_directory
        && let Some(path) = paths.iter().find(|path| path.is_relative())
    {
        let hint = "run this command there, or pass the project's directory on that node with `--project-directory DIR`";
        return refuse(path, &format!("the job runs on {node}, which is another host"), hint);
    }

    for (name, group) in &mut job.groups {
        if paths.iter().any(|path| path.group == *name) {
            group.placement.node.get_or_insert_with(|| node.clone());
        }
    }
    Ok(Some(pin_note(&format!("`{}`", first.written), node)))
}

/// Pins the groups that have a [`host_need`]. Returns a note with the reason, or on how to select the node.
pub(super) fn pin_needs(job: &mut Job, target: &Target<'_>, context: &Context<'_>) -> Option<String> {
    // Groups that already run get no new pin. It would replace their allocations, although their node already
    // meets their needs.
    let already_running = running_groups_with_needs(context);
    // The running groups may be on any node. Pinning new groups to this host's node could separate them from
    // the running ones, so in that case only `target.chosen` is used.
    let node = if already_running.is_empty() || target.chosen.is_some() { target.node() } else { None };
    // Colocated groups run on one node, so the constraints of one group apply to all.
    let shares_constraints = job.colocate && job.groups.values().any(|group| has_constraints(group));

    let mut first_pin_note = None;
    let mut first_unpinned_need = None;
    for (name, group) in &mut job.groups {
        let Some(need) = host_need(group) else { continue };
        // A pin could contradict the file's constraints, or force replicas that need separate nodes onto one.
        let has_own_placement =
            shares_constraints || has_constraints(group) || (!job.colocate && group.count > 1);
        let is_new = !already_running.contains(&name);
        if is_new && !has_own_placement && group.placement.node.is_none() {
            group.placement.node = node.cloned();
        }

        if let Some(node) = &group.placement.node {
            first_pin_note.get_or_insert_with(|| pin_note(&need, node));
        } else if is_new {
            first_unpinned_need.get_or_insert(need);
        }
    }

    if first_pin_note.is_some() {
        return first_pin_note;
    }
    if context.nodes.len() <= 1 || target.chosen.is_some() {
        return None;
    }
    let need = first_unpinned_need?;
    Some(format!(
        "the job may start on a node that does not have {need}; if one node has it, pass `--node NAME`"
    ))
}

/// Returns the names of the existing job's groups that are meant to run and have a [`host_need`].
fn running_groups_with_needs<'a>(context: &Context<'a>) -> Vec<&'a String> {
    let Some(existing) = context.existing else { return Vec::new() };
    if existing.is_stopped {
        return Vec::new();
    }
    let with_needs = existing.job.groups.iter().filter(|(_, old)| old.count > 0 && host_need(old).is_some());
    with_needs.map(|(name, _)| name).collect()
}

fn has_constraints(group: &Group) -> bool {
    !group.placement.constraints.is_empty()
}

/// Names a volume, network or address that a group uses and that may exist on only one host.
fn host_need(group: &Group) -> Option<String> {
    if group.kind.is_per_node() {
        return None;
    }
    if let Some(volume) = group.volumes.values().find(|volume| volume.is_docker() && !volume.shared) {
        return Some(format!("the volume `{}`", volume.source.name()));
    }
    if let Some(network) = group.networks.values().find(|network| network.external) {
        return Some(format!("the network `{}`", network.name));
    }

    let mut addresses = group.ports.values().filter_map(|port| port.address);
    let address = addresses.find(|address| !address.is_loopback() && !address.is_unspecified())?;
    Some(format!("the address {address}"))
}

fn pin_note(need: &str, node: &str) -> String {
    format!("{need} is on {node}, so the job runs only on that node and does not fail over")
}
