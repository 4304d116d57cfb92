//! Lists the lines that a job needs in the configuration of its node's agent.

use std::collections::BTreeSet;
use std::path::Path;

use client::runner::tasks::container;
use proto::model::{Job, Volume, VolumeSource};

use super::project::Project;

/// If a job mounts more paths below the project's directory, that directory is listed instead.
const MAX_LISTED_PATHS: usize = 3;

/// Records the `allow_paths` and `allow_root` lines that the job needs.
pub(super) fn report(project: &mut Project<'_>, job: &Job) {
    let volumes = || job.groups.values().flat_map(|group| group.volumes.values());
    let mut all: BTreeSet<&str> = volumes().filter_map(host_path).collect();
    let directory = project.given.base.map(|base| project.path_on_node(base));
    if let Some(directory) = directory.as_deref().and_then(Path::to_str).filter(|it| *it != "/")
        && all.iter().filter(|path| Path::new(path).starts_with(directory)).count() > MAX_LISTED_PATHS
    {
        all.insert(directory);
    }
    let is_covered =
        |path: &str| all.iter().any(|other| *other != path && Path::new(path).starts_with(other));
    let paths: Vec<String> =
        all.iter().filter(|path| !is_covered(path)).map(|path| yaml_string(path)).collect();
    if !paths.is_empty() {
        project.needs_permission("allow_paths", &format!("[{}]", paths.join(", ")));
    }
    let tasks = job.groups.values().flat_map(|group| group.tasks.values());
    let mut containers = tasks.filter_map(|task| task.container());
    if containers.any(|it| container::check(it, false).is_err())
        || volumes().any(|it| it.docker.mounts_device())
    {
        project.needs_permission("allow_root", "true");
    }
}

/// Returns the path on the node that a volume exposes, either directly or through Docker's `local` driver.
pub(super) fn host_path(volume: &Volume) -> Option<&str> {
    match &volume.source {
        VolumeSource::Path(path) => Some(path),
        _ => volume.docker.bind_path(),
    }
}

fn yaml_string(path: &str) -> String {
    let is_plain = path.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
    if is_plain { path.to_owned() } else { serde_json::Value::from(path).to_string() }
}
