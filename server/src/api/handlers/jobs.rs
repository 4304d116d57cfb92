//! Submits, stops, lists and shows jobs.

use std::time::Duration;

use proto::api::jobs::{GetJob, ImageUpdate, ListJobs, PutJob, PutJobFile, StopJob};
use proto::api::{Capability, EncodedJob};
use proto::error::Error;
use proto::ids::{JobKey, RequestId};
use proto::model::{DEFAULT_PRIORITY, Job};
use proto::view::{JobList, JobStatus, List, PutItem, WriteResult};
use server_core::scheduler::DataSearch;
use server_core::scheduler::check_canaries;
use server_core::state::{JobRecord, Kind};

use super::blocking::run_blocking;
use super::images::{ImageReport, pin_images};
use super::stats::add_progress;
use super::{Call, Caller, Handler, JobFile, namespaces, ownership, resolve, secrets, wait_for};
use crate::api::views;
use crate::cluster::Cluster;

/// How long the response to a submission waits for the scheduler.
const PLACEMENT_WAIT: Duration = Duration::from_secs(2);
/// Maximum size of the message that is stored with each job version.
const VERSION_MESSAGE_BYTES: usize = 4 << 10;

impl Handler for PutJob {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let result = put_job(call, self).await?;
        Ok(WriteResult { placement: Some(result.placement.unwrap_or_default()), ..result })
    }
}

/// Validates all jobs of a file, then submits them one by one.
impl Handler for PutJobFile {
    async fn handle(self, call: Call<'_>) -> Result<List<PutItem>, Error> {
        let file = JobFile {
            text: self.job_file,
            name: self.file,
            namespace: self.namespace,
            variables: self.variables,
        };
        let mut jobs = file.parse(call.caller).await?;
        // A client that names the current version knows the job that it updates.
        let replace = self.replace || self.expected_version.is_some();
        for job in &mut jobs {
            ownership::check_file(&call.cluster.snapshot(), job, replace)?;
        }

        let expected_version = self.expected_version;
        if expected_version.is_some() && jobs.len() > 1 {
            let message =
                format!("`expected_version` requires a single job, but the file has {}", jobs.len());
            return Err(Error::invalid(message));
        }
        secrets::check_exist(call.cluster, &jobs)?;
        super::ingress::check_routes(call, &jobs)?;
        let (state, submitted) = (call.cluster.snapshot(), namespaces::of_jobs(&jobs));
        jobs.iter().try_for_each(|job| namespaces::check(&state, call.caller, job, &submitted))?;
        let mut items: Vec<PutItem> = Vec::new();
        for (number, job) in jobs.into_iter().enumerate() {
            let JobKey { namespace, name } = job.key.clone();
            let request = RequestId(call.request.0.wrapping_add(number as u128));
            let images = ImageUpdate { pull: self.pull, ..ImageUpdate::default() };
            let (message, namespaces) = (self.message.clone(), submitted.clone());
            let put = PutJob { job: EncodedJob(job), expected_version, message, images, namespaces };
            match put_job(Call { request, ..call }, put).await {
                Ok(result) => items.push(PutItem { namespace, name, result }),
                Err(error) => return Err(partial_failure(&items, &name, error)),
            }
        }
        let revision = items.iter().map(|item| item.result.revision).max().unwrap_or_default();
        Ok(List { items, next: None, revision, warnings: Vec::new() })
    }
}

/// Adds the jobs that were already submitted to the error of a partially submitted file.
fn partial_failure(done: &[PutItem], name: &str, mut error: Error) -> Error {
    if !done.is_empty() {
        let line =
            |item: &PutItem| format!("job `{}` was submitted: version {}", item.name, item.result.version);
        error.details.extend(done.iter().map(line));
        error.message = format!("job `{name}`: {}", error.message);
    }
    error
}

/// Submits a job. The result includes the placement if the scheduler finishes within `PLACEMENT_WAIT`.
///
/// Submitting an unchanged job only starts it if it is stopped, and starts its ended services and steps. Its
/// images are pinned as [`pin_images`] describes.
///
/// # Errors
/// `forbidden`, `invalid` or `too_large` if the job fails validation, `conflict` if it is not at the expected
/// version, a rejection if a canary cannot be placed, or an error of [`Cluster::write`].
async fn put_job(call: Call<'_>, put: PutJob) -> Result<WriteResult, Error> {
    let Call { cluster, caller, .. } = call;
    let mut job = check_job(caller, put.job.0).await?;
    namespaces::check(&cluster.snapshot(), caller, &job, &put.namespaces)?;
    super::ingress::check_routes(call, std::slice::from_ref(&job))?;
    let max = VERSION_MESSAGE_BYTES;
    if put.message.len() > max {
        return Err(Error::too_large(format!("the message is longer than {max} bytes")));
    }
    let ImageReport { unpinned_images, image_notes } = pin_images(call, &mut job, &put.images).await?;
    let mut warnings = ownership::check(&cluster.snapshot(), &mut job)?;

    let (state, now) = (cluster.snapshot(), cluster.now());
    let job = run_blocking(caller, move || Ok(check_canaries(&state, &job, now).map(|()| job)?)).await?;
    super::role_checks::try_new(call, &job).await?;
    warnings.extend(cluster.snapshot().removed_role_checks(&job));
    let key = job.key.clone();
    let found = super::volumes::find_existing(call, &job).await?;
    warnings.extend(DataSearch::new(&cluster.snapshot(), &job).warnings());
    let kind =
        Kind::PutJob { job: Box::new(job), expected: put.expected_version, message: put.message, found };
    let result = call.write(kind).await?;
    Ok(with_placement(cluster, &key, WriteResult { unpinned_images, image_notes, warnings, ..result }).await)
}

/// Adds the placement to `result`, after waiting up to `PLACEMENT_WAIT` for the scheduler. There is none if a newer
/// version has been submitted since.
pub(super) async fn with_placement(cluster: &Cluster, key: &JobKey, mut result: WriteResult) -> WriteResult {
    let scheduled = cluster.wait_until_evaluated(key, result.revision, PLACEMENT_WAIT).await;
    let state = scheduled.unwrap_or_else(|| cluster.snapshot());
    let record = state.jobs.get(key).filter(|record| record.current().version == result.version);
    result.placement = record.map(|record| views::placement(&state, record, result.revision));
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
pub(super) fn authorize_job(caller: &Caller, job: &Job) -> Result<(), Error> {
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

/// Stops a job. With `purge`, the job is also deleted once all allocations are terminal. Stopping a stopped
/// job changes nothing.
impl Handler for StopJob {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let key = call.caller.job_key(&self.namespace, &self.name)?;
        call.write_job(&key, Kind::StopJob { key: key.clone(), purge: self.purge }).await
    }
}

/// Lists the jobs of a namespace, with unhealthy jobs first. An empty namespace means all that the caller may
/// access.
impl Handler for ListJobs {
    async fn handle(self, Call { context, cluster, caller, .. }: Call<'_>) -> Result<JobList, Error> {
        let is_listed = caller.listed(&self.namespace)?;
        let state = wait_for(cluster, self.revision, self.wait).await?;
        let mut list = views::job_list(&state, |record: &JobRecord| is_listed(&record.key), cluster.now());
        list.warnings.extend(cluster.skew().warnings());
        // The messages name tokens, which only an admin may list.
        let reached = cluster.limits().reached().filter(|_| caller.has(Capability::Admin));
        list.warnings.extend(reached.map(|limit| format!("on server {}, {limit}", context.name)));
        Ok(list)
    }
}

/// Returns the detailed status of a job, without the progress of image pulls.
///
/// # Errors
/// `forbidden`, or `not_found` with the closest name.
pub fn job_status(call: Call<'_>, namespace: &str, name: &str) -> Result<JobStatus, Error> {
    let Call { cluster, caller, .. } = call;
    caller.require(Capability::Read)?;
    let (state, key) = (cluster.snapshot(), caller.job_key(namespace, name)?);
    let record = resolve::job(&state, caller, &key)?;
    let mut status = views::job_status(&state, record, cluster.now());
    if !record.stopped {
        let job = &record.current().job;
        status.warnings.extend(views::service_collisions(&state, job, |key| caller.can_see(key)));
    }
    Ok(status)
}

impl Handler for GetJob {
    async fn handle(self, call: Call<'_>) -> Result<JobStatus, Error> {
        // Refuse a namespace outside the scope before the wait.
        call.caller.job_key(&self.namespace, &self.name)?;
        wait_for(call.cluster, self.revision, self.wait).await?;
        Ok(add_progress(call, job_status(call, &self.namespace, &self.name)?).await)
    }
}
