//! Scales, reverts, restarts and starts jobs.

use std::sync::Arc;

use jobspec::validate::{Step, ValidationError, validate_settings};
use proto::ids::{JobKey, JobVersion};
use proto::model::{DEFAULT_PRIORITY, Job, Reason};

use crate::state::apply::ApplyResult;
use crate::state::deployment::apply::Origin;
use crate::state::images::{self, Pins};
use crate::state::{Changes, JobRecord, Rejection, State, steps};

impl State {
    /// Changes the count of one group. Setting the current count changes nothing.
    pub(in crate::state) fn scale_job(
        &mut self,
        key: &JobKey,
        group: &str,
        count: u32,
        actor: String,
        changes: &mut Changes,
    ) -> ApplyResult {
        let record = self.require_running_job(key, "scale")?;
        let mut job = record.current().job.as_ref().clone();
        let name = resolve_group(&job, group)?;
        let Some(group) = job.groups.get_mut(&name) else { return Ok(self.job_written(key, false)) };
        if group.kind.is_per_node() {
            let message = format!("group `{name}` of job `{key}` has no count: it runs once on every node");
            let hint = "use `constraints` in the job file to select its nodes";
            return Err(Rejection::refused(message).hint(hint));
        }
        if group.singleton && count > 1 {
            let message =
                format!("group `{name}` of job `{key}` is a singleton and can have at most one allocation");
            let hint = "remove `singleton` from the job file; use `disconnect: {stop_after: 10s}` to keep each replica from running twice";
            return Err(Rejection::refused(message).hint(hint));
        }
        let message = format!("{name} scaled from {} to {count}", record.count(&name));
        group.count = count;
        // Only the rules for the count apply here. A `canary` may exceed a count that is lowered for a while.
        if let Err(ValidationError::Violations(found)) = validate_settings(&job)
            && let Some(violation) = found
                .into_iter()
                .find(|it| matches!(it.path.last(), Some(Step::Key(key)) if key == "count" || key == "ports"))
        {
            let message = format!("cannot scale group `{name}` of job `{key}`: {}", violation.message);
            return Err(Rejection::refused(message).hint(violation.hint));
        }
        let outcome = self.put_job(&record, job, Origin::Scale, actor, message, changes)?;
        // The count applies at once, and a rollback of an unfinished deployment keeps it.
        let is_open = |it: &&mut JobRecord| it.current().deployment.keeps_fallback();
        if let Some(scaled) = self.jobs.get_mut(key).filter(is_open)
            && scaled.deployment_mut().previous_counts.insert(name, count) != Some(count)
        {
            scaled.shrink_groups();
            changes.jobs.insert(key.clone());
            return Ok(self.job_written(key, true));
        }
        Ok(outcome)
    }

    /// Starts a stopped job with its current specification and the current secrets. Does nothing if the job is not stopped.
    pub(in crate::state) fn start_job(
        &mut self,
        key: &JobKey,
        actor: &str,
        changes: &mut Changes,
    ) -> ApplyResult {
        let record = self.require_job(key)?.clone();
        if !record.stopped {
            return Ok(self.job_written(key, false));
        }
        let (current, mut job) = (record.current(), record.current().job.as_ref().clone());
        self.secrets.pin(&mut job)?;
        // A new version would retry a failed one, whose fallback starts instead.
        if job != *current.job
            && (!current.deployment.has_failed() || self.secret_deployment_blocker(&record).is_none())
        {
            let message = "started with the current secrets".to_owned();
            return self.put_job(&record, job, Origin::Submit, actor.to_owned(), message, changes);
        }
        Ok(self.update_job(&record, None, Reason::Started, &format!("started again by {actor}"), changes))
    }

    /// Copies a retained version into a new version. Does nothing if the job is running with an identical
    /// specification. The steps of a stable version or a fallback have already run, and do not run again.
    pub(in crate::state) fn revert_job(
        &mut self,
        key: &JobKey,
        to: Option<JobVersion>,
        actor: String,
        changes: &mut Changes,
    ) -> ApplyResult {
        let record = self.require_job(key)?.clone();
        let Some(version) = to.map_or_else(|| record.revert_target(), |to| record.version(to)) else {
            return Err(version_not_found(&record, to));
        };
        // The handler has checked the priority, but a concurrent write may have changed the target.
        let is_scoped =
            || self.credentials.tokens.values().any(|it| it.spec.name == actor && !it.spec.scopes.is_empty());
        if version.job.priority > DEFAULT_PRIORITY && is_scoped() {
            let message =
                format!("the priority of version {} needs a token without a scope", version.version);
            return Err(Rejection::forbidden(message));
        }
        let mut job = if to.is_some() { version.job.as_ref().clone() } else { record.restored(version) };
        self.secrets.pin(&mut job)?;
        let origin = if record.is_working(version) { Origin::Revert } else { Origin::Submit };
        let message = format!("reverted to version {}", version.version);
        let outcome = self.put_job(&record, job, origin, actor, message, changes);
        let is_new = self.jobs.get(key).is_some_and(|now| now.current().version != record.current().version);
        if is_new && origin == Origin::Revert {
            self.skip_groups(key, &steps(&version.job).into_iter().map(str::to_owned).collect::<Vec<_>>());
        }
        outcome
    }

    /// Replaces all allocations of a job or of one group, rolling or all at once, with the current secrets
    /// and `pins`. Completed batch slots run again.
    pub(in crate::state) fn restart_job(
        &mut self,
        key: &JobKey,
        group: Option<&str>,
        at_once: bool,
        pins: &Pins,
        actor: String,
        changes: &mut Changes,
    ) -> ApplyResult {
        let record = self.require_running_job(key, "restart")?;
        let group = group.map(|name| restartable_group(&record, name)).transpose()?;
        let only = group.as_ref().map(|name| format!(" (group {name})")).unwrap_or_default();
        let text = format!("restarted by {actor}{only}");
        let mut job = record.current().job.as_ref().clone();
        let mut pinned = job.clone();
        images::pin(&mut pinned, pins);
        pinned.groups.retain(|name, _| group.as_ref().is_none_or(|it| it == name));
        for (name, mut spec) in pinned.groups {
            self.secrets.refresh(&key.namespace, &mut spec);
            job.groups.insert(name, spec);
        }
        let mut next = self.new_version(Some(&record), job, actor, format!("restarted{only}"));
        if group.is_some() {
            // New secrets would otherwise run the group's steps again.
            next.spec_version.clone_from(&record.current().spec_version);
        }
        let version = next.version;
        let restarted =
            next.spec_version.iter_mut().filter(|(name, _)| group.as_ref().is_none_or(|it| it == *name));
        restarted.for_each(|(_, spec_version)| *spec_version = version);
        next.at_once = at_once;
        Ok(self.update_job(&record, Some((next, Origin::Submit)), Reason::Restarted, &text, changes))
    }

    /// Pins the job to new image digests and deploys the result. Without `restart`, does nothing if no
    /// pin changed.
    pub(in crate::state) fn renew_images(
        &mut self,
        key: &JobKey,
        at_once: bool,
        pins: &Pins,
        restart: Option<images::Restart>,
        actor: String,
        changes: &mut Changes,
    ) -> ApplyResult {
        if let Some(images::Restart { group }) = restart {
            return self.restart_job(key, group.as_deref(), at_once, pins, actor, changes);
        }
        let record = self.require_job(key)?.clone();
        if record.stopped {
            return Err(job_stopped(key, "update"));
        }
        let mut job = record.current().job.as_ref().clone();
        images::pin(&mut job, pins);
        if job == *record.current().job {
            return Ok(self.job_written(key, false));
        }
        job.groups.values_mut().for_each(|group| self.secrets.refresh(&key.namespace, group));
        let text = format!("updated to the latest images by {actor}");
        let mut next = self.new_version(Some(&record), job, actor, "images updated".to_owned());
        next.at_once = at_once;
        Ok(self.update_job(&record, Some((next, Origin::Submit)), Reason::ImagesUpdated, &text, changes))
    }

    pub(in crate::state) fn require_job(&self, key: &JobKey) -> Result<&Arc<JobRecord>, Rejection> {
        self.jobs.get(key).ok_or_else(|| Rejection::not_found(format!("job `{key}` not found")))
    }

    fn require_running_job(&self, key: &JobKey, verb: &str) -> Result<Arc<JobRecord>, Rejection> {
        let record = self.require_job(key)?;
        if record.current().job.has_runs() {
            return Err(job_has_runs(key, verb));
        }
        if record.stopped { Err(job_stopped(key, verb)) } else { Ok(record.clone()) }
    }
}

pub(in crate::state) fn job_has_runs(key: &JobKey, verb: &str) -> Rejection {
    let message = format!("cannot {verb} job `{key}`, because it has a schedule or parameters");
    Rejection::refused(message).hint(format!("start a run with `minijob trigger {key}`"))
}

pub(in crate::state) fn job_stopped(key: &JobKey, verb: &str) -> Rejection {
    let message = format!("job `{key}` is stopped, so there is nothing to {verb}");
    Rejection::refused(message).hint(format!("start it with `minijob start {key}`"))
}

fn version_not_found(record: &JobRecord, version: Option<JobVersion>) -> Rejection {
    let key = &record.key;
    let retained: Vec<String> = record.versions.iter().map(|retained| retained.version.to_string()).collect();
    let problem = match version {
        Some(version) => format!("version {version} of job `{key}` not found"),
        None => format!("job `{key}` has no stable version that differs from the current one"),
    };
    Rejection::not_found(format!("{problem}; available versions: {}", retained.join(", ")))
        .hint(format!("list the versions with `minijob history {key}`"))
}

/// Resolves the group of a restart. The restart is refused if its new version would retry a failed version of
/// other groups.
fn restartable_group(record: &JobRecord, name: &str) -> Result<String, Rejection> {
    let (key, current) = (&record.key, record.current());
    let (name, deployment) = (resolve_group(&current.job, name)?, &current.deployment);
    if !deployment.is_rejected() {
        return Ok(name);
    }
    let message =
        format!("version {} of job `{key}` has failed, and a restart would retry it", current.version);
    let alloc = proto::names::alloc_name(&key.to_string(), &name, 0);
    let hint =
        format!("run `minijob revert {key}` first, or restart one allocation: `minijob restart {alloc}`");
    Err(Rejection::refused(message).hint(hint))
}

/// Resolves a group name, which may be spelled as in a compose file. An empty name selects the job's only group.
fn resolve_group(job: &Job, name: &str) -> Result<String, Rejection> {
    let names: Vec<&str> = job.groups.keys().map(String::as_str).collect();
    let hint = format!("available groups: {}", names.join(", "));
    let converted = proto::names::suggest_name(name);
    match (name, names.as_slice()) {
        ("", [only]) => Ok((*only).to_owned()),
        ("", several) => {
            let message = format!("job `{}` has {} groups: specify one", job.key, several.len());
            Err(Rejection::invalid(message).hint(hint))
        }
        _ if job.groups.contains_key(&converted) => Ok(converted),
        (name, _) => {
            let owner = job.groups.iter().find(|(_, group)| group.tasks.contains_key(&converted));
            let hint = owner.map_or(hint, |(group, _)| {
                format!("`{name}` is a task of group `{group}`; name the whole group: `{}/{group}`", job.key)
            });
            let message = format!("job `{}` has no group `{name}`", job.key);
            Err(Rejection::not_found(message).hint(hint))
        }
    }
}
