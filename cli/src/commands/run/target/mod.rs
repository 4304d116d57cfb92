//! Decides whether a Compose project is pinned to a node, and how its bind mounts reach that node. On the node
//! itself they are real mounts. From another host, small files are copied into the job.

mod mounts;

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use import::compose::LocalPath;
use proto::error::Error;
use proto::model::{Group, Job, Mount, VolumeSource};
use proto::view::NodeView;

use super::existing::{Existing, existing_job};
use super::local_node::is_this_host;
use crate::api_client::{read, with_servers};
use crate::exit::Failure;
use crate::files::{self, CheckedFile, Loaded, ReadOptions};
use crate::global::Global;

/// Reads the files for `run` or `plan`. `is_local` says that the command pins the jobs to this host itself.
/// The inner error reports invalid files.
///
/// # Errors
/// Fails if the servers cannot be reached, or if a project's mounts would refer to the wrong files.
pub fn load(
    paths: &[PathBuf],
    mut reading: ReadOptions,
    is_local: bool,
    global: &Global,
) -> Result<Result<Loaded, Error>, Failure> {
    reading.compose.has_node = true;
    let mut checked = files::check(paths, &reading, global.namespace());
    if checked.iter().all(|file| file.result.is_ok()) && checked.iter().any(|file| file.project.is_some()) {
        with_servers(global, async |servers| {
            let nodes = read::nodes(&servers, None).await?.view.items;
            for file in checked.iter_mut().filter(|file| file.project.is_some()) {
                let Ok([job]) = file.result.as_deref() else { continue };
                let existing = existing_job(&servers, job).await?;
                let existing = existing.as_ref();
                mounts::record(file, &reading);
                let remote = existing.filter(|_| !is_local);
                let kept = remote.and_then(|it| mounts::keep_form(file, it, &reading, paths));
                let reading = kept.as_ref().unwrap_or(&reading);
                place(file, &Context { reading, nodes: &nodes, existing, is_local, is_this_host })
                    .map_err(|error| with_source(error, existing))?;
                add_standby_groups(file);
            }
            Ok(())
        })?;
    }
    Ok(files::collect(checked))
}

/// Names the source of the existing job in an error, because the cause may be that two projects have one name.
fn with_source(mut error: Error, existing: Option<&Existing>) -> Error {
    error.details.extend(existing.and_then(|it| super::ownership::source(&it.origin)).map(|source| {
        format!("the job was submitted from {source}; if this is another project, rename it with `--project-name NAME`")
    }));
    error
}

/// Adds the services of inactive profiles for `exec --new`. This follows [`place`], so that they pin no job to a node.
fn add_standby_groups(file: &mut CheckedFile) {
    let (Ok([job]), Some(project)) = (file.result.as_deref_mut(), &file.project) else { return };
    // A job with a service group never completes.
    let is_batch = job.is_batch();
    for (name, group) in project.standby_groups.iter().filter(|(_, it)| !is_batch || it.kind.is_batch()) {
        job.groups.entry(name.clone()).or_insert_with(|| group.clone());
    }
}

struct Context<'a> {
    reading: &'a ReadOptions,
    nodes: &'a [NodeView],
    existing: Option<&'a Existing>,
    is_local: bool,
    is_this_host: fn(&NodeView) -> bool,
}

/// Selects the real or the embedded form of a project, and pins the groups that need their host. The result
/// depends only on the arguments.
fn place(file: &mut CheckedFile, context: &Context<'_>) -> Result<(), Error> {
    let Ok([job]) = file.result.as_deref() else { return Ok(()) };
    // As in Swarm, only the constraints of a stack select its nodes, and the submitting host does not matter.
    if context.reading.compose.stack.is_some() {
        return Ok(());
    }
    let chosen = chosen_node(job, context);
    let is_candidate = |node: &&NodeView| match &chosen {
        Some(chosen) => *chosen == node.name || *chosen == node.id.to_string(),
        None => (context.is_this_host)(node) && node.attributes.contains_key("driver.docker"),
    };
    let candidates: Vec<&NodeView> = context.nodes.iter().filter(is_candidate).collect();
    let is_here = context.is_local || candidates.iter().any(|node| (context.is_this_host)(node));
    let has_directory = context.reading.compose.project_directory.is_some();
    if let Some(embedded) = file.embedded.take().filter(|_| !is_here && !has_directory) {
        *file = *embedded;
    }
    let (Ok([job]), Some(project)) = (file.result.as_deref_mut(), &file.project) else { return Ok(()) };
    if let Some(existing) = context.existing.filter(|_| !has_directory) {
        check_same_directory(&existing.job, job, &project.local_paths)?;
        if !context.reading.compose.embed_files {
            check_copied_directories(&existing.job, job, &project.copied_directories)?;
        }
    }
    let host_paths = || job.groups.values().flat_map(|group| group.host_volumes());
    if let [node] = candidates.as_slice()
        && host_paths().all(|path| allows(node, &job.key.namespace, path))
    {
        file.notes.retain(|note| note.needs.as_deref() != Some("`allow_paths`"));
    }
    let target = Target { chosen, candidates, is_here };
    let kept = keep_pins(job, &project.local_paths, &target, context);
    if context.is_local {
        return Ok(());
    }
    let pinned = pin_paths(job, &project.local_paths, &target, has_directory)
        .map_err(|error| Error { message: format!("{}: {}", file.name, error.message), ..error })?;
    let needed = pin_needs(job, &target, context);
    let note = |text| import::Note { differs: false, ..import::Note::new(1, text) };
    file.notes.extend(pinned.or(needed).or(kept).map(note));
    if let Some(existing) = context.existing {
        file.notes.extend(keep_profile_services(job, existing, &project.skipped_services).map(note));
    }
    check_allowed_paths(job, &target, &file.notes)
}

/// Keeps the running services of profiles that are not enabled this time, as Compose does. Services that have
/// ended are dropped, because the submission would start them again.
fn keep_profile_services(job: &mut Job, existing: &Existing, skipped: &BTreeSet<String>) -> Option<String> {
    let groups =
        skipped.intersection(&existing.running).filter_map(|it| existing.job.groups.get_key_value(it));
    let kept: Vec<_> = groups.filter(|(_, group)| !group.kind.is_batch()).collect();
    for (name, group) in &kept {
        let mut group = (*group).clone();
        let exists = |other: &String| job.groups.contains_key(other) || kept.iter().any(|it| it.0 == other);
        group.depends_on.retain(|dependency| dependency.group.as_ref().is_none_or(exists));
        job.groups.insert((*name).clone(), group);
    }
    let (first, key) = (kept.first()?.0, &job.key);
    let names = kept.iter().map(|it| it.0.as_str()).collect::<Vec<_>>().join(", ");
    Some(format!(
        "services of other profiles keep running unchanged: {names}; stop one with `minijob scale {key}/{first} 0`"
    ))
}

/// Fails if the job is pinned to a node that does not allow its paths, where it would wait forever.
fn check_allowed_paths(job: &Job, target: &Target<'_>, notes: &[import::Note]) -> Result<(), Error> {
    let is_pinned = job.groups.values().any(|group| group.placement.node.is_some());
    let note = notes.iter().find(|note| note.needs.as_deref() == Some("`allow_paths`"));
    let (Some(note), [node], true) = (note, target.candidates.as_slice(), is_pinned) else { return Ok(()) };
    let message = format!("`{}` mounts paths that node {} does not allow", job.key, node.name);
    let hint = format!("{}; keep any paths that it already lists, and send SIGHUP to the agent", note.text);
    Err(Error::refused(message).hint(hint))
}

/// The node that a project's paths and other needs refer to.
struct Target<'a> {
    /// See [`chosen_node`].
    chosen: Option<String>,
    /// The chosen node, or else the nodes with Docker on this host.
    candidates: Vec<&'a NodeView>,
    is_here: bool,
}

impl Target<'_> {
    fn node(&self) -> Option<&String> {
        self.chosen.as_ref().or(if let [only] = self.candidates[..] { Some(&only.name) } else { None })
    }
}

/// Keeps the pins of the existing job, because removing one would replace the service. Returns a note if
/// nothing else ties the job to its node.
fn keep_pins(
    job: &mut Job,
    paths: &[LocalPath],
    target: &Target<'_>,
    context: &Context<'_>,
) -> Option<String> {
    let existing = context.existing?;
    let has_needs = !paths.is_empty() || job.groups.values().any(|group| host_need(group).is_some());
    let is_tied = has_needs || existing.bound_node.is_some();
    if !is_tied && (existing.is_stopped || context.is_local) {
        return None;
    }
    // A new or renamed service inherits a pin that all services have.
    let mut pins =
        existing.job.groups.values().filter(|old| old.count > 0).map(|old| old.placement.node.clone());
    let common_pin = pins.next().flatten().filter(|_| pins.all(|pin| pin.is_some()));
    let mut kept = None;
    for (name, group) in job.groups.iter_mut().filter(|(_, group)| group.placement.node.is_none()) {
        let old = existing.job.groups.get(name).filter(|old| old.count > 0 || old.placement.node.is_some());
        let pin = old.map_or_else(|| common_pin.clone(), |old| old.placement.node.clone());
        group.placement.node =
            pin.filter(|pin| Some(pin) == target.chosen.as_ref() && !group.kind.is_per_node());
        kept = kept.or_else(|| group.placement.node.clone());
    }
    let (node, key) = (kept.filter(|_| !is_tied)?, &job.key);
    Some(format!(
        "the job stays pinned to {node}; to let it fail over, run `minijob stop {key}` and then this command again"
    ))
}

/// Pins the groups that mount local paths. Returns a note with the reason.
fn pin_paths(
    job: &mut Job,
    paths: &[LocalPath],
    target: &Target<'_>,
    has_directory: bool,
) -> Result<Option<String>, Error> {
    let refuse = |path: &LocalPath, reason: &str, hint: &str| {
        let message = format!("`{}` mounts `{}`, but {reason}", path.group, path.written);
        Err(Error::invalid(message).hint(hint))
    };
    if let Some(path) = paths.iter().find(|path| path.written.starts_with('~') && !target.is_here) {
        let hint = "replace `~` with the absolute path on the node";
        return refuse(path, "the job runs on another host", hint);
    }
    let is_pinnable =
        |path: &&LocalPath| job.groups.get(&path.group).is_some_and(|it| !it.kind.is_per_node());
    let paths: Vec<&LocalPath> = paths.iter().filter(is_pinnable).collect();
    let Some(first) = paths.first() else { return Ok(None) };
    let Some(node) = target.node() else {
        if target.is_here {
            return refuse(first, "this host has several nodes", "choose one with `--node NAME`");
        }
        let hint = "run this command on the node, or pass `--node NAME --project-directory DIR`";
        return refuse(first, "this host is not a node with Docker", hint);
    };
    if let Some(path) = paths.iter().find(|path| path.is_relative() && !target.is_here && !has_directory) {
        let hint = "run this command there, or pass the project's directory on that node with `--project-directory DIR`";
        return refuse(path, &format!("the job runs on {node}, which is another host"), hint);
    }
    for (_, group) in job.groups.iter_mut().filter(|(name, _)| paths.iter().any(|path| path.group == **name))
    {
        group.placement.node.get_or_insert_with(|| node.clone());
    }
    Ok(Some(pin_note(&format!("`{}`", first.written), node)))
}

/// Pins the groups that have a [`host_need`]. Returns a note with the reason, or on how to select the node.
fn pin_needs(job: &mut Job, target: &Target<'_>, context: &Context<'_>) -> Option<String> {
    let running = context.existing.filter(|it| !it.is_stopped).map(|it| &it.job.groups);
    let with_needs =
        running.into_iter().flatten().filter(|(_, old)| old.count > 0 && host_need(old).is_some());
    // A pin would replace these groups, although their node already meets their needs.
    let settled: Vec<&String> = with_needs.map(|(name, _)| name).collect();
    let node = target.node().filter(|_| settled.is_empty() || target.chosen.is_some());
    let has_constraints = |group: &Group| !group.placement.constraints.is_empty();
    let is_constrained = job.colocate && job.groups.values().any(|group| has_constraints(group));
    let (mut pinned, mut unpinned) = (None, None);
    for (name, group) in &mut job.groups {
        let Some(need) = host_need(group) else { continue };
        // A pin could contradict the file's constraints, or replicas that need a node each.
        let is_placed = is_constrained || has_constraints(group) || (!job.colocate && group.count > 1);
        let is_new = !settled.contains(&name);
        if is_new && !is_placed && group.placement.node.is_none() {
            group.placement.node = node.cloned();
        }
        match &group.placement.node {
            Some(node) => pinned = pinned.or(Some(pin_note(&need, node))),
            None => unpinned = unpinned.or(Some(need).filter(|_| is_new)),
        }
    }
    let need = unpinned.filter(|_| context.nodes.len() > 1 && target.chosen.is_none());
    let advice = "the job may start on a node that does not have";
    pinned.or(need.map(|need| format!("{advice} {need}; if one node has it, pass `--node NAME`")))
}

/// Names a volume, network or address that a group uses and that may exist on only one host.
fn host_need(group: &Group) -> Option<String> {
    let volumes = group.volumes.values().filter(|it| it.is_docker() && !it.shared);
    let networks = group.networks.values().filter(|it| it.external);
    let addresses = group.ports.values().filter_map(|port| port.address);
    let addresses = addresses.filter(|it| !it.is_loopback() && !it.is_unspecified());
    let mut needs = volumes
        .map(|it| format!("the volume `{}`", it.source.name()))
        .chain(networks.map(|it| format!("the network `{}`", it.name)))
        .chain(addresses.map(|it| format!("the address {it}")));
    needs.next().filter(|_| !group.kind.is_per_node())
}

fn pin_note(need: &str, node: &str) -> String {
    format!("{need} is on {node}, so the job runs only on that node and does not fail over")
}

/// Returns the node that the command or the file selects, or else the one that the job is tied to.
fn chosen_node(job: &Job, context: &Context<'_>) -> Option<String> {
    let is_selected = |node: &&NodeView| {
        let rule = node.attributes.get("hostname").map(|name| format!("node.hostname == \"{name}\""));
        rule.is_some_and(|rule| job.groups.values().any(|group| group.placement.constraints.contains(&rule)))
    };
    let selected = || context.nodes.iter().find(is_selected).map(|node| node.name.clone());
    let tied = || {
        let existing = context.existing?;
        let pin = existing.job.groups.values().find_map(|group| group.placement.node.clone());
        pin.or_else(|| existing.bound_node.clone())
    };
    context.reading.node.clone().or_else(selected).or_else(tied)
}

fn allows(node: &NodeView, namespace: &str, path: &str) -> bool {
    let is_granted = |value: &str| proto::model::Namespaces::from_attribute(value).contains(namespace);
    let granted = node.attributes.iter().filter(|(_, value)| is_granted(value));
    let mut allowed = granted.filter_map(|(key, _)| key.strip_prefix("volume."));
    allowed.any(|allowed| Path::new(path).starts_with(allowed))
}

/// Fails if a writable bind mount would move to another copy of the project, or be replaced by a copy in the
/// job. The service would start without its data.
fn check_same_directory(old: &Job, new: &Job, paths: &[LocalPath]) -> Result<(), Error> {
    let source = |group: &Group, mount: &Mount| match &group.volumes.get(&mount.volume)?.source {
        VolumeSource::Path(path) => Some(PathBuf::from(path)),
        _ => None,
    };
    for (old, new) in old.groups.iter().filter_map(|(name, old)| Some((old, new.groups.get(name)?))) {
        for (name, old_task) in &old.tasks {
            let Some(task) = new.tasks.get(name) else { continue };
            let is_data =
                |it: &&Mount| !it.read_only && old.volumes.get(&it.volume).is_some_and(|it| !it.shared);
            for mount in old_task.mounts.iter().filter(is_data) {
                let Some(before) = source(old, mount) else { continue };
                let after = task.mounts.iter().find(|it| it.to == mount.to).and_then(|it| source(new, it));
                let replacement = match after {
                    Some(after) if paths.iter().any(|it| it.path == after && has_moved(it, &before)) => {
                        after.display().to_string()
                    }
                    None if task.files.iter().any(|file| file.to == mount.to) => {
                        "a copy in the job".to_owned()
                    }
                    _ => continue,
                };
                let message = format!(
                    "`{name}` writes to {}, but would use {replacement} instead and start without that data",
                    before.display()
                );
                let hint = "run this command in the project's original directory, or name the directory that has the data with `--project-directory DIR`";
                return Err(Error::refused(message).hint(hint));
            }
        }
    }
    Ok(())
}

/// Fails if a mounted directory would become a copy. This host's directory may lack files that the node's has.
fn check_copied_directories(old: &Job, new: &Job, copied: &BTreeSet<String>) -> Result<(), Error> {
    for (group, (name, old_task)) in old.groups.values().flat_map(|it| std::iter::repeat(it).zip(&it.tasks)) {
        let Some(task) = new.groups.values().find_map(|it| it.tasks.get(name)) else { continue };
        let is_copied =
            |old: &&Mount| copied.contains(&old.to) && task.mounts.iter().all(|it| it.to != old.to);
        for mount in old_task.mounts.iter().filter(is_copied) {
            if let Some(VolumeSource::Path(path)) = group.volumes.get(&mount.volume).map(|it| &it.source) {
                let message = format!(
                    "`{name}` mounts the directory {path} on its node, but would get a copy from this host instead"
                );
                let hint = "keep the mount with `--project-directory DIR`, the project's directory on the node, or use the copy with `--embed-files`";
                return Err(Error::refused(message).hint(hint));
            }
        }
    }
    Ok(())
}

/// Returns whether `before` is the same relative path below another directory.
fn has_moved(path: &LocalPath, before: &Path) -> bool {
    let parts = Path::new(path.written.trim_start_matches('~')).components();
    let tail: PathBuf = parts.filter(|part| matches!(part, Component::Normal(_))).collect();
    path.is_relative() && path.path != before && before.ends_with(tail)
}

#[cfg(test)]
mod tests;
