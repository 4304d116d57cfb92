//! Submits, stops, lists and shows jobs.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::error::{Error, Kind as ErrorKind};
use proto::ids::{JobKey, JobVersion, RequestId};
use proto::model::{DEFAULT_PRIORITY, Job};
use proto::view::{JobList, JobStatus, Placement, WriteResult};
use server_core::scheduler::check_canaries;
use server_core::state::{JobRecord, Kind, Outcome, State, images, passwords};

use super::blocking::run_blocking;
use super::images::resolve_digests;
use super::{Caller, Capability, Wait, resolve};
use crate::api::views;
use crate::cluster::Cluster;
use crate::sessions::Hub;

/// How long the response to a submission waits for the scheduler.
const PLACEMENT_WAIT: Duration = Duration::from_secs(2);
/// Maximum size of the message that is stored with each job version.
const VERSION_MESSAGE_BYTES: usize = 4 << 10;

/// A request to submit a job.
#[derive(Clone, Debug)]
pub struct PutJob {
    /// The idempotency key.
    pub request: RequestId,
    /// An empty namespace means the caller's own namespace.
    pub job: Job,
    /// Rejects the write unless the job is at this version. 0 requires that the job does not exist.
    pub expected: Option<JobVersion>,
    /// A comment that is stored with the version.
    pub message: String,
}

/// Submits a job. The result includes the placement if the scheduler finishes within `PLACEMENT_WAIT`.
///
/// Submitting an unchanged job only starts it if it is stopped, and starts its ended services and steps. New
/// images are pinned to their current digests, which takes at most `DIGEST_TIMEOUT`.
///
/// # Errors
/// `forbidden`, `invalid` or `too_large` if the job fails validation, `conflict` if it is not at the expected
/// version, a rejection if a canary cannot be placed, or an error of [`Cluster::write`].
pub async fn put_job(
    (cluster, hub): (&Cluster, &Hub),
    caller: &Caller,
    put: PutJob,
) -> Result<WriteResult, Error> {
    let mut job = check_job(caller, put.job).await?;
    let max = VERSION_MESSAGE_BYTES;
    if put.message.len() > max {
        return Err(Error::new(ErrorKind::TooLarge, format!("the message is longer than {max} bytes")));
    }
    let unpinned_images = pin_images(cluster, hub, &mut job).await;
    let (state, now) = (cluster.snapshot(), cluster.now());
    let job = run_blocking(caller, move || Ok(check_canaries(&state, &job, now).map(|()| job)?)).await?;
    let key = job.key.clone();
    let kind = Kind::PutJob { job: Box::new(job), expected: put.expected, message: put.message };
    let result = write_result(cluster.write(caller, put.request, kind).await?)?;
    Ok(with_placement(cluster, &key, WriteResult { unpinned_images, ..result }).await)
}

/// Parses and validates a job file. `file` is the name shown in errors.
///
/// # Errors
/// `invalid` with the errors of the file.
pub async fn parse_jobs(caller: &Caller, file: Option<String>, text: String) -> Result<Vec<Job>, Error> {
    let parse = move || Ok(jobspec::jobfile::parse(file.as_deref().unwrap_or("job file"), &text)?);
    run_blocking(caller, parse).await
}

/// Pins the job's new images to their current digests. Returns the images that could not be resolved, each
/// with the reason.
async fn pin_images(cluster: &Cluster, hub: &Hub, job: &mut Job) -> BTreeMap<String, String> {
    if images::all(job).is_empty() {
        return BTreeMap::new();
    }
    let state = cluster.snapshot();
    let current = state.jobs.get(&job.key).map(|record| &*record.current().job);
    let mut new = images::carry_over(current, job);
    // An exported job has its passwords hidden, so restore them for the lookup. If that fails, the write
    // reports the error.
    if let Ok(full) = passwords::unredact(job.clone(), current) {
        new = images::pinnable(&full).into_iter().filter(|(image, _)| new.contains_key(image)).collect();
    }
    let resolution = resolve_digests(cluster, hub, job, new).await;
    images::pin(job, &resolution.resolved);
    resolution.failed
}

/// Adds the placement to `result`, after waiting up to `PLACEMENT_WAIT` for the scheduler.
pub(super) async fn with_placement(cluster: &Cluster, key: &JobKey, mut result: WriteResult) -> WriteResult {
    let scheduled = cluster.wait_until_evaluated(key, result.revision, PLACEMENT_WAIT).await;
    let state = scheduled.unwrap_or_else(|| cluster.snapshot());
    result.placement = placement(&state, key, &result);
    result
}

/// Fills in the job's namespace and checks that the caller may submit it.
///
/// # Errors
/// `forbidden`, or `invalid` or `too_large` if the job fails validation.
pub async fn check_job(caller: &Caller, mut job: Job) -> Result<Job, Error> {
    caller.require(Capability::Submit)?;
    job.key.namespace = caller.namespace(&job.key.namespace)?;
    authorize_job(caller, &job)?;
    run_blocking(caller, move || match jobspec::validate::validate(&job) {
        Ok(()) => Ok(job),
        Err(invalid) => Err(invalid.into_error(&job)),
    })
    .await
}

/// Checks that the caller may submit a job, and that the job reaches no other job outside the caller's scope.
///
/// # Errors
/// `forbidden`.
pub fn authorize_job(caller: &Caller, job: &Job) -> Result<(), Error> {
    caller.require_job(Capability::Submit, &job.key)?;
    // The status of a dependent job shows the state of its dependencies.
    for other in job.groups.values().flat_map(|group| &group.depends_on).filter_map(|it| it.job.as_ref()) {
        caller.require_job(Capability::Read, &JobKey::new(&job.key.namespace, other))?;
    }
    check_priority(caller, job)
}

/// Refuses a caller with a scope if the job's priority lets it preempt jobs with the default priority.
pub(super) fn check_priority(caller: &Caller, job: &Job) -> Result<(), Error> {
    if caller.is_scoped() && job.priority > DEFAULT_PRIORITY {
        let Job { key, priority, .. } = job;
        return Err(caller.refusal(&format!(
            "to deploy job `{key}` with priority {priority}; a priority above {DEFAULT_PRIORITY} needs a token without a scope"
        )));
    }
    Ok(())
}

/// Returns the placement of the written version, or `None` if a newer version has been submitted since.
fn placement(state: &State, key: &JobKey, result: &WriteResult) -> Option<Placement> {
    let record = state.jobs.get(key).filter(|record| record.current().version == result.version)?;
    Some(views::placement(state, record, result.revision))
}

/// Stops a job. With `purge`, the job is also deleted once all allocations are terminal. Stopping a stopped
/// job changes nothing.
///
/// # Errors
/// `forbidden`, `not_found`, or an error of [`Cluster::write`].
pub async fn stop_job(
    cluster: &Cluster,
    caller: &Caller,
    request: RequestId,
    key: JobKey,
    purge: bool,
) -> Result<WriteResult, Error> {
    caller.require(Capability::Submit)?;
    let key = JobKey::new(caller.namespace(&key.namespace)?, key.name);
    let kind = Kind::StopJob { key: key.clone(), purge };
    write_job(cluster, caller, request, &key, kind).await
}

/// Writes a command for an existing job. If the job does not exist, the error suggests the closest name.
pub(super) async fn write_job(
    cluster: &Cluster,
    caller: &Caller,
    request: RequestId,
    key: &JobKey,
    kind: Kind,
) -> Result<WriteResult, Error> {
    caller.require_job(Capability::Submit, key)?;
    match cluster.write(caller, request, kind).await {
        Ok(outcome) => write_result(outcome),
        Err(error) if error.kind == ErrorKind::NotFound => {
            let state = cluster.snapshot();
            Err(resolve::job(&state, caller, key).err().unwrap_or(error))
        }
        Err(error) => Err(error),
    }
}

pub(super) fn write_result(outcome: Outcome) -> Result<WriteResult, Error> {
    match outcome {
        Outcome::Written { changed, version, revision } => {
            Ok(WriteResult { changed, version, revision, ..WriteResult::default() })
        }
        other => Err(Error::new(ErrorKind::Internal, format!("unexpected outcome of a write: {other:?}"))),
    }
}

/// Lists the jobs of a namespace, with unhealthy jobs first. An empty namespace means all that the caller may
/// access.
///
/// # Errors
/// `forbidden` without the `read` capability or access to the namespace.
pub async fn list_jobs(
    cluster: &Cluster,
    caller: &Caller,
    namespace: &str,
    wait: Wait,
) -> Result<JobList, Error> {
    let is_listed = caller.listed(namespace)?;
    let state = wait.snapshot(cluster).await;
    let mut list = views::job_list(&state, |record: &JobRecord| is_listed(&record.key), cluster.now());
    list.warnings.extend(cluster.skew().warnings());
    Ok(list)
}

/// Returns the detailed status of a job.
///
/// # Errors
/// `forbidden`, or `not_found` with the closest name.
pub async fn job_status(
    cluster: &Cluster,
    caller: &Caller,
    key: JobKey,
    wait: Wait,
) -> Result<JobStatus, Error> {
    caller.require(Capability::Read)?;
    let key = JobKey::new(caller.namespace(&key.namespace)?, key.name);
    let state = wait.snapshot(cluster).await;
    resolve::job(&state, caller, &key).map(|record| views::job_status(&state, record, cluster.now()))
}
