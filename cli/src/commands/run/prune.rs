//! `--prune`: stops the jobs that were removed from a job set.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use proto::error::{Error, Kind};
use proto::ids::JobKey;
use proto::model::Job;
use proto::view::{Health, JobSummary};

use super::report;
use crate::api_client::{Servers, read};
use crate::commands::stop::stop;
use crate::commands::write_result::interrupted_at;
use crate::exit::Failure;
use crate::files::{self, SET_FILE};
use crate::output::{Line, Progress, Stderr, Tone};

/// The directories to prune, by the names of their job sets.
pub type Sets<'a> = BTreeMap<String, &'a Path>;

/// Returns the job sets of the directories among `paths`.
///
/// # Errors
/// [`Kind::Invalid`] if there is no directory, or if one has no job set.
pub fn sets(paths: &[PathBuf]) -> Result<Sets<'_>, Error> {
    let mut sets = Sets::new();
    for dir in paths.iter().filter(|path| path.is_dir()) {
        let Some(set) = files::job_set(dir).map_err(|reason| Error::new(Kind::Invalid, reason))? else {
            let message = format!(
                "--prune cannot tell which jobs belong to {}, because it is not in a Git repository with the remote `origin`",
                dir.display()
            );
            let file = dir.join(SET_FILE);
            let hint = format!("give its job set a unique name with `echo NAME > {}`", file.display());
            return Err(Error::new(Kind::Invalid, message).hint(hint));
        };
        sets.insert(set, dir);
    }
    if sets.is_empty() {
        let error = Error::new(Kind::Invalid, "--prune requires a directory argument");
        return Err(error.hint("for example, run `minijob run --prune jobs/`"));
    }
    Ok(sets)
}

/// Returns the jobs to stop: the active members of `sets` that are not among `jobs`, in the namespaces to which
/// each set deploys. Changes nothing.
///
/// # Errors
/// [`Kind::Refused`] if a remaining job depends on one of them, or if none of a set's jobs would remain and
/// `replace` is not set.
pub async fn find(
    servers: &Servers,
    sets: &Sets<'_>,
    jobs: &[Job],
    replace: bool,
    stderr: Stderr,
) -> Result<Vec<JobKey>, Error> {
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
            let origin = read::export(servers, &key).await?.origin.unwrap_or_default();
            let name = Path::new(&origin.file).file_name().unwrap_or_default();
            let is_read = own().any(|(_, origin)| Path::new(&origin.file).ends_with(name));
            let reason = if own().any(|(job, _)| job.key.name == key.name) {
                // One file with its own `namespace` must not make one environment prune another.
                "the files define it in another namespace".to_owned()
            } else if dir.join(name).is_file() && !is_read {
                format!("{} still exists but was not read as a job file", dir.join(name).display())
            } else {
                found.push(key);
                continue;
            };
            stderr.notice(&format!("{key}: not pruned, because {reason}; stop it with `minijob stop {key}`"));
        }
    }
    check_dependents(&found, jobs).map(|()| found)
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
        return Err(Error::new(Kind::Refused, message).details(names).hint(hint));
    }
    Ok(removed)
}

fn check_dependents(removed: &[JobKey], jobs: &[Job]) -> Result<(), Error> {
    for job in jobs {
        let names = job.groups.values().flat_map(|group| &group.depends_on).filter_map(|it| it.job.as_ref());
        let mut needed = names.map(|name| JobKey::new(&job.key.namespace, name));
        if let Some(key) = needed.find(|key| removed.contains(key)) {
            let message = format!("--prune would stop `{key}`, but `{}` depends on it", job.key);
            let hint = format!("restore the file of `{key}`, or remove it from `depends_on`");
            return Err(Error::new(Kind::Refused, message).hint(hint));
        }
    }
    Ok(())
}

/// Stops the jobs in order, and reports each one.
pub(super) async fn prune(
    servers: &Servers,
    keys: &[JobKey],
    progress: &mut Progress,
) -> Result<(), Failure> {
    for (done, key) in keys.iter().enumerate() {
        if let Err(mut error) = stop(servers, &key.namespace, &key.name, false).await {
            report::unfinished(&keys[done..], &error, "not_pruned", progress);
            error.message = format!("the files were submitted, but pruning failed: {}", error.message);
            return Err(interrupted_at(error, key, keys, done, "stopped").into());
        }
        progress.line(&Line::new(Tone::Warn, format!("{key}: stopping, no longer defined in the directory")));
        report::bare_outcome(key, "pruned", progress);
    }
    Ok(())
}
