//! Submits jobs, one request per job. Retries reuse the request ID.

use std::collections::BTreeMap;

use proto::api::EncodedJob;
use proto::api::jobs::PutJob;
use proto::error::{Error, Kind};
use proto::ids::{JobKey, JobVersion};
use proto::model::Job;
use proto::view::{Health, WriteResult};

use super::images::{ImageUpdates, image_lines};
use super::planning::{fetch_plan, plan_one_of};
use super::print;
use super::submitted::Submitted;
use crate::api_client::{Servers, read};
use crate::commands::write_result::{interrupted_at, job_placement_lines};
use crate::output::{Line, Progress, Tone};

/// How a submission treats an existing job of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnExisting {
    Update,
    /// Require this version. 0 requires that the job does not exist.
    RequireVersion(u64),
    /// Require an identical job. Used for generated names, which must not overwrite an unrelated job.
    RequireIdentical,
}

impl OnExisting {
    fn expected_version(self) -> Option<JobVersion> {
        match self {
            Self::Update => None,
            Self::RequireVersion(version) => Some(JobVersion(version)),
            // The first attempt only creates the job. After a conflict, `put_if_identical` compares the jobs.
            Self::RequireIdentical => Some(JobVersion(0)),
        }
    }
}

/// Submits the jobs in order and prints each placement immediately. If `interrupted` completes, the outcome of the
/// current request is unknown.
///
/// # Errors
/// Stops at the first error and says what has happened to each job. Retrying is safe, because
/// resubmitting an unchanged job touches no running allocation.
pub async fn submit(
    servers: &Servers,
    jobs: &[Job],
    images: &ImageUpdates,
    on_existing: OnExisting,
    message: &str,
    interrupted: impl Future<Output = ()>,
    progress: &mut Progress,
) -> Result<Vec<Submitted>, Error> {
    let keys: Vec<JobKey> = jobs.iter().map(|job| job.key.clone()).collect();

    // A missing secret or permission, or any other rejection, must be found before the first job changes.
    check_route_conflicts(jobs)?;
    // The first job needs no plan, because nothing has changed yet if its submission is rejected.
    for job in jobs.iter().skip(1) {
        let plan = plan_one_of(servers, job, jobs, images).await;
        plan.map_err(|error| interrupted_at(error, &job.key, &keys, 0, "submitted"))?;
    }

    let mut interrupted = std::pin::pin!(interrupted);
    let mut submitted: Vec<Submitted> = Vec::new();
    for job in jobs {
        let request = PutJob {
            job: EncodedJob(job.clone()),
            expected_version: on_existing.expected_version(),
            message: message.to_owned(),
            images: images.of(&job.key),
            namespaces: images.namespaces(),
        };
        let sent = tokio::select! {
            sent = servers.send(&request) => sent,
            () = &mut interrupted => {
                Err(Error::unavailable("interrupted before a server confirmed the request").with_unknown_outcome())
            }
        };

        let written = match sent {
            Err(error) if error.kind == Kind::Conflict && on_existing == OnExisting::RequireIdentical => {
                put_if_identical(servers, job, request).await
            }
            result => result,
        };
        let written = written.map_err(|error| {
            // The error alone does not show which jobs were submitted, so print a JSON line for each job.
            if jobs.len() > 1 || error.outcome_unknown {
                // A failure to print must not replace the error of the submission.
                print::detached(&submitted, progress).ok();
                print::unfinished(&keys[submitted.len()..], &error, "not_submitted", progress);
            }
            interrupted_at(error, &job.key, &keys, submitted.len(), "submitted")
        })?;

        let submission = Submitted::new(job.key.clone(), written);
        let is_complete = job.kind.is_batch() && is_already_complete(servers, &submission).await;
        print_submission(&submission, is_complete, progress);
        warn_kept_at_zero(job, &submission, progress);
        submitted.push(submission);
    }
    Ok(submitted)
}

/// Fails if two routes of these jobs conflict. The servers plan one job at a time, so they would find the
/// conflict only after the first job has been submitted.
fn check_route_conflicts(jobs: &[Job]) -> Result<(), Error> {
    let routes: Vec<_> = jobs.iter().flat_map(|job| job.routes().map(|route| (&job.key, route))).collect();
    for (index, (job, route)) in routes.iter().enumerate() {
        for (other_job, other_route) in &routes[..index] {
            let is_conflict = other_route.shares_host(route)
                && (other_job.namespace != job.namespace || other_route.name() == route.name());
            if is_conflict {
                let message = format!(
                    "the route {} of job `{job}` conflicts with one of job `{other_job}`",
                    route.name()
                );
                let hint = "a host belongs to one namespace, and its path or a TCP port to one job";
                return Err(Error::invalid(message).hint(hint));
            }
        }
    }
    Ok(())
}

/// Resubmits a job whose name exists, provided that the definitions match. Requires the compared version, so
/// that a concurrent change is detected.
async fn put_if_identical(servers: &Servers, job: &Job, mut request: PutJob) -> Result<WriteResult, Error> {
    let plan = fetch_plan(servers, job, &ImageUpdates::default()).await?;
    if !plan.changes.is_empty() {
        let name = &job.key.name;
        let hint =
            format!("choose another name with `--name`, or pass `--name {name}` to update the existing job");
        return Err(Error::conflict(format!("job `{}` already exists", job.key)).hint(hint));
    }

    request.expected_version = Some(plan.present.unwrap_or_default());
    servers.send(&request).await
}

/// Returns whether an unchanged batch job has already completed, so that nothing will run. Returns false if
/// the status cannot be read.
async fn is_already_complete(servers: &Servers, submission: &Submitted) -> bool {
    let mut groups = submission.written.placement.iter().flat_map(|placement| placement.groups.values());
    if submission.written.changed || groups.any(|group| group.started_again) {
        return false;
    }

    let status = read::job_status(servers, &submission.key.namespace, &submission.key.name, None).await;
    status.is_ok_and(|status| {
        let summary = status.view.summary;
        summary.version == submission.written.version && summary.health == Health::Complete
    })
}

fn print_submission(submission: &Submitted, is_complete: bool, progress: &mut Progress) {
    let Submitted { key, written, .. } = submission;
    let note = if is_complete {
        format!("; the job has already completed, use `minijob restart {key}` to run it again")
    } else {
        String::new()
    };
    let action = if written.changed { "submitted" } else { "nothing changed" };
    progress.text(&format!("{key}: {action}, version {}{note}", written.version));

    if let Some(line) = unpinned_line(key, &written.unpinned_images) {
        progress.line(&line);
    }
    for line in image_lines(key, &written.image_notes) {
        progress.line(&line);
    }
    for warning in &written.warnings {
        progress.text(&format!("{key}: warning: {warning}"));
    }
    if let Some(placement) = &written.placement {
        job_placement_lines(key, placement).iter().for_each(|line| progress.line(line));
    }
}

/// Warns about each group that stays scaled to 0, because the file sets no `count`.
fn warn_kept_at_zero(job: &Job, submission: &Submitted, progress: &mut Progress) {
    let Submitted { key, written, .. } = submission;
    for (name, placed) in written.placement.iter().flat_map(|placement| &placement.groups) {
        if placed.desired == 0 && job.groups.get(name).is_some_and(|group| group.keeps_count) {
            let group = proto::names::group_name(&key.to_string(), name);
            let text = format!("{group}: stays scaled to 0; start it with `minijob scale {key}/{name} 1`");
            progress.toned(Tone::Warn, text);
        }
    }
}

/// Lists the images that could not be pinned to a digest, with the reason for the first one.
fn unpinned_line(job: &JobKey, images: &BTreeMap<String, String>) -> Option<Line> {
    let reason = images.values().next()?;
    let names: Vec<&str> = images.keys().map(String::as_str).collect();
    let predicate = if names.len() == 1 { "is not pinned to a digest" } else { "are not pinned to digests" };
    Some(Line::new(Tone::Dim, format!("{job}: {} {predicate}: {reason}", names.join(", "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_without_a_digest_are_one_line() {
        let job = JobKey::new("default", "web");
        let render = |images: &[(&str, &str)]| {
            let images =
                images.iter().map(|(image, reason)| ((*image).to_owned(), (*reason).to_owned())).collect();
            unpinned_line(&job, &images).map(|line| line.text)
        };
        assert_eq!(render(&[]), None);
        assert_eq!(render(&[("a:1", "gone")]).as_deref(), Some("web: a:1 is not pinned to a digest: gone"));
        assert_eq!(
            render(&[("a:1", "gone"), ("b", "")]).as_deref(),
            Some("web: a:1, b are not pinned to digests: gone")
        );
    }
}
