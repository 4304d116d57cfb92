//! `--prune`: stops the jobs that were removed from a job set.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use proto::error::Error;
use proto::ids::JobKey;
use proto::model::Job;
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
    pub is_in_the_way: bool,
}

/// Returns the jobs to stop: the active members of `sets` that are not among `jobs`, in the namespaces to which
/// each set deploys. Changes nothing.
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
        let own = || jobs.iter().filter_map(|job| Some((job, job.origin.as_ref()?)));
        let own = || own().filter(|(_, origin)| origin.set.as_ref() == Some(set));
        let mut members = Vec::new();
        for namespace in own().map(|(job, _)| &job.key.namespace).collect::<BTreeSet<_>>() {
            let listed = read::jobs(servers, namespace).await?.view.items;
            members.extend(listed.into_iter().filter(|job| job.origin.as_ref() == Some(set)));
        }
        for key in removed_jobs(set, &members, jobs, replace)? {
            let export = read::export(servers, &key).await?;
            let origin = export.origin.unwrap_or_default();
            let name = Path::new(&origin.file).file_name().unwrap_or_default();
            let is_read = own().any(|(_, origin)| Path::new(&origin.file).ends_with(name));
            let reason = if own().any(|(job, _)| job.key.name == key.name) {
                // One file with its own `namespace` must not make one environment prune another.
                "the files define it in another namespace".to_owned()
            } else if dir.join(name).is_file() && !is_read {
                format!("{} still exists but was not read as a job file", dir.join(name).display())
            } else if is_read && (origin.is_converted || has_variable_name(&dir.join(name))) {
                format!("{} defines it with other variables or flags", dir.join(name).display())
            } else {
                let is_member =
                    |job: &Job| members.iter().any(|it| JobKey::new(&it.namespace, &it.name) == job.key);
                let new: Vec<&Job> = jobs.iter().filter(|job| !is_member(job)).collect();
                let old = jobspec::jobfile::parse("", &export.job_file).unwrap_or_default();
                let is_in_the_way = old.first().map_or(Ok(false), |old| check_successors(old, &new))?;
                found.push(Removed { key, is_in_the_way });
                continue;
            };
            stderr.notice(&format!("{key}: not pruned, because {reason}; stop it with `minijob stop {key}`"));
        }
    }
    check_dependents(&found, jobs).map(|()| found)
}

/// Returns whether a file may name its jobs after a variable, such as the environment. If in doubt, it does.
fn has_variable_name(file: &Path) -> bool {
    let is_variable = |line: &str| line.split_once("name").is_some_and(|(_, rest)| rest.contains("${var."));
    std::fs::read_to_string(file).ok().is_none_or(|text| text.lines().any(is_variable))
}

/// Returns whether one of the `new` jobs needs a static port of the removed job `old`.
///
/// # Errors
/// `Kind::Refused` if one writes to a volume of `old`. It would be a second writer, or start on a node without the data.
fn check_successors(old: &Job, new: &[&Job]) -> Result<bool, Error> {
    let mut needs_port = false;
    for (job, group) in new.iter().flat_map(|job| job.groups.values().map(move |group| (job, group))) {
        for own in old.groups.values() {
            if let Some(volume) = own.exclusive_volumes().find(|it| group.writes_to(&it.source)) {
                let (old, volume) = (&old.key, volume.source.name());
                let message =
                    format!("the new job `{}` writes to {volume}, as the removed job `{old}` does", job.key);
                let hint = format!(
                    "run `minijob stop --wait {old}` first, and set the new job's `node` to the one in `minijob volume list {old}`"
                );
                return Err(Error::refused(message).hint(hint));
            }
            needs_port |=
                own.reserved_ports().any(|port| group.reserved_ports().any(|it| it.conflicts_with(&port)));
        }
    }
    Ok(needs_port)
}

fn removed_jobs(
    set: &str,
    members: &[JobSummary],
    jobs: &[Job],
    replace: bool,
) -> Result<Vec<JobKey>, Error> {
    let key = |member: &JobSummary| JobKey::new(&member.namespace, &member.name);
    let (kept, removed): (Vec<_>, Vec<_>) =
        members.iter().partition(|member| jobs.iter().any(|job| job.key == key(member)));
    let removed: Vec<JobKey> =
        removed.into_iter().filter(|it| it.health != Health::Stopped).map(key).collect();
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

fn check_dependents(removed: &[Removed], jobs: &[Job]) -> Result<(), Error> {
    for job in jobs {
        let names = job.groups.values().flat_map(|group| &group.depends_on).filter_map(|it| it.job.as_ref());
        let mut needed = names.map(|name| JobKey::new(&job.key.namespace, name));
        if let Some(key) = needed.find(|key| removed.iter().any(|it| it.key == *key)) {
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
    let keys: &[JobKey] = &removed.iter().map(|it| it.key.clone()).collect::<Vec<_>>();
    for (done, key) in keys.iter().enumerate() {
        if let Err(mut error) = stop(servers, &key.namespace, &key.name, false).await {
            print::unfinished(&keys[done..], &error, "not_pruned", progress);
            error.message = format!("the files were submitted, but pruning failed: {}", error.message);
            return Err(interrupted_at(error, key, keys, done, "stopped").into());
        }
        progress.toned(Tone::Warn, format!("{key}: stopping, no longer defined in the directory"));
        print::bare_outcome(key, "pruned", progress);
    }
    Ok(())
}

/// Reports that the jobs keep running, because one of the submitted jobs may have been meant to replace them.
pub(super) fn skip(removed: &[Removed], progress: &mut Progress) {
    for Removed { key, .. } in removed {
        progress.toned(Tone::Warn, format!("{key}: not pruned, because not all jobs are healthy"));
        print::bare_outcome(key, "not_pruned", progress);
    }
}
