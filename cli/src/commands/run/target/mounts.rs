//! Keeps a project's bind mounts real, or keeps them as copies, when another host submits the same files.
//! Otherwise each change between the node and a CI runner would replace the containers.
//!
//! These are the two forms of a project. A checked file has the form that the flags select, and its
//! `embedded` field has the form with copies.

use std::path::{Path, PathBuf};

use proto::model::MountedFiles;

use crate::commands::run::existing::Existing;
use crate::files::{self, CheckedFile, ReadOptions};

/// The mounts whose content depends on the host and not on the project.
const HOST_FILES: [&str; 2] = ["/etc/localtime", "/etc/timezone"];

/// Stores this host's name and a hash of the mounted files in the job's origin, for both forms, so that a
/// later submission can recognize the same files. Does nothing if no file can be copied, or if a relative
/// mount cannot, because the hash would miss changes to that mount.
pub(super) fn record_in_origin(file: &mut CheckedFile, reading: &ReadOptions) {
    let Some(embedded) = file.embedded.as_deref_mut() else { return };
    let (Ok([job]), Some(project)) = (embedded.result.as_deref(), &embedded.project) else { return };
    let tasks = job.groups.values().flat_map(|group| group.tasks.values());
    let files: Vec<_> = tasks.flat_map(|task| &task.files).collect();
    if files.is_empty() || project.local_paths.iter().any(|path| path.is_relative()) {
        return;
    }

    let project_files: Vec<_> =
        files.into_iter().filter(|file| !HOST_FILES.contains(&file.to.as_str())).collect();
    let digest = proto::token::hash(&serde_json::to_vec(&project_files).unwrap_or_default());
    let hash = digest.iter().map(|byte| format!("{byte:02x}")).collect();
    let copies = MountedFiles { host: crate::host::host_name(), hash, directory: None };
    set_origin_mounts(embedded, &copies);

    let directory = mounted_directory(file, reading).map(|directory| directory.display().to_string());
    set_origin_mounts(file, &MountedFiles { directory, ..copies });
}

/// Returns the directory that real mounts are relative to. Returns `None` if the files are copied, or if the
/// directory cannot be resolved.
fn mounted_directory(file: &CheckedFile, reading: &ReadOptions) -> Option<PathBuf> {
    if reading.compose.embed_files {
        return None;
    }
    if let Some(directory) = &reading.compose.project_directory {
        return std::path::absolute(directory).ok();
    }
    let path = Path::new(&file.name).canonicalize().ok()?;
    path.parent().map(Path::to_path_buf)
}

/// Replaces `file` with the project in the existing job's form, and returns the options that produce that
/// form. Returns `None` and changes nothing unless another host has submitted the same files and the flags
/// choose neither a form nor another node.
pub(super) fn reread_in_existing_form(
    file: &mut CheckedFile,
    existing: &Existing,
    reading: &ReadOptions,
    paths: &[PathBuf],
) -> Option<ReadOptions> {
    let old = existing.origin.mounts.as_ref()?;
    let job = file.result.as_ref().ok()?.first()?;
    let origin = job.origin.as_deref().filter(|origin| !origin.file.is_empty())?;

    let is_same_from_other_host =
        origin.mounts.as_ref().is_some_and(|new| new.hash == old.hash && new.host != old.host);
    let chooses_form = reading.compose.embed_files || reading.compose.project_directory.is_some();
    let is_pinned_to_requested_node =
        existing.job.groups.values().any(|group| group.placement.node == reading.node);
    let chooses_other_node = reading.node.is_some() && !is_pinned_to_requested_node;
    if !is_same_from_other_host || chooses_form || chooses_other_node {
        return None;
    }

    let mut kept = reading.clone();
    kept.compose.embed_files = old.directory.is_none();
    kept.compose.project_directory = old.directory.as_ref().map(PathBuf::from);

    let checked = files::check_separately(paths, &kept, kept.format, Some(&existing.job.key.namespace));
    *file = checked.into_iter().find(|again| again.name == file.name)?;
    file.embedded = None;
    set_origin_mounts(file, old);
    Some(kept)
}

fn set_origin_mounts(file: &mut CheckedFile, mounts: &MountedFiles) {
    for job in file.result.iter_mut().flatten() {
        job.origin.get_or_insert_default().mounts = Some(mounts.clone());
    }
}
