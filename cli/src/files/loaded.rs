//! The combined jobs and conversion notes of all loaded files.

use std::collections::BTreeSet;

use import::Format;
use import::compose::ProjectInfo;
use import::monexec::ConsulSection;
use import::monexec::Notifications;
use jobspec::yaml::Diagnostics;
use proto::ids::JobKey;
use proto::model::{Job, Service};

use super::CheckedFile;
use super::notes::{self, Detail};
use crate::output::Stderr;

/// The jobs of all valid files.
#[derive(Clone, Debug, Default)]
pub struct Loaded {
    /// The jobs, in the order of the files.
    pub jobs: Vec<Job>,
    pub projects: Vec<ProjectInfo>,
    /// The `consul` sections of the monexec files, each with the name of its file.
    pub consul: Vec<(String, ConsulSection)>,
    /// The notification sections of the monexec files, each with the name of its file.
    pub notifications: Vec<(String, Result<Notifications, Diagnostics>)>,
    pub compose_jobs: BTreeSet<JobKey>,
    /// The Compose jobs that are Swarm stacks.
    pub stack_jobs: BTreeSet<JobKey>,
    formats: BTreeSet<Format>,
    monexec_jobs: BTreeSet<JobKey>,
    /// Each formatted note, and whether it applies only to a cluster.
    notes: Vec<(String, bool)>,
}

impl Loaded {
    /// Wraps a job that does not come from a file.
    #[must_use]
    pub fn from_job(job: Job) -> Self {
        Self { jobs: vec![job], ..Self::default() }
    }

    /// Collects the valid files and skips the invalid ones.
    pub(super) fn from_checked(checked: Vec<CheckedFile>) -> Self {
        let mut loaded = Self::default();
        for file in checked {
            let is_stack = file.is_stack();
            let Ok(jobs) = file.result else { continue };
            let keys = jobs.iter().map(|job| job.key.clone());
            let read_as = |tool| (format!("{}: read as a {tool} file", file.name), false);
            match file.format {
                Format::Job => {}
                Format::Monexec => {
                    loaded.monexec_jobs.extend(keys);
                    loaded.notes.push(read_as("monexec"));
                }
                Format::Compose => {
                    loaded.stack_jobs.extend(keys.clone().filter(|_| is_stack));
                    loaded.compose_jobs.extend(keys);
                    loaded.notes.push(read_as("docker-compose"));
                }
            }
            loaded.jobs.extend(jobs);
            loaded.projects.extend(file.project);
            loaded.consul.extend(file.consul.map(|section| (file.name.clone(), section)));
            loaded.notifications.extend(file.notifications.map(|sections| (file.name.clone(), sections)));
            loaded.formats.insert(file.format);
            loaded.notes.extend(notes::lines(&file.name, &file.notes, is_stack.then_some(Detail::Brief)));
        }
        loaded
    }

    /// Registers all services of the monexec files, unless a `consul` section selects them.
    pub fn register_monexec_services(&mut self) {
        let jobs =
            self.jobs.iter_mut().filter(|job| self.consul.is_empty() && self.monexec_jobs.contains(&job.key));
        for (name, group) in jobs.flat_map(|job| &mut job.groups) {
            group.services = vec![Service { name: Some(name.clone()), ..Service::new(name) }];
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.formats.is_empty()
    }

    /// Returns whether at least one file was loaded and all files have this format.
    #[must_use]
    pub fn is_all(&self, format: Format) -> bool {
        self.formats.iter().eq([&format])
    }

    #[must_use]
    pub fn is_any(&self, format: Format) -> bool {
        self.formats.contains(&format)
    }

    /// Prints one line for each converted file and for each conversion note. Cluster-only notes are printed
    /// only if `in_cluster` is set.
    pub fn print_notes(&self, stderr: Stderr, in_cluster: bool) {
        self.note_lines(in_cluster).for_each(|text| stderr.notice(text));
    }

    /// Returns the lines that [`Self::print_notes`] prints.
    pub(super) fn note_lines(&self, in_cluster: bool) -> impl Iterator<Item = &str> {
        let applies = move |(_, in_cluster_only): &&(String, bool)| in_cluster || !in_cluster_only;
        self.notes.iter().filter(applies).map(|(text, _)| text.as_str())
    }
}

/// Prints the conversion notes of these files, one per line.
pub fn print_notes(checked: &[CheckedFile], stderr: Stderr) {
    for file in checked {
        let lines = notes::lines(&file.name, &file.notes, file.is_stack().then_some(Detail::Full));
        lines.iter().for_each(|(line, _)| stderr.notice(line));
    }
}
