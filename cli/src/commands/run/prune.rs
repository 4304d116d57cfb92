//! `--prune`: stops the jobs that were removed from a job set.
//!
//! A job set consists of the jobs that were submitted from one directory, which are called its members.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use proto::error::Error;
use proto::ids::JobKey;
use proto::model::{Job, Origin};
use proto::view::{Health, JobSummary};

use super::print;
use crate::api_client::{Servers, read};
use crate::commands::stop::stop;
use crate::commands::write_result::interrupted_at;
use crate::exit::Failure;
use crate::files::{self, SET_FILE};
use crate::output::{Progress, Stderr, Tone};

/// The directories to prune, by the names of their job sets.
pub type Sets<'a> = BTreeMap<String, &'a Path>;

/// Returns the job sets of the directories among `paths`.
///
/// # Errors
/// `Kind::Invalid` if there is no directory, or if one has no job set.
pub fn sets(paths: &[PathBuf]) -> Result<Sets<'_>, Error> {
    let mut sets = Sets::new();
    for dir in paths.iter().filter(|path| path.is_dir()) {
        let Some(set) = files::job_set(dir).map_err(Error::invalid)? else {
            let message = format!(
                "--prune cannot tell which jobs belong to {}, because it is not in a Git repository with the remote `origin`",
                dir.display()
            );
            let file = dir.join(SET_FILE);
            let hint = format!("give its job set a unique name with `echo NAME > {}`", file.display());
            return Err(Error::invalid(message).hint(hint));
        };
        sets.insert(set, dir);
    }

    if sets.is_empty() {
        let error = Error::invalid("--prune requires a directory argument");
        return Err(error.hint("for example, run `minijob run --prune jobs/`"));
    }
    Ok(sets)
}

/// A job that is no longer defined in its directory.
#[derive(Debug)]
pub struct Removed {
    pub key: JobKey,
    /// Whether a new job needs one of its static ports, as after a rename. That job cannot become healthy before
    /// this one has stopped.
    pub blocks_new_job: bool,
}

/// Returns the jobs to stop: the active members of `sets` that are not among `jobs`, in the namespaces to
/// which each set deploys. Skips a job that its directory may still define, and prints a notice about it.
/// Changes nothing in the cluster.
///
/// # Errors
/// `Kind::Refused` if a remaining job depends on one of them, if a new job writes to the volume of one, or if none
/// of a set's jobs would remain and `replace` is not set.
pub async fn find(
    servers: &Servers,
    sets: &Sets<'_>,
    jobs: &[Job],
    replace: bool,
    stderr: Stderr,
) -> Result<Vec<Removed>, Error> {
    let mut found = Vec::new();
    for (set, dir) in sets {
        let set_jobs = jobs_of_set(jobs, set);
        let members = submitted_members(servers, set, &set_jobs).await?;
        let is_member = |job: &Job| members.iter().any(|member| member_key(member) == job.key);
        let new_jobs: Vec<&Job> = jobs.iter().filter(|job| !is_member(job)).collect();

        for key in removed_jobs(set, &members, jobs, replace)? {
            let export = read::export(servers, &key).await?;
            let origin = export.origin.unwrap_or_default();
            if let Some(reason) = reason_to_keep(&key, &origin, dir, &set_jobs) {
                stderr.notice(&format!(
                    "{key}: not pruned, because {reason}; stop it with `minijob stop {key}`"
                ));
                continue;
            }

            let parsed = jobspec::jobfile::parse("", &export.job_file).unwrap_or_default();
            // A shared volume is an error. A shared static port only means that this job must stop first.
            let blocks_new_job = match parsed.first() {
                Some(old) => check_conflicts(old, &new_jobs)?,
                None if new_jobs.is_empty() => false,
                None => {
                    let message =
                        format!("cannot read job `{key}` to check whether a new job uses its volumes");
                    let hint =
                        format!("use the CLI of the servers' version, or run `minijob stop {key}` first");
                    return Err(Error::refused(message).hint(hint));
                }
            };
            found.push(Removed { key, blocks_new_job });
        }
    }

    check_dependents(&found, jobs)?;
    Ok(found)
}

fn jobs_of_set<'j>(jobs: &'j [Job], set: &str) -> Vec<&'j Job> {
    jobs.iter()
        .filter(|job| job.origin.as_ref().is_some_and(|origin| origin.set.as_deref() == Some(set)))
        .collect()
}

/// Lists the cluster's jobs that belong to `set`, in the namespaces of `set_jobs`.
async fn submitted_members(
    servers: &Servers,
    set: &str,
    set_jobs: &[&Job],
) -> Result<Vec<JobSummary>, Error> {
    let namespaces: BTreeSet<&String> = set_jobs.iter().map(|job| &job.key.namespace).collect();
    let mut members = Vec::new();
    for namespace in namespaces {
        let listed = read::jobs(servers, namespace).await?.view.items;
        members.extend(listed.into_iter().filter(|job| job.origin.as_deref() == Some(set)));
    }
    Ok(members)
}

fn member_key(member: &JobSummary) -> JobKey {
    JobKey::new(&member.namespace, &member.name)
}

/// Explains why the job `key` may still be defined in `dir`, although it is not among the jobs read from there.
fn reason_to_keep(key: &JobKey, origin: &Origin, dir: &Path, set_jobs: &[&Job]) -> Option<String> {
    // A directory may be deployed to several namespaces. If one file sets its own `namespace`, that namespace
    // is searched too, and the other jobs that were deployed there must not count as removed.
    if set_jobs.iter().any(|job| job.key.name == key.name) {
        return Some("the files define it in another namespace".to_owned());
    }

    let file_name = Path::new(&origin.file).file_name().unwrap_or_default();
    let file = dir.join(file_name);
    let mut read_origins = set_jobs.iter().filter_map(|job| job.origin.as_ref());
    let was_read = read_origins.any(|other| Path::new(&other.file).ends_with(file_name));
    if file.is_file() && !was_read {
        return Some(format!("{} still exists but was not read as a job file", file.display()));
    }
    // The job's file was read, but did not produce this job. That does not prove a removal if the name can
    // change between runs: a converted (Compose or monexec) file can get its name from outside, as with
    // `--project-name`, and a job file can get it from `--var`.
    if was_read && (origin.is_converted || may_have_variable_name(&file)) {
        return Some(format!("{} defines it with other variables or flags", file.display()));
    }
    None
}

/// Guesses whether a job name depends on a variable, by looking for a line with `${var.` after `name`.
/// Returns true for an unreadable file, so that its job is kept.
fn may_have_variable_name(file: &Path) -> bool {
    let is_variable = |line: &str| line.split_once("name").is_some_and(|(_, rest)| rest.contains("${var."));
    std::fs::read_to_string(file).ok().is_none_or(|text| text.lines().any(is_variable))
}

/// Checks the `new` jobs for volume and port conflicts with the removed job `old`. Returns true if one of
/// them needs a static port of `old`.
///
/// # Errors
/// `Kind::Refused` if one writes to a volume of `old`. It would be a second writer, or start on a node without the data.
fn check_conflicts(old: &Job, new: &[&Job]) -> Result<bool, Error> {
    let mut needs_port = false;
    for (job, group) in new.iter().flat_map(|job| job.groups.values().map(move |group| (job, group))) {
        for old_group in old.groups.values() {
            if let Some(volume) = old_group.exclusive_volumes().find(|volume| group.writes_to(&volume.source))
            {
                let old = &old.key;
                let volume = volume.source.name();
                let message =
                    format!("the new job `{}` writes to {volume}, as the removed job `{old}` does", job.key);
                let hint = format!(
                    "run `minijob stop --wait {old}` first, and set the new job's `node` to the one in `minijob volume list {old}`"
                );
                return Err(Error::refused(message).hint(hint));
            }

            needs_port |= old_group
                .reserved_ports()
                .any(|old_port| group.reserved_ports().any(|port| port.conflicts_with(&old_port)));
        }
    }
    Ok(needs_port)
}

/// Returns the active `members` that are not among `jobs`. Fails if no member would remain, unless `replace`
/// is set, because the directory is then probably another project with the same set name.
fn removed_jobs(
    set: &str,
    members: &[JobSummary],
    jobs: &[Job],
    replace: bool,
) -> Result<Vec<JobKey>, Error> {
    let (kept, removed): (Vec<_>, Vec<_>) =
        members.iter().partition(|member| jobs.iter().any(|job| job.key == member_key(member)));
    let removed: Vec<JobKey> =
        removed.into_iter().filter(|member| member.health != Health::Stopped).map(member_key).collect();

    if kept.is_empty() && !removed.is_empty() && !replace {
        let message = format!(
            "--prune would stop every job of the job set `{set}`, because the files define none of them"
        );
        let hint = format!(
            "if these are different jobs, use another `--namespace` or another name in `{SET_FILE}`; to stop the old jobs, pass `--replace`"
        );
        let names = removed.iter().map(ToString::to_string).collect();
        return Err(Error::refused(message).details(names).hint(hint));
    }
    Ok(removed)
}

/// Fails if one of `jobs` depends on a removed job.
fn check_dependents(removed: &[Removed], jobs: &[Job]) -> Result<(), Error> {
    for job in jobs {
        let dependencies = job.groups.values().flat_map(|group| &group.depends_on);
        let names = dependencies.filter_map(|dependency| dependency.job.as_ref());
        let mut needed = names.map(|name| JobKey::new(&job.key.namespace, name));
        if let Some(key) = needed.find(|key| removed.iter().any(|removed| removed.key == *key)) {
            let message = format!("--prune would stop `{key}`, but `{}` depends on it", job.key);
            let hint = format!("restore the file of `{key}`, or remove it from `depends_on`");
            return Err(Error::refused(message).hint(hint));
        }
    }
    Ok(())
}

/// Stops the jobs in order, and reports each one.
pub(super) async fn prune(
    servers: &Servers,
    removed: &[Removed],
    progress: &mut Progress,
) -> Result<(), Failure> {
    let keys: Vec<JobKey> = removed.iter().map(|job| job.key.clone()).collect();
    for (done, key) in keys.iter().enumerate() {
        if let Err(mut error) = stop(servers, &key.namespace, &key.name, false).await {
            print::unfinished(&keys[done..], &error, "not_pruned", progress);
            error.message = format!("the files were submitted, but pruning failed: {}", error.message);
            return Err(interrupted_at(error, key, &keys, done, "stopped").into());
        }
        progress.toned(Tone::Warn, format!("{key}: stopping, no longer defined in the directory"));
        print::bare_outcome(key, "pruned", progress);
    }
    Ok(())
}

/// Reports that the removed jobs were not stopped. They keep running after an unsuccessful deployment,
/// because one of the submitted jobs may have been meant to replace them.
pub(super) fn report_skipped(removed: &[Removed], progress: &mut Progress) {
    for Removed { key, .. } in removed {
        progress.toned(Tone::Warn, format!("{key}: not pruned, because not all jobs are healthy"));
        print::bare_outcome(key, "not_pruned", progress);
    }
}
