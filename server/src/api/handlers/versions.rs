//! Job versions: history, export, plan, scale, start, restart and rollback.

use jobspec::jobfile;
use jobspec::validate::ALLOCATIONS_PER_GROUP;
use proto::error::{Error, Kind as ErrorKind};
use proto::ids::{JobKey, JobVersion, RequestId};
use proto::model::Job;
use proto::view::{Export, History, Plan, WriteResult};
use server_core::job_diff::SENSITIVE;
use server_core::scheduler::dry_run;
use server_core::state::Kind;
use server_core::state::images::carry_over;
use server_core::state::passwords::unredact;

use super::blocking::run_blocking;
use super::jobs::{check_job, check_priority, with_placement, write_job};
use super::{Caller, Capability, resolve};
use crate::api::views;
use crate::cluster::Cluster;

/// Lists the retained versions of a job, newest first. Only a deployer sees which keys changed.
///
/// # Errors
/// `forbidden`, or `not_found` with the closest name.
pub fn job_history(cluster: &Cluster, caller: &Caller, key: &JobKey) -> Result<History, Error> {
    caller.require(Capability::Read)?;
    let key = resolve_key(caller, key)?;
    let state = cluster.snapshot();
    let mut history = views::history(&state, resolve::job(&state, caller, &key)?);
    if !caller.has(Capability::Submit) {
        for version in &mut history.items {
            (version.changes, version.diff, version.changes_omitted) = (Vec::new(), Vec::new(), 0);
        }
    }
    Ok(history)
}

/// Exports a job version as a job file in its full form. Defaults to the current version.
///
/// # Errors
/// `forbidden`, or `not_found` if the job does not exist or the version is not retained.
pub fn export_job(
    cluster: &Cluster,
    caller: &Caller,
    key: &JobKey,
    version: Option<JobVersion>,
) -> Result<Export, Error> {
    // A job definition may hold passwords.
    caller.require(Capability::Submit)?;
    let key = resolve_key(caller, key)?;
    let state = cluster.snapshot();
    let record = resolve::job(&state, caller, &key)?;
    Ok(views::export(record, resolve::version(record, version)?))
}

/// Returns an exported job file without its default values. With `hide_sensitive`, a placeholder replaces the values of
/// the variables in `sensitive_env`.
///
/// # Errors
/// `invalid` if the file cannot be parsed, or `unavailable` if its templates cannot be checked.
pub async fn shorten_export(caller: &Caller, export: Export, hide_sensitive: bool) -> Result<String, Error> {
    run_blocking(caller, move || {
        let mut job = jobfile::parse("the exported job file", &export.job_file)?.remove(0);
        for task in
            job.groups.values_mut().flat_map(|group| group.tasks.values_mut()).filter(|_| hide_sensitive)
        {
            let sensitive = task.env.iter_mut().filter(|(name, _)| task.sensitive_env.contains(*name));
            sensitive.for_each(|(_, value)| SENSITIVE.clone_into(value));
        }
        Ok(jobfile::brief(&job))
    })
    .await
}

/// Rolls a job back by submitting the spec of an earlier version as a new version. Changes nothing if that
/// spec is already current and running. Without `to`, selects the newest stable version whose spec differs
/// apart from counts, and keeps the current counts.
///
/// # Errors
/// `forbidden`, `not_found` if the job does not exist or the version is not retained, a rejection if there is
/// no stable version to select, or an error of [`Cluster::write`].
pub async fn revert_job(
    cluster: &Cluster,
    caller: &Caller,
    request: RequestId,
    key: &JobKey,
    to: Option<JobVersion>,
) -> Result<WriteResult, Error> {
    let state = cluster.snapshot();
    let record = resolve::job(&state, caller, &resolve_key(caller, key)?)?;
    if let Some(target) = to.map_or_else(|| record.revert_target(), |to| record.version(to)) {
        check_priority(caller, &target.job)?;
    }
    change(cluster, caller, request, key, |key| Kind::RevertJob { key, to }).await
}

/// Changes the count of a group. `group` may be empty if the job has only one. Setting the same count changes
/// nothing.
///
/// # Errors
/// `forbidden`, `invalid` if the count exceeds [`ALLOCATIONS_PER_GROUP`] or the group is ambiguous,
/// `not_found` for an unknown job or group, `refused` if the job is stopped, or an error of
/// [`Cluster::write`].
pub async fn scale_job(
    cluster: &Cluster,
    caller: &Caller,
    request: RequestId,
    key: &JobKey,
    group: &str,
    count: u32,
) -> Result<WriteResult, Error> {
    caller.require(Capability::Submit)?;
    if count > ALLOCATIONS_PER_GROUP {
        let message = format!("`count` is {count}, at most {ALLOCATIONS_PER_GROUP} are allowed");
        return Err(Error::new(ErrorKind::Invalid, message));
    }
    check_priority(
        caller,
        &resolve::job(&cluster.snapshot(), caller, &resolve_key(caller, key)?)?.current().job,
    )?;
    let group = group.to_owned();
    change(cluster, caller, request, key, |key| Kind::ScaleJob { key, group, count }).await
}

/// Starts a stopped job with its current spec. Changes nothing if the job is not stopped.
///
/// # Errors
/// `forbidden`, `not_found`, or an error of [`Cluster::write`].
pub async fn start_job(
    cluster: &Cluster,
    caller: &Caller,
    request: RequestId,
    key: &JobKey,
) -> Result<WriteResult, Error> {
    change(cluster, caller, request, key, |key| Kind::StartJob { key }).await
}

/// Replaces all allocations of a job or of one group, one at a time or all at once. A batch job runs again.
///
/// # Errors
/// `forbidden`, `not_found`, `refused` if the job is stopped, or an error of [`Cluster::write`].
pub async fn restart_job(
    cluster: &Cluster,
    caller: &Caller,
    request: RequestId,
    key: &JobKey,
    group: Option<String>,
    at_once: bool,
) -> Result<WriteResult, Error> {
    change(cluster, caller, request, key, |key| Kind::RestartJob { key, group, at_once }).await
}

async fn change(
    cluster: &Cluster,
    caller: &Caller,
    request: RequestId,
    key: &JobKey,
    kind: impl FnOnce(JobKey) -> Kind,
) -> Result<WriteResult, Error> {
    caller.require(Capability::Submit)?;
    let key = resolve_key(caller, key)?;
    let result = write_job(cluster, caller, request, &key, kind(key.clone())).await?;
    Ok(with_placement(cluster, &key, result).await)
}

/// Returns how submitting a job would change it and where its allocations would be placed. Runs the real
/// scheduler on a copy of the state and writes nothing.
///
/// # Errors
/// Any error that submitting the job would cause.
pub async fn plan_job(cluster: &Cluster, caller: &Caller, job: Job) -> Result<Plan, Error> {
    let mut job = check_job(caller, job).await?;
    let (state, now) = (cluster.snapshot(), cluster.now());
    carry_over(state.jobs.get(&job.key).map(|record| &*record.current().job), &mut job);
    let reader = caller.clone();
    run_blocking(caller, move || {
        // Restore hidden passwords as a real submission would, so that they do not appear as changes.
        let current = state.jobs.get(&job.key).map(|record| record.current().job.clone());
        let mut job = unredact(job, current.as_deref())?;
        state.secrets.pin(&mut job)?;
        let mut outcome = dry_run(&state, job.clone(), now)?;
        let hidden: u32 =
            outcome.preempted.iter().filter(|(key, _)| !reader.can_see(key)).map(|(_, count)| count).sum();
        outcome.preempted.retain(|key, _| reader.can_see(key));
        let mut plan = views::plan(&state, &job, &outcome);
        plan.preempted.extend((hidden > 0).then(|| ("other jobs".to_owned(), hidden)));
        Ok(plan)
    })
    .await
}

pub(super) fn resolve_key(caller: &Caller, key: &JobKey) -> Result<JobKey, Error> {
    Ok(JobKey::new(caller.namespace(&key.namespace)?, &key.name))
}
