//! Lists the lines that a job needs in the configuration of its node's agent.

use std::collections::BTreeSet;
use std::path::Path;

use proto::model::{Job, Permission, Volume, VolumeSource};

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
    let namespace = &job.key.namespace;
    let paths: Vec<&str> = all.iter().copied().filter(|path| !is_covered(path)).collect();
    if !paths.is_empty() {
        project.needs_permission(&Permission::Paths(&paths).setting(namespace));
    }
    if job.groups.values().any(|group| group.first_docker_root_setting().is_some()) {
        project.needs_permission(&Permission::Root.setting(namespace));
    }
}

/// Returns the path on the node that a volume exposes, either directly or through Docker's `local` driver.
pub(super) fn host_path(volume: &Volume) -> Option<&str> {
    match &volume.source {
        VolumeSource::Path(path) => Some(path),
        _ => volume.docker.bind_path(),
    }
}
