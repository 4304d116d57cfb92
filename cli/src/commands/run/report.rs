//! The outcome of a followed job, and the messages that describe it.

use proto::error::Error;
use proto::ids::JobKey;
use proto::model::{DeploymentStatus, ExitReason};
use proto::time::{Timestamp, now};
use proto::view::{DeploymentView, Health, JobStatus, WriteResult};

use crate::commands::ingress::status::describe;
use crate::commands::runs::schedule_line;
use crate::follow::{AllocFailure, Outcome};
use crate::output::{FAILURE_TAIL_LINES, Line, Progress, Tone, last_lines, until, with_due_time};

#[derive(Clone, Debug)]
pub struct Report {
    pub key: JobKey,
    /// The server's reply to the submission.
    pub written: WriteResult,
    pub result: FollowResult,
    /// The last status that was read. `None` if the timeout expired before the first one.
    pub last: Option<JobStatus>,
}

/// The reason that following a job ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FollowResult {
    Finished(Outcome),
    /// The timeout expired first.
    TimedOut,
}

impl Report {
    /// Returns whether the job is healthy, has completed, is scheduled, or waits for the promotion of its
    /// canaries.
    #[must_use]
    pub fn is_success(&self) -> bool {
        let FollowResult::Finished(outcome) = &self.result else { return false };
        matches!(
            outcome,
            Outcome::Healthy | Outcome::Complete | Outcome::Scheduled | Outcome::AwaitingPromotion
        )
    }

    /// Prints the success message, the job's routes, and a warning for each problem with a route. Prints
    /// nothing if the job did not succeed.
    pub fn print_success(&self, progress: &mut Progress) {
        if let Some(line) = self.success_line() {
            progress.line(&line);
        }
        if !self.is_success() {
            return;
        }

        let Some(status) = &self.last else { return };
        for route in &status.routes {
            progress.text(&format!("{}: {}", self.key, describe(route)));
        }

        let mut problems: Vec<_> = status.routes.iter().filter_map(|route| route.problem.as_ref()).collect();
        problems.dedup();
        for problem in problems {
            progress.toned(Tone::Warn, format!("warning: {problem}"));
        }
    }

    /// Returns the success message, or `None` if the job did not succeed.
    #[must_use]
    pub fn success_line(&self) -> Option<Line> {
        let key = &self.key;
        let version = self.written.version;
        if let Some(health) = self.remaining_problem() {
            let word = if health == Health::Failing { "failing" } else { "waiting" };
            let text =
                format!("{key}: v{version} was deployed, but the job is {word}{}", self.status_suffix());
            return Some(Line::new(Tone::Warn, text));
        }

        let text = match self.result {
            FollowResult::Finished(Outcome::Healthy) if self.can_still_fail() => format!(
                "{key}: healthy; v{version} can still fail if it crashes in the next few seconds (--wait waits for that)"
            ),
            FollowResult::Finished(Outcome::Healthy) => format!("{key}: healthy"),
            FollowResult::Finished(Outcome::Complete) => format!("{key}: complete"),
            FollowResult::Finished(Outcome::Scheduled) => {
                let job = &self.last.as_ref()?.summary;
                let text = schedule_line(key, job.runs.as_ref()?);
                if job.health.is_down() {
                    return Some(Line::new(Tone::Warn, format!("{text}\n{key}{}", self.status_suffix())));
                }
                text
            }
            FollowResult::Finished(Outcome::AwaitingPromotion) => {
                // A group that was scaled to 0 meanwhile has no canary.
                let mut groups = self.last.iter().flat_map(|status| status.deployment.groups.values());
                let state = if groups.any(|group| group.canaries > 0) {
                    format!("the canaries of v{version} are healthy")
                } else {
                    format!("v{version} has no canary left to try")
                };
                format!("{key}: {state}; continue with `minijob deployment promote {key}`")
            }
            _ => return None,
        };
        Some(Line::new(Tone::Good, text))
    }

    /// Returns whether a health-gated deployment is still running.
    fn can_still_fail(&self) -> bool {
        self.last.as_ref().is_some_and(|status| {
            status.deployment.health_gated && status.deployment.status == DeploymentStatus::Running
        })
    }

    /// Returns the job's health if a deployment has succeeded while other groups fail or cannot be placed.
    pub(super) fn remaining_problem(&self) -> Option<Health> {
        let health = self.last.as_ref()?.summary.health;
        let is_deployed = self.result == FollowResult::Finished(Outcome::Healthy);
        if is_deployed && health.is_down() { Some(health) } else { None }
    }

    pub(super) fn is_batch(&self) -> bool {
        self.last.as_ref().is_some_and(|status| status.summary.kind.is_batch())
    }

    /// Returns the error to print, or `None` if the job succeeded.
    #[must_use]
    pub fn error(&self) -> Option<Error> {
        let key = &self.key;
        let refused = |message: String, hint: String| Some(Error::refused(message).hint(hint));
        let FollowResult::Finished(outcome) = &self.result else {
            let goal = if self.is_batch() { "finish" } else { "become healthy" };
            let message = format!("{key}: timed out waiting for the job to {goal}{}", self.status_suffix());
            let hint = format!(
                "the job is still active; check it with `minijob status {key}`, or wait longer with --timeout"
            );
            return refused(message, hint);
        };

        match outcome {
            Outcome::Healthy | Outcome::Complete | Outcome::Scheduled | Outcome::AwaitingPromotion => None,
            Outcome::Failed(failure) => {
                let error = Error::refused(failure_message(failure)).hint(failure_hint(key, failure, now()));
                Some(error.details(quoted_output(&failure.tail)))
            }
            Outcome::Halted(deployment) => Some(halted_error(key, deployment)),
            Outcome::RolledBack { failed, rollback } => Some(rolled_back_error(key, failed, rollback)),
            Outcome::Stopped => refused(
                format!("{key}: the job was stopped"),
                format!("run `minijob events {key}` to see who stopped it"),
            ),
            Outcome::Superseded(version) => refused(
                format!("{key}: superseded by version {version}"),
                format!("run `minijob status {key}` to see its state"),
            ),
        }
    }

    /// Returns an error if the job has succeeded, but some copies still run an older version.
    pub(super) fn outdated_copies_error(&self) -> Option<Error> {
        let key = &self.key;
        let version = self.written.version;
        if self.result == FollowResult::Finished(Outcome::AwaitingPromotion) {
            let hint = format!("run `minijob deployment promote {key}` to replace the other copies");
            let message = format!("{key}: only the canaries run v{version}");
            return Some(Error::refused(message).hint(hint));
        }

        let mut groups = self.last.iter().flat_map(|status| status.deployment.groups.values());
        if !self.is_success() || !groups.any(|group| group.skipped > 0) {
            return None;
        }
        let message = format!("{key}: the copies on cordoned nodes do not run v{version}");
        let hint = format!("run `minijob deployment status {key}` to see the nodes, and uncordon them");
        Some(Error::refused(message).hint(hint))
    }

    /// Returns `: ` and the message of the job's last status, or an empty string if there is no message.
    fn status_suffix(&self) -> String {
        match self.last.as_ref().map(|status| &status.summary) {
            Some(job) if !job.message.is_empty() => {
                format!(": {}", with_due_time(&job.message, job.next_at, now()))
            }
            _ => String::new(),
        }
    }
}

fn quoted_output(tail: &str) -> Vec<String> {
    last_lines(tail, FAILURE_TAIL_LINES).iter().map(|line| format!("| {line}")).collect()
}

/// Returns the cause of a deployment's failure, its last output and its notes.
fn failure_details(deployment: &DeploymentView) -> Vec<String> {
    let mut details = Vec::new();
    if let Some(failure) = &deployment.failure {
        details.push(failure.message.clone());
        details.extend(quoted_output(&failure.tail));
    }
    details.extend(deployment.notes.iter().cloned());
    details
}

fn halted_error(key: &JobKey, deployment: &DeploymentView) -> Error {
    Error::refused(format!("{key}: {}", deployment.message))
        .details(failure_details(deployment))
        .hint(format!("run `minijob status {key}` to see which versions are running"))
}

/// Builds the error for a deployment that was rolled back. It repeats the last output, which the progress
/// lines have shown, so that standard error is complete by itself.
fn rolled_back_error(key: &JobKey, failed: &DeploymentView, rollback: &DeploymentView) -> Error {
    let error = Error::refused(format!("{key}: {}", failed.message));
    let mut details = failure_details(failed);

    if matches!(rollback.status, DeploymentStatus::Running | DeploymentStatus::Successful) {
        let specification =
            failed.fallback.map_or_else(String::new, |to| format!(", with the specification of v{to}"));
        details.push(format!("v{} is running{specification}", rollback.version));
        let hint = format!("run `minijob logs --all {key}` for the full output of v{}", failed.version);
        return error.details(details).hint(hint);
    }

    details.push(format!("the rollback did not finish: {}", rollback.message));
    details.extend(failure_details(rollback));
    error.details(details).hint(format!("run `minijob status {key}` to see which versions are running"))
}

/// Summarizes a failure, such as `web.0 failed on n1: exit code 7`.
fn failure_message(AllocFailure { alloc, node, message, failed_attempts, .. }: &AllocFailure) -> String {
    match failed_attempts {
        Some(1) => format!("{alloc} not healthy on {node} after 1 attempt: {message}"),
        Some(attempts) => format!("{alloc} not healthy on {node} after {attempts} attempts: {message}"),
        None => format!("{alloc} failed on {node}: {message}"),
    }
}

/// Builds the hint for a failure: the next automatic step and what the user can do.
fn failure_hint(key: &JobKey, failure: &AllocFailure, now: Timestamp) -> String {
    let mut steps = Vec::new();
    match failure.next_at {
        Some(at) => steps.push(format!("restarting {}", until(now, at))),
        None if failure.next.is_empty() => {}
        None => steps.push(with_due_time(&failure.next, failure.reschedule_at, now)),
    }

    match failure.reason {
        // A task that never started has no logs to point to.
        Some(ExitReason::StartFailed { .. }) if !steps.is_empty() => {}
        Some(ExitReason::Exit(0)) => steps.push(
            "if the task is meant to exit, make it a batch job with `type: batch` or `minijob run --batch -- CMD`"
                .to_owned(),
        ),
        _ => steps.push(format!("run `minijob logs {}` for the full output", key.qualify(&failure.alloc))),
    }
    steps.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure_with(reason: ExitReason, next: &str) -> AllocFailure {
        AllocFailure {
            reschedule_at: None,
            alloc: "web.0".into(),
            node: "n1".into(),
            message: reason.to_string(),
            failed_attempts: None,
            tail: String::new(),
            next_at: None,
            next: next.into(),
            reason: Some(reason),
        }
    }

    #[test]
    fn hint_includes_the_next_step_from_the_server() {
        let now = Timestamp(1_700_000_000_000);
        let key = JobKey::new("staging", "web");
        let missing = ExitReason::StartFailed {
            job_fault: true,
            step: "exec".into(),
            errno: 2,
            message: "/no/such".into(),
        };
        let not_retried = "not retried: fix the cause, then run `minijob restart web`";
        assert_eq!(failure_hint(&key, &failure_with(missing, not_retried), now), not_retried);
        let crashed = AllocFailure {
            reschedule_at: Some(now.plus(std::time::Duration::from_secs(6))),
            ..failure_with(ExitReason::Exit(7), "rescheduling")
        };
        let next = "rescheduling in 6s; run `minijob logs staging/web.0` for the full output";
        assert_eq!(failure_hint(&key, &crashed, now), next);
        let clean_exit = failure_hint(&key, &failure_with(ExitReason::Exit(0), ""), now);
        assert!(
            clean_exit.contains("`type: batch`") && clean_exit.contains("`minijob run --batch -- CMD`"),
            "{clean_exit}"
        );
    }

    #[test]
    fn crash_loop_is_reported_as_unhealthy_not_failed() {
        let render = |failed_attempts| {
            let failure = AllocFailure { failed_attempts, ..failure_with(ExitReason::Exit(7), "") };
            failure_message(&failure)
        };
        assert_eq!(render(Some(3)), "web.0 not healthy on n1 after 3 attempts: exit code 7");
        assert_eq!(render(Some(1)), "web.0 not healthy on n1 after 1 attempt: exit code 7");
        assert_eq!(render(None), "web.0 failed on n1: exit code 7");
    }
}
