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
mod context;
mod converted;
mod deploy;
mod dotenv;
mod environment;
mod extension;
mod group;
mod info;
mod interpolate;
mod job;
mod keys;
mod load;
mod merge;
mod naming;
mod networks;
mod options;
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
mod swarm;
mod traefik;
mod unquoted;
mod update;
mod value;
mod variables;
mod volumes;

use environment::Environment;
pub use environment::read_env_file;
pub use info::{LocalPath, ProjectInfo};
use jobspec::yaml::{Inputs, Node, Value};
pub use options::{EnvFile, Options};
use project::Project;

use super::{Format, Imported, round_trip};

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
    let (standby_groups, is_stack) = (standby.unwrap_or_default(), project.is_stack());
    let info = ProjectInfo { standby_groups, is_stack, ..std::mem::take(&mut project.info) };
    let (errors, mut notes) = project.finish();
    if is_stack {
        // A long list is truncated, which must not drop a risk.
        notes.sort_by_key(|note| (!note.is_risk, note.needs.is_none()));
    }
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
