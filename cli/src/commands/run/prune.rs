//! `minijob run --prune`: stops jobs that were removed from the directory that they were submitted from.

use std::collections::BTreeSet;

use proto::error::{Error, Kind};
use proto::ids::JobKey;
use proto::model::Job;
use proto::view::JobSummary;

use crate::api_client::{Servers, read};
use crate::commands::stop::stop;
use crate::output::{Line, Progress, Tone};

/// Reports and stops the jobs that came from the same directories as `jobs` but are not among them. Skips
/// jobs that are already stopped.
///
/// # Errors
/// [`Kind::Invalid`] if none of the jobs came from a directory. Also fails if a request does.
pub(super) async fn prune(servers: &Servers, jobs: &[Job], progress: &mut Progress) -> Result<(), Error> {
    let origins = origins(jobs)?;
    let known = read::jobs(servers, "").await?;
    let removed = removed_jobs(&known.view.items, jobs, &origins);
    for key in &removed {
        progress.line(&Line::new(Tone::Warn, format!("{key}: stopping, no longer defined in the directory")));
    }
    for key in &removed {
        stop(servers, &key.namespace, &key.name, false).await?;
    }
    Ok(())
}

/// Returns the directories that the jobs came from.
///
/// # Errors
/// [`Kind::Invalid`] if no job came from a directory.
pub(super) fn origins(jobs: &[Job]) -> Result<BTreeSet<&str>, Error> {
    let origins: BTreeSet<&str> = jobs.iter().filter_map(|job| job.origin.as_deref()).collect();
    if origins.is_empty() {
        let error = Error::new(Kind::Invalid, "--prune requires a directory argument");
        return Err(error.hint("for example, run `minijob run --prune jobs/`"));
    }
    Ok(origins)
}

fn removed_jobs(known: &[JobSummary], jobs: &[Job], origins: &BTreeSet<&str>) -> Vec<JobKey> {
    let stopped = |job: &&JobSummary| job.health == proto::view::Health::Stopped;
    let has_same_origin =
        |job: &&JobSummary| job.origin.as_deref().is_some_and(|origin| origins.contains(origin));
    let candidates = known.iter().filter(has_same_origin).filter(|job| !stopped(job));
    let keys = candidates.map(|job| JobKey::new(&job.namespace, &job.name));
    keys.filter(|key| jobs.iter().all(|job| job.key != *key)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(name: &str, origin: Option<&str>) -> Job {
        let key = JobKey::new("default", name);
        let origin = origin.map(str::to_owned);
        Job { origin, ..Job::new(key, proto::model::JobType::Service, []) }
    }

    fn summary(name: &str, origin: Option<&str>, health: proto::view::Health) -> JobSummary {
        JobSummary {
            next_at: None,
            namespace: "default".into(),
            name: name.into(),
            kind: proto::model::JobType::Service,
            version: proto::ids::JobVersion(1),
            health,
            desired: 1,
            running: 1,
            healthy: 1,
            down_since: None,
            message: String::new(),
            origin: origin.map(str::to_owned),
            runs: None,
        }
    }

    #[test]
    fn prunes_only_jobs_removed_from_the_same_directory() {
        use proto::view::Health::{Healthy, Stopped};
        let origin = Some("host:/srv/jobs");
        let known = [
            summary("web", origin, Healthy),
            summary("old", origin, Healthy),
            summary("older", origin, Stopped),
            summary("theirs", Some("host:/srv/other"), Healthy),
            summary("alone", None, Healthy),
        ];
        let jobs = [job("web", origin)];
        let origins = origins(&jobs).expect("a directory");
        assert_eq!(removed_jobs(&known, &jobs, &origins), [JobKey::new("default", "old")]);
    }

    #[test]
    fn prune_requires_a_directory() {
        assert_eq!(super::origins(&[job("web", None)]).map_err(|error| error.kind), Err(Kind::Invalid));
    }
}
