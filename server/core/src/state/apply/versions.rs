//! Scales, reverts, restarts and starts jobs.

use std::sync::Arc;

use proto::error::Kind as ErrorKind;
use proto::ids::{JobKey, JobVersion};
use proto::model::Job;

use crate::state::images::{self, Digests};
use crate::state::{Changes, JobRecord, Outcome, Rejection, State, VersionRecord};

impl State {
    /// Changes the count of one group. Setting the current count changes nothing.
    pub(super) fn scale_job(
        &mut self,
        key: &JobKey,
        group: &str,
        count: u32,
        actor: String,
        changes: &mut Changes,
    ) -> Outcome {
        let record = match self.require_running_job(key, "scale") {
            Ok(record) => record,
            Err(rejection) => return Outcome::Rejected(rejection),
        };
        let mut job = record.current().job.as_ref().clone();
        let name = match resolve_group(&job, group) {
            Ok(name) => name,
            Err(rejection) => return Outcome::Rejected(rejection),
        };
        let Some(group) = job.groups.get_mut(&name) else { return self.job_written(key, false) };
        if group.kind.is_per_node() {
            let message = format!("group `{name}` of job `{key}` has no count: it runs once on every node");
            let hint = "use `constraints` in the job file to select its nodes";
            return Outcome::Rejected(Rejection::new(ErrorKind::Refused, message).hint(hint));
        }
        if group.singleton && count > 1 {
            let message =
                format!("group `{name}` of job `{key}` is a singleton and can have at most one allocation");
            let hint = "remove `singleton` from the job file; use `disconnect: {stop_after: 10s}` to keep each replica from running twice";
            return Outcome::Rejected(Rejection::new(ErrorKind::Refused, message).hint(hint));
        }
        let message = format!("{name} scaled from {} to {count}", group.count);
        group.count = count;
        self.put_job(job, None, actor, message, changes)
    }

    /// Starts a stopped job with its current specification. Does nothing if the job is not stopped.
    pub(super) fn start_job(&mut self, key: &JobKey, actor: &str, changes: &mut Changes) -> Outcome {
        match self.jobs.get(key).cloned() {
            None => Outcome::Rejected(job_not_found(key)),
            Some(record) if !record.stopped => self.job_written(key, false),
            Some(record) => {
                self.update_job(&record, None, "started", &format!("started again by {actor}"), changes)
            }
        }
    }

    /// Copies a retained version into a new version. Does nothing if the job is running with an identical
    /// specification.
    pub(super) fn revert_job(
        &mut self,
        key: &JobKey,
        to: JobVersion,
        actor: String,
        changes: &mut Changes,
    ) -> Outcome {
        let Some(record) = self.jobs.get(key) else { return Outcome::Rejected(job_not_found(key)) };
        let Some(version) = record.version(to) else {
            let retained: Vec<String> =
                record.versions.iter().map(|retained| retained.version.to_string()).collect();
            let message =
                format!("version {to} of job `{key}` not found; available versions: {}", retained.join(", "));
            let hint = format!("list the versions with `minijob history {}`", key.name);
            return Outcome::Rejected(Rejection::new(ErrorKind::NotFound, message).hint(hint));
        };
        let job = version.job.as_ref().clone();
        self.put_job(job, None, actor, format!("reverted to version {to}"), changes)
    }

    /// Replaces all allocations of a job, rolling or all at once. Completed batch slots run again.
    pub(super) fn restart_job(
        &mut self,
        key: &JobKey,
        at_once: bool,
        actor: String,
        changes: &mut Changes,
    ) -> Outcome {
        let record = match self.require_running_job(key, "restart") {
            Ok(record) => record,
            Err(rejection) => return Outcome::Rejected(rejection),
        };
        let text = format!("restarted by {actor}");
        let job = record.current().job.as_ref().clone();
        let mut next = self.new_version(Some(record.current()), job, actor, "restarted".to_owned());
        let version = next.version;
        next.spec_version.values_mut().for_each(|spec_version| *spec_version = version);
        next.at_once = at_once;
        self.update_job(&record, Some(next), "restarted", &text, changes)
    }

    /// Pins the job to new image digests and deploys the result. Does nothing if no digest changed.
    pub(super) fn renew_images(
        &mut self,
        key: &JobKey,
        at_once: bool,
        digests: &Digests,
        actor: String,
        changes: &mut Changes,
    ) -> Outcome {
        let record = match self.require_running_job(key, "restart") {
            Ok(record) => record,
            Err(rejection) => return Outcome::Rejected(rejection),
        };
        let mut job = record.current().job.as_ref().clone();
        images::pin(&mut job, digests);
        if job == *record.current().job {
            return self.job_written(key, false);
        }
        let text = format!("updated to the latest images by {actor}");
        let next = self.new_version(Some(record.current()), job, actor, "images updated".to_owned());
        self.update_job(&record, Some(VersionRecord { at_once, ..next }), "images_updated", &text, changes)
    }

    fn require_running_job(&self, key: &JobKey, verb: &str) -> Result<Arc<JobRecord>, Rejection> {
        let record = self.jobs.get(key).ok_or_else(|| job_not_found(key))?;
        if record.stopped { Err(job_stopped(key, verb)) } else { Ok(record.clone()) }
    }
}

pub(super) fn job_stopped(key: &JobKey, verb: &str) -> Rejection {
    let message = format!("job `{key}` is stopped, so there is nothing to {verb}");
    Rejection::new(ErrorKind::Refused, message).hint(format!("start it with `minijob start {}`", key.name))
}

fn job_not_found(key: &JobKey) -> Rejection {
    Rejection::new(ErrorKind::NotFound, format!("job `{key}` not found"))
}

/// Resolves a group name. An empty name selects the job's only group.
fn resolve_group(job: &Job, name: &str) -> Result<String, Rejection> {
    let names: Vec<&str> = job.groups.keys().map(String::as_str).collect();
    let hint = format!("available groups: {}", names.join(", "));
    match (name, names.as_slice()) {
        ("", [only]) => Ok((*only).to_owned()),
        ("", several) => {
            let message = format!("job `{}` has {} groups: specify one", job.key, several.len());
            Err(Rejection::new(ErrorKind::Invalid, message).hint(hint))
        }
        (name, _) if job.groups.contains_key(name) => Ok(name.to_owned()),
        (name, _) => {
            let message = format!("job `{}` has no group `{name}`", job.key);
            Err(Rejection::new(ErrorKind::NotFound, message).hint(hint))
        }
    }
}
