//! Converts a Docker Compose project to one job.
//!
//! Each service becomes a group, and the groups run on one node, where they reach each other through the project's Docker networks.
//! Compose's defaults are kept: no restart, a stop timeout of 10 s, no init process.
//!
//! The format is read with our own YAML reader. Existing crates provide neither source positions nor variables, `extends`,
//! `include` and override files.

mod build;
mod configs;
mod container;
mod deploy;
mod dotenv;
mod environment;
mod extension;
mod group;
mod interpolate;
mod job;
mod keys;
mod load;
mod merge;
mod networks;
mod permissions;
mod placement;
mod ports;
mod project;
mod references;
mod registration;
mod restart;
mod scalars;
mod service;
mod stack;
mod standby;
mod storage;
mod traefik;
mod update;
mod value;
mod variables;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use environment::Environment;
use jobspec::yaml::{Inputs, Node, Value};
use project::Project;
use proto::model::Group;

use super::{Format, Imported, Note, round_trip};
use crate::image_build::Build;

#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The environment variables of the calling process.
    pub environment: BTreeMap<String, String>,
    /// The files that replace the project's `.env`. Later files take precedence.
    pub env_files: Vec<EnvFile>,
    /// Absolute paths of override files to merge over the first file.
    pub overrides: Vec<PathBuf>,
    /// Whether to skip the default override file, which `docker compose up` merges unless `-f` is given.
    pub skip_default_override: bool,
    pub profiles: Vec<String>,
    /// Overrides the project name in the file.
    pub project: Option<String>,
    /// Reads the file as `docker stack deploy` does, as the stack of this name. It implies `spread`.
    pub stack: Option<String>,
    /// Whether the Traefik labels of containers become routes. The `deploy.labels` of a stack do so anyway.
    pub traefik_routes: bool,
    /// Whether the services may run on different nodes.
    pub spread: bool,
    /// Whether small files are copied into the job instead of being bind-mounted.
    pub embed_files: bool,
    /// The project's directory on the node, if it differs from the directory of the file.
    pub project_directory: Option<PathBuf>,
    /// Whether services with Traefik labels are published and registered for Traefik's Consul provider.
    pub traefik_consul: bool,
    /// The host to which groups with local paths are pinned. `None` if the caller chooses the node.
    pub hostname: Option<String>,
    /// Whether `build` sections are built before the job runs. Otherwise the images must be in a registry.
    pub builds: bool,
}

/// A file with variables for interpolation.
#[derive(Clone, Debug)]
pub struct EnvFile {
    /// The name to show in errors.
    pub name: String,
    pub text: String,
}

/// Information about a Compose project that is not part of its job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProjectInfo {
    /// The Compose project name, which labels its containers and prefixes its volume names.
    pub name: String,
    /// Whether the name is that of the directory, because nothing else names the project.
    pub has_derived_name: bool,
    /// The images to build, if building is enabled.
    pub builds: Vec<Build>,
    /// The variables that the project's files use.
    pub variables: BTreeSet<String>,
    /// The mounted paths that exist on only one host.
    pub local_paths: Vec<LocalPath>,
    /// The container paths of the directories that are copied into the job.
    pub copied_directories: BTreeSet<String>,
    /// The group names of the services whose profiles are not enabled.
    pub skipped_services: BTreeSet<String>,
    /// Those services as groups with a count of 0, as far as they can be converted. They are not part of the job.
    pub standby_groups: BTreeMap<String, Box<Group>>,
}

/// A mounted path that exists on only one host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalPath {
    /// The group that mounts the path.
    pub group: String,
    /// The path as written in the file, which may be relative to the project's directory.
    pub written: String,
    /// The absolute path on the node.
    pub path: PathBuf,
}

impl LocalPath {
    /// Returns whether the path depends on where the project's directory or the user's home is.
    #[must_use]
    pub fn is_relative(&self) -> bool {
        !self.written.starts_with('/')
    }
}

/// Returns whether the top-level keys are those of a Compose file.
pub(super) fn is_compose(root: &Node) -> bool {
    let Value::Map(entries) = &root.value else { return false };
    if ["command", "tasks", "groups", "jobs", "image"].iter().any(|key| root.entry(key).is_some()) {
        return false;
    }
    if let Some((_, services)) = root.entry("services") {
        // In a job file, `services` is a list. If a job file uses a mapping by mistake, its own parser
        // reports the error.
        return matches!(services.value, Value::Map(_));
    }
    // Version 1 of the Compose format has the services at the top level.
    let is_service = |node: &Node| ["image", "build"].iter().any(|key| node.entry(key).is_some());
    let is_version_1 = !entries.is_empty() && entries.iter().all(|(_, node)| is_service(node));
    root.entry("include").is_some() || is_version_1
}

/// Converts a project to one job. Paths are relative to `given.base`, the directory of the first file.
/// `given.variables` take precedence over the environment, which takes precedence over `.env`.
///
/// A setting is an error if Compose would reject it, or if ignoring it would change how the project works.
#[must_use]
pub fn convert(file: &str, text: &str, given: &Inputs<'_>, options: &Options) -> Imported {
    let of_stack = |_| Options { spread: true, skip_default_override: true, ..options.clone() };
    let of_stack = options.stack.as_ref().map(of_stack);
    let mut project = Project::new(given, of_stack.as_ref().unwrap_or(options));
    let env = Environment::default()
        .with_fallback(given.variables.clone())
        .with_fallback(options.environment.clone());
    let env = dotenv::for_project(&mut project, &env);
    let env = load::name_project(&mut project, file, text, &env);
    let mut root = load::load(&mut project, file, text, &env);
    match &mut root {
        Some(root) if project.is_stack() => stack::prepare(&mut project, root),
        Some(root) => stack::suggest(&mut project, root),
        None => {}
    }
    if root.is_none() && !project.has_errors() {
        project.error(Project::start(), job::NO_SERVICES, job::SERVICES_HINT);
    }
    project.is_complete = !project.has_errors();
    let loaded = project.clone();
    let converted = root.as_ref().and_then(|root| job::job(&mut project, root, &env));
    if let Some((job, spans)) = converted.as_ref().filter(|_| !project.has_errors()) {
        for error in round_trip::check(job) {
            let at = error.group.and_then(|name| spans.get(&name)).copied().unwrap_or(Project::start());
            project.error(at, error.message, error.hint);
        }
    }
    let valid = root.as_ref().zip(converted.as_ref()).filter(|_| !project.has_errors());
    let standby = valid.map(|(root, (job, _))| standby::groups((&mut project, &loaded), (root, &env), job));
    let info =
        ProjectInfo { standby_groups: standby.unwrap_or_default(), ..std::mem::take(&mut project.info) };
    let (errors, notes) = project.finish();
    let jobs = errors.map_or_else(|| Ok(converted.map(|(job, _)| job).into_iter().collect()), Err);
    let imported = Imported::new(Format::Compose, jobs, notes);
    Imported { variables: info.variables.clone(), project: Some(info), ..imported }
}

#[cfg(test)]
mod corpus;
#[cfg(test)]
mod differential;
#[cfg(test)]
mod layout_tests;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
