//! Job versions: history, export, plan, scale, start, restart and rollback.

use jobspec::jobfile;
use jobspec::validate::ALLOCATIONS_PER_GROUP;
use proto::api::jobs::{
    ExportJob, ImageUpdate, JobHistory, PlanJob, PlanJobFile, RestartJob, RevertJob, ScaleJob, StartJob,
};
use proto::api::{Capability, EncodedJob};
use proto::error::Error;
use proto::ids::JobKey;
use proto::view::{Export, History, List, Plan, WriteResult};
use server_core::job_diff::SENSITIVE;
use server_core::scheduler::dry_run_on;
use server_core::state::Kind;
use server_core::state::images::carry_over;
use server_core::state::passwords::unredact;

use super::blocking::run_blocking;
use super::images::{pin_images, renew_images};
use super::job_file::JobFile;
use super::jobs::{check_job, check_priority, with_placement};
use super::{Call, Caller, Handler, resolve};
use crate::api::views;

/// Lists the retained versions of a job, newest first. Only a deployer sees which keys changed.
impl Handler for JobHistory {
    async fn handle(self, Call { cluster, caller, .. }: Call<'_>) -> Result<History, Error> {
        let key = caller.job_key(&self.namespace, &self.name)?;
        let state = cluster.snapshot();
        let mut history = views::history(&state, resolve::job(&state, caller, &key)?);
        if !caller.has(Capability::Submit) {
            for version in &mut history.items {
                (version.changes, version.diff, version.changes_omitted) = (Vec::new(), Vec::new(), 0);
            }
        }
        Ok(history)
    }
}

/// Exports a job version as a job file in its full form. Defaults to the current version.
///
/// # Errors
/// `not_found` if the version is not retained.
impl Handler for ExportJob {
    async fn handle(self, Call { cluster, caller, .. }: Call<'_>) -> Result<Export, Error> {
        let key = caller.job_key(&self.namespace, &self.name)?;
        let state = cluster.snapshot();
        let record = resolve::job(&state, caller, &key)?;
        Ok(views::export(record, resolve::version(record, self.version)?))
    }
}

/// Returns an exported job file without its default values. With `hide_sensitive`, a placeholder replaces the values of
/// the variables in `sensitive_env`.
///
/// # Errors
/// `invalid` if the file cannot be parsed, or `unavailable` if its templates cannot be checked.
pub async fn shorten_export(caller: &Caller, export: Export, hide_sensitive: bool) -> Result<String, Error> {
    run_blocking(caller, move || {
        let mut job = jobfile::parse("the exported job file", &export.job_file)?.remove(0);
        let tasks = job.groups.values_mut().flat_map(|group| group.tasks.values_mut());
        for task in tasks.filter(|_| hide_sensitive) {
            let sensitive = task.env.iter_mut().filter(|(name, _)| task.sensitive_env.contains(*name));
            sensitive.for_each(|(_, value)| SENSITIVE.clone_into(value));
        }
        Ok(jobfile::brief(&job))
    })
    .await
}

/// Rolls a job back by submitting the spec of an earlier version as a new version. Changes nothing if that
/// spec is already current and running. Without `version`, selects the newest stable version whose spec differs
/// apart from counts, and keeps the current counts.
///
/// # Errors
/// `not_found` if the version is not retained, or a rejection if there is no stable version to select.
impl Handler for RevertJob {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let key = call.caller.job_key(&self.namespace, &self.name)?;
        let state = call.cluster.snapshot();
        let record = resolve::job(&state, call.caller, &key)?;
        let current = record.current().version;
        if let Some(expected) = self.expected_version.filter(|expected| *expected != current) {
            let message = format!("job `{}` is at version {current}, not {expected}", key.name);
            return Err(Error::conflict(message).hint("review the current version first"));
        }
        let mut warnings = Vec::new();
        if let Some(target) = self.version.map_or_else(|| record.revert_target(), |to| record.version(to)) {
            check_priority(call.caller, &target.job)?;
            super::role_checks::try_new(call, &target.job).await?;
            warnings = state.removed_role_checks(&target.job);
        }

        let result = change(call, key, |key| Kind::RevertJob { key, to: self.version }).await?;
        Ok(WriteResult { warnings, ..result })
    }
}

/// Changes the count of a group. `group` may be empty if the job has only one. Setting the same count changes
/// nothing.
///
/// # Errors
/// `invalid` if the count exceeds [`ALLOCATIONS_PER_GROUP`] or the group is ambiguous, `not_found` for an
/// unknown group, or `refused` if the job is stopped.
impl Handler for ScaleJob {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let Self { name, namespace, group, count } = self;
        if count > ALLOCATIONS_PER_GROUP {
            let message = format!("`count` is {count}, at most {ALLOCATIONS_PER_GROUP} are allowed");
            return Err(Error::invalid(message));
        }
        let key = call.caller.job_key(&namespace, &name)?;
        check_priority(
            call.caller,
            &resolve::job(&call.cluster.snapshot(), call.caller, &key)?.current().job,
        )?;
        change(call, key, |key| Kind::ScaleJob { key, group, count }).await
    }
}

/// Starts a stopped job with its current spec. Changes nothing if the job is not stopped.
impl Handler for StartJob {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let key = call.caller.job_key(&self.namespace, &self.name)?;
        change(call, key, |key| Kind::StartJob { key }).await
    }
}

/// Replaces all allocations of a job or of one group, one at a time or all at once. A batch job runs again.
///
/// # Errors
/// `refused` if the job is stopped.
impl Handler for RestartJob {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        if let Some(result) = renew_images(call, &self).await? {
            return Ok(result);
        }
        let key = call.caller.job_key(&self.namespace, &self.name)?;
        change(call, key, |key| Kind::RestartJob { key, group: self.group, at_once: self.at_once }).await
    }
}

/// Writes a command for a job, and returns the resulting placement.
async fn change(
    call: Call<'_>,
    key: JobKey,
    kind: impl FnOnce(JobKey) -> Kind,
) -> Result<WriteResult, Error> {
    let result = call.write_job(&key, kind(key.clone())).await?;
    Ok(with_placement(call.cluster, &key, result).await)
}

/// Returns how submitting a job would change it and where its allocations would be placed. Runs the real
/// scheduler on a copy of the state and writes nothing.
///
/// # Errors
/// Any error that submitting the job would cause.
impl Handler for PlanJob {
    async fn handle(self, call: Call<'_>) -> Result<Plan, Error> {
        let Call { cluster, caller, .. } = call;
        let mut job = check_job(caller, self.job.0).await?;
        super::namespaces::check(&cluster.snapshot(), caller, &job, &self.namespaces)?;
        super::ingress::check_routes(call, std::slice::from_ref(&job))?;

        // A client plans before it builds an image, and needs the check even if the image does not exist yet.
        let pinned = pin_images(call, &mut job, &self.images).await;
        let mut warnings = super::ownership::check(&cluster.snapshot(), &mut job)?;
        let image_notes = pinned?.image_notes;
        job.origin = None;

        let found = super::volumes::find_existing(call, &job).await?;
        let (state, now) = (cluster.snapshot(), cluster.now());
        carry_over(state.jobs.get(&job.key).map(|record| &*record.current().job), &mut job);
        let reader = caller.clone();
        run_blocking(caller, move || {
            // Restore hidden passwords as a real submission would, so that they do not appear as changes.
            let key = job.key.clone();
            let current = state.jobs.get(&key).map(|record| record.current().job.clone());
            let mut job = unredact(job, current.as_deref())?;
            server_core::state::keep_counts(&mut job, state.jobs.get(&key).map(|record| &**record));
            state.secrets.pin(&mut job)?;
            let mut outcome = dry_run_on(&state, job.clone(), found, now)?;
            let hidden = outcome.preempted.iter().filter(|(key, _)| !reader.can_see(key));
            let hidden: u32 = hidden.map(|(_, count)| count).sum();
            outcome.preempted.retain(|key, _| reader.can_see(key));
            warnings.extend(views::service_collisions(&state, &job, |key| reader.can_see(key)));
            warnings.extend(server_core::scheduler::DataSearch::new(&state, &job).warnings());
            warnings.extend(state.removed_role_checks(&job));
            let mut plan = Plan { image_notes, warnings, ..views::plan(&state, &job, &outcome) };
            plan.preempted.extend((hidden > 0).then(|| ("other jobs".to_owned(), hidden)));
            Ok(plan)
        })
        .await
    }
}

/// Plans each job of a file independently against the current state.
impl Handler for PlanJobFile {
    async fn handle(self, call: Call<'_>) -> Result<List<Plan>, Error> {
        let mut items = Vec::new();
        let file = JobFile {
            text: self.job_file,
            name: self.file,
            namespace: self.namespace,
            variables: self.variables,
        };
        let jobs = file.parse(call.caller).await?;
        let namespaces = super::namespaces::of_jobs(&jobs);
        for mut job in jobs {
            super::ownership::check_file(&call.cluster.snapshot(), &mut job, self.replace)?;
            let images = ImageUpdate { pull: self.pull, ..ImageUpdate::default() };
            let plan = PlanJob { job: EncodedJob(job), images, namespaces: namespaces.clone() };
            items.push(call.run(plan).await?);
        }
        let revision = items.iter().map(|item| item.revision).max().unwrap_or_default();
        Ok(List { items, next: None, revision, warnings: Vec::new() })
    }
}
