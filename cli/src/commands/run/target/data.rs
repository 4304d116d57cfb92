//! Refuses an update that would separate a service from the data in its bind mounts.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use import::compose::LocalPath;
use proto::error::Error;
use proto::model::{Group, Job, Mount, VolumeSource};

/// Fails if a writable bind mount would move to another copy of the project, or be replaced by a copy in the
/// job. The service would start without its data.
pub(super) fn check_same_directory(old: &Job, new: &Job, paths: &[LocalPath]) -> Result<(), Error> {
    for (name, old_group) in &old.groups {
        if let Some(new_group) = new.groups.get(name) {
            check_group_directories(old_group, new_group, paths)?;
        }
    }
    Ok(())
}

fn check_group_directories(old: &Group, new: &Group, paths: &[LocalPath]) -> Result<(), Error> {
    for (name, old_task) in &old.tasks {
        let Some(new_task) = new.tasks.get(name) else { continue };
        for old_mount in old_task.mounts.iter().filter(|mount| holds_data(old, mount)) {
            let Some(before) = host_path(old, old_mount) else { continue };
            let new_mount = new_task.mounts.iter().find(|mount| mount.to == old_mount.to);
            let replacement = match new_mount.and_then(|mount| host_path(new, mount)) {
                Some(after) if paths.iter().any(|local| local.path == after && has_moved(local, &before)) => {
                    after.display().to_string()
                }
                None if new_task.files.iter().any(|file| file.to == old_mount.to) => {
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
    Ok(())
}

/// Fails if a bind-mounted directory would be replaced by a copy from this host, which may lack files that
/// exist on the node. `copied` holds the container paths of the copied directories.
pub(super) fn check_copied_directories(old: &Job, new: &Job, copied: &BTreeSet<String>) -> Result<(), Error> {
    for old_group in old.groups.values() {
        for (name, old_task) in &old_group.tasks {
            let Some(new_task) = new.groups.values().find_map(|group| group.tasks.get(name)) else {
                continue;
            };
            let becomes_copy = |old: &&Mount| {
                copied.contains(&old.to) && new_task.mounts.iter().all(|mount| mount.to != old.to)
            };
            let mut replaced_mounts = old_task.mounts.iter().filter(becomes_copy);
            let Some(path) = replaced_mounts.find_map(|mount| host_path(old_group, mount)) else { continue };

            let message = format!(
                "`{name}` mounts the directory {} on its node, but would get a copy from this host instead",
                path.display()
            );
            let hint = "keep the mount with `--project-directory DIR`, the project's directory on the node, or use the copy with `--embed-files`";
            return Err(Error::refused(message).hint(hint));
        }
    }
    Ok(())
}

/// Returns whether a mount may hold data that exists only on its node: it is writable, and its volume is not
/// `shared`.
fn holds_data(group: &Group, mount: &Mount) -> bool {
    !mount.read_only && group.volumes.get(&mount.volume).is_some_and(|volume| !volume.shared)
}

/// Returns the path on the node, if the mount is a bind mount.
fn host_path(group: &Group, mount: &Mount) -> Option<PathBuf> {
    match &group.volumes.get(&mount.volume)?.source {
        VolumeSource::Path(path) => Some(PathBuf::from(path)),
        _ => None,
    }
}

/// Returns whether `before` looks like the same relative path in another project directory. For example,
/// `./data` was `/srv/a/data` and is now `/srv/b/data`.
fn has_moved(path: &LocalPath, before: &Path) -> bool {
    let parts = Path::new(path.written.trim_start_matches('~')).components();
    let tail: PathBuf = parts.filter(|part| matches!(part, Component::Normal(_))).collect();
    path.is_relative() && path.path != before && before.ends_with(tail)
}
