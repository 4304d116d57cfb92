//! Converts a Docker Compose project to one job.
//!
//! Services become the tasks of one group, so that they still reach each other by name. A service with several replicas gets its
//! own group. Compose's defaults are kept: no restart, a stop timeout of 10 s, no init process.
//!
//! The format is read with our own YAML reader. Existing crates provide neither source positions nor variables, `extends`,
//! `include` and override files.

mod announced; // what registries are told of a service
mod build; // images that are made here
mod carried; // configs and secrets
mod container; // what the engine is told
mod deploy; // how many, and what they may take
mod environment; // what variables stand for
mod group; // services that share a node
mod interpolate; // `${NAME:-default}`
mod job; // all of it together
mod keys; // what there is, and what has no counterpart
mod load; // from files to one tree
mod merge; // how files lie over each other
mod networks; // who reaches whom
mod placement; // where it may run
mod places; // where its data is
mod ports;
mod project; // the files, and what is found in them
mod restart;
mod scalars; // `512m`, `1m30s`
mod service;
mod value; // a tree with places
mod variables; // the environment of a container
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use environment::Environment;
use jobspec::yaml::{Given, Mark, Node, Value};
use project::Project;

use super::mapping::entry;
use super::{Converted, Note, bounded, printable};
use crate::image_build::Build;

/// What is known of a project beside its files.
#[derive(Clone, Debug, Default)]
pub struct Asked {
    /// The variables of whoever runs the command.
    pub environment: BTreeMap<String, String>,
    /// Further files that lie over the first, by their absolute paths.
    pub over: Vec<PathBuf>,
    /// Whether only these files are meant: else the override file beside the first one lies over it, as `docker compose up` has it.
    pub only_these: bool,
    /// Profiles whose services run, too.
    pub profiles: Vec<String>,
    /// The name of the project, where the file's own does not hold.
    pub project: Option<String>,
    /// Whether each service gets a group of its own.
    pub spread: bool,
    /// Whether the command says on which node the job runs.
    pub has_node: bool,
    /// The name of this machine: directories of data are on it.
    pub machine: Option<String>,
    /// Whether images that the files tell how to build are built before the job runs; else they must be in a registry.
    pub builds: bool,
}

/// What is known of a project beside its job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// What compose calls it: its containers have it as a label, its volumes begin with it.
    pub name: String,
    /// The images that it builds, where that was asked for.
    pub builds: Vec<Build>,
    /// The variables that its files use.
    pub variables: BTreeSet<String>,
}

/// Returns the key by which a file is one of docker-compose, with its place: services by name, or what only such files have.
pub(super) fn sign(root: &Node) -> Option<(Mark, &'static str)> {
    let Value::Map(entries) = &root.value else { return None };
    let is_ours =
        ["command", "tasks", "groups", "jobs", "image"].iter().any(|key| entry(root, key).is_some());
    if let Some((key, services)) = entry(root, "services") {
        // In a job they are a list; who forgot that is told so by the reader of job files.
        let is_map = matches!(services.value, Value::Map(_));
        return (is_map && !is_ours).then_some((key.at, "services"));
    }
    if let Some((key, _)) = entry(root, "include").filter(|_| !is_ours) {
        return Some((key.at, "include"));
    }
    // The first format had services at the top.
    let is_service = |node: &Node| ["image", "build"].iter().any(|key| entry(node, key).is_some());
    let all = entries.iter().all(|(_, node)| is_service(node));
    entries.first().filter(|_| all && !is_ours).map(|(key, _)| (key.at, "image"))
}

/// Reads a project as one job. Its files are relative to `given.base`, the folder of the first one; `given.variables` win over the environment, which
/// wins over `.env`.
///
/// Its faults are what compose itself would stumble over, and what would make it another project here.
#[must_use]
pub fn convert(file: &str, text: &str, given: &Given<'_>, asked: &Asked) -> (Converted, Facts) {
    let mut project = Project::new(given, asked);
    let env = Environment::default().above(given.variables.clone()).above(asked.environment.clone());
    let env = match given.base {
        Some(base) => load::dotenv(&mut project, Project::start(), &base.join(".env"), &env, false),
        None => env,
    };
    let root = load::load(&mut project, file, text, &env);
    if root.is_none() && !project.has_faults() {
        project.fault(
            Project::start(),
            "the file has no `services`",
            "for example `services: {web: {image: nginx}}`",
        );
    }
    project.is_whole = !project.has_faults();
    let made = root.and_then(|root| job::job(&mut project, file, &root, &env));
    if let Some((job, places)) = made.as_ref().filter(|_| !project.has_faults()) {
        for fault in printable::faults(job) {
            let at = fault.group.and_then(|name| places.get(&name)).copied().unwrap_or(Project::start());
            project.fault(at, fault.message, fault.hint);
        }
    }
    let facts = Facts {
        name: std::mem::take(&mut project.name),
        builds: std::mem::take(&mut project.builds),
        variables: std::mem::take(&mut project.variables),
    };
    let (faults, notes) = project.finish();
    let jobs = match faults {
        Some(faults) => Err(faults),
        None => Ok(made.map(|(job, _)| job).into_iter().collect()),
    };
    (Converted { jobs, notes: bounded(notes) }, facts)
}

#[cfg(test)]
mod corpus;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
