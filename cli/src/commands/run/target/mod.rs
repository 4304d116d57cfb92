//! Decides whether a Compose project is pinned to a node, and how its bind mounts reach that node. On the node
//! itself they are real mounts. From another host, small files are copied into the job.
//!
//! A project is therefore read in two forms: the real form keeps the bind mounts, and the embedded form has
//! the copies.

mod data;
mod mounts;
mod node;
mod pins;
mod stack;

use std::collections::BTreeSet;
use std::path::PathBuf;

use import::Note;
use proto::error::Error;
use proto::model::Job;

use self::node::{Context, Target, allows_all_paths};
use super::existing::{Existing, existing_job};
use super::local_node::is_this_host;
use crate::api_client::{Servers, read, with_servers};
use crate::exit::Failure;
use crate::files::{self, CheckedFile, Loaded, ReadOptions};
use crate::global::Global;

/// Reads the files for `run` or `plan`, and selects the form and the node of each Compose project. `is_local`
/// means that the caller will pin the jobs to this host, as `--take-over` does. The inner error reports
/// invalid files.
///
/// # Errors
/// Fails if the servers cannot be reached, or if a project's mounts would refer to the wrong files.
pub fn load(
    paths: &[PathBuf],
    mut reading: ReadOptions,
    is_local: bool,
    global: &Global,
) -> Result<Result<Loaded, Error>, Failure> {
    // This module chooses the node, so it needs both forms of each project.
    reading.compose.has_node = true;
    let mut checked = files::check(paths, &reading, global.namespace());

    let is_valid = checked.iter().all(|file| file.result.is_ok());
    let has_projects = checked.iter().any(|file| file.project.is_some());
    if is_valid && has_projects {
        with_servers(global, async |servers| {
            place_projects(&servers, &mut checked, paths, &reading, is_local).await
        })?;
    }
    Ok(files::collect(checked))
}

async fn place_projects(
    servers: &Servers,
    checked: &mut [CheckedFile],
    paths: &[PathBuf],
    reading: &ReadOptions,
    is_local: bool,
) -> Result<(), Failure> {
    let nodes = read::nodes(servers, None).await?.view.items;
    for file in checked.iter_mut().filter(|file| file.project.is_some()) {
        if file.is_stack() {
            stack::adapt_to_cluster(servers, file).await?;
        }

        let Ok([job]) = file.result.as_deref() else { continue };
        let existing = existing_job(servers, job).await?;
        let existing = existing.as_ref();

        mounts::record_in_origin(file, reading);
        let kept_reading = match existing {
            Some(existing) if !is_local => mounts::reread_in_existing_form(file, existing, reading, paths),
            _ => None,
        };
        let reading = kept_reading.as_ref().unwrap_or(reading);

        let context = Context { reading, nodes: &nodes, existing, is_local, is_this_host };
        place(file, &context).map_err(|error| with_source(error, existing))?;
        add_standby_groups(file);
    }
    Ok(())
}

/// Names the source of the existing job in an error, because the cause may be that two projects have one name.
fn with_source(mut error: Error, existing: Option<&Existing>) -> Error {
    if let Some(source) = existing.and_then(|existing| existing.origin.source()) {
        error.details.push(format!(
            "the job was submitted from {source}; if this is another project, rename it with `--project-name NAME`"
        ));
    }
    error
}

/// Adds the services of inactive profiles, so that `exec --new` can start them. Call it after `place`, so
/// that their mounts do not pin the job to a node.
fn add_standby_groups(file: &mut CheckedFile) {
    let Ok([job]) = file.result.as_deref_mut() else { return };
    let Some(project) = &file.project else { return };

    let is_batch_job = job.is_batch();
    for (name, group) in &project.standby_groups {
        // A service group would keep the batch job from ever completing.
        if is_batch_job && !group.kind.is_batch() {
            continue;
        }
        job.groups.entry(name.clone()).or_insert_with(|| group.clone());
    }
}

/// Selects the real or the embedded form of a project, and pins the groups that need their host. The result
/// depends only on the arguments.
fn place(file: &mut CheckedFile, context: &Context<'_>) -> Result<(), Error> {
    let Ok([job]) = file.result.as_deref() else { return Ok(()) };
    // As in Swarm, only the constraints of a stack select its nodes, and the submitting host does not matter.
    if context.reading.compose.stack.is_some() {
        return Ok(());
    }

    let target = Target::find(job, context);
    let has_project_directory = context.reading.compose.project_directory.is_some();
    let embedded = file.embedded.take();
    // Another host does not have this host's files, unless `--project-directory` says where they are.
    if !target.is_here
        && !has_project_directory
        && let Some(embedded) = embedded
    {
        *file = *embedded;
    }

    let Ok([job]) = file.result.as_deref_mut() else { return Ok(()) };
    let Some(project) = &file.project else { return Ok(()) };
    if !has_project_directory && let Some(existing) = context.existing {
        data::check_same_directory(&existing.job, job, &project.local_paths)?;
        if !context.reading.compose.embed_files {
            data::check_copied_directories(&existing.job, job, &project.copied_directories)?;
        }
    }
    if target.only_candidate().is_some_and(|node| allows_all_paths(node, job)) {
        file.notes.retain(|note| !asks_for_allow_paths(note));
    }

    let kept_note = pins::keep_pins(job, &project.local_paths, &target, context);
    if context.is_local {
        return Ok(());
    }
    let paths_note = pins::pin_paths(job, &project.local_paths, &target, has_project_directory)
        .map_err(|error| Error { message: format!("{}: {}", file.name, error.message), ..error })?;
    let needs_note = pins::pin_needs(job, &target, context);
    // One note about the pin is enough.
    file.notes.extend(paths_note.or(needs_note).or(kept_note).map(file_note));

    if let Some(existing) = context.existing {
        file.notes.extend(keep_profile_services(job, existing, &project.skipped_services).map(file_note));
    }
    check_allowed_paths(job, &target, &file.notes)
}

/// Returns a note about the whole file, which is shown at its first line.
fn file_note(text: String) -> Note {
    Note { differs: false, ..Note::new(1, text) }
}

fn asks_for_allow_paths(note: &Note) -> bool {
    note.needs.as_deref() == Some("`allow_paths`")
}

/// Keeps the running services of profiles that are not enabled this time, as Compose does. Services that have
/// ended are dropped, because the submission would start them again. Returns a note that lists the kept services.
fn keep_profile_services(job: &mut Job, existing: &Existing, skipped: &BTreeSet<String>) -> Option<String> {
    let running =
        skipped.intersection(&existing.running).filter_map(|name| existing.job.groups.get_key_value(name));
    let kept: Vec<_> = running.filter(|(_, group)| !group.kind.is_batch()).collect();
    let kept_names: Vec<&str> = kept.iter().map(|(name, _)| name.as_str()).collect();

    for (name, group) in &kept {
        let mut group = (*group).clone();
        let exists = |other: &String| job.groups.contains_key(other) || kept_names.contains(&other.as_str());
        // Drop the dependencies on groups that the new job does not have.
        group.depends_on.retain(|dependency| dependency.group.as_ref().is_none_or(exists));
        job.groups.insert((*name).clone(), group);
    }

    let first = kept_names.first()?;
    let names = kept_names.join(", ");
    let key = &job.key;
    Some(format!(
        "services of other profiles keep running unchanged: {names}; stop one with `minijob scale {key}/{first} 0`"
    ))
}

/// Fails if the job is pinned to a node that does not allow its paths, where it would wait forever. The
/// caller must have removed the `allow_paths` notes if the node allows all paths.
fn check_allowed_paths(job: &Job, target: &Target<'_>, notes: &[Note]) -> Result<(), Error> {
    let is_pinned = job.groups.values().any(|group| group.placement.node.is_some());
    if is_pinned
        && let Some(node) = target.only_candidate()
        && let Some(note) = notes.iter().find(|note| asks_for_allow_paths(note))
    {
        let message = format!("`{}` mounts paths that node {} does not allow", job.key, node.name);
        let hint =
            format!("{}; keep any paths that it already lists, and send SIGHUP to the agent", note.text);
        return Err(Error::refused(message).hint(hint));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
