//! Reads the outcome of a submission from the job's health and from the failures that the servers report.

use std::collections::BTreeSet;

use proto::ids::{AllocId, JobVersion};
use proto::model::{AllocState, DeploymentStatus, ExitReason, TaskExit};
use proto::time::Timestamp;
use proto::view::{AllocView, DeploymentView, DesiredState, Health, JobStatus, TaskPhaseView, TaskView};

use super::{Goal, failed_exit, format_attempt, is_slot_restarted};

/// Whether a followed job has reached an outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FollowState {
    InProgress,
    /// A failure that the next status must confirm, because the servers schedule a replacement shortly after
    /// recording a failure.
    Unconfirmed(Outcome),
    Finished(Outcome),
}

/// The final result of following a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// All desired allocations are healthy and, after a health-gated deployment, run the new version.
    Healthy,
    /// The canaries are healthy, and the deployment waits for `deployment promote`.
    AwaitingPromotion,
    /// The deployment failed or was paused, and was not rolled back.
    Halted(Box<DeploymentView>),
    /// The deployment failed, and its automatic rollback has restored the service or has halted.
    RolledBack { failed: Box<DeploymentView>, rollback: Box<DeploymentView> },
    /// A batch job completed successfully.
    Complete,
    /// A periodic or parameterized job accepts runs. Their results do not concern the submission.
    Scheduled,
    /// An allocation failed or is in a crash loop.
    Failed(Box<AllocFailure>),
    /// The job was stopped while it was being followed.
    Stopped,
    /// This newer version was submitted while the job was being followed.
    Superseded(JobVersion),
}

/// Details of a failed or crash-looping allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllocFailure {
    /// The allocation name, such as `web.api.0`.
    pub alloc: String,
    pub node: String,
    /// The cause, such as `exit code 7 (attempt 4 of 4)`.
    pub message: String,
    /// The number of failed attempts, if the task is in a crash loop and will be restarted again.
    pub failed_attempts: Option<u32>,
    /// The task's last output. May be empty.
    pub tail: String,
    /// The time of the next restart on the same node, if one is scheduled.
    pub next_at: Option<Timestamp>,
    /// The server's description of its next action. May be empty.
    pub next: String,
    /// When that action is due.
    pub reschedule_at: Option<Timestamp>,
    /// The exit reason of the task that caused the failure.
    pub reason: Option<ExitReason>,
}

/// Evaluates the job's health in a status that is at least as new as the submission. Allocations in
/// `preexisting` were already terminal at submission. `first` is true for the first status.
pub(super) fn evaluate(
    goal: &Goal,
    preexisting: &BTreeSet<AllocId>,
    first: bool,
    status: &JobStatus,
) -> FollowState {
    let summary = &status.summary;
    if summary.version > goal.version {
        return FollowState::Finished(Outcome::Superseded(summary.version));
    }
    let wait_for_completion = goal.wait_for_completion && summary.kind.is_batch();
    match summary.health {
        Health::Stopped => return FollowState::Finished(Outcome::Stopped),
        Health::Complete => return FollowState::Finished(Outcome::Complete),
        Health::Healthy if !wait_for_completion => return FollowState::Finished(Outcome::Healthy),
        Health::Waiting if lacks_only_nodes(status) => return FollowState::Finished(Outcome::Healthy),
        _ => {}
    }
    let failed = status.allocs.iter().filter(|alloc| alloc.state == AllocState::Failed);
    let newest =
        failed.clone().filter(|alloc| !preexisting.contains(&alloc.id)).max_by_key(|alloc| alloc.ended_at);
    let failed_start = status.allocs.iter().find(|alloc| status.failed_starts.contains(&alloc.id));
    if let Some(alloc) = failed_start.filter(|_| wait_for_completion || newest.is_none()) {
        return FollowState::Finished(Outcome::Failed(Box::new(start_failure(alloc))));
    }
    if wait_for_completion {
        // If the submission changed nothing, an earlier failure is the result being waited for.
        let known = failed.clone().filter(|_| !goal.changed).max_by_key(|alloc| alloc.ended_at);
        return evaluate_batch(status, newest.or(known));
    }
    if let Some(alloc) = newest {
        return FollowState::Finished(Outcome::Failed(Box::new(alloc_failure(alloc))));
    }
    // If an unchanged job is already failing, report that now instead of waiting for it to recover.
    let is_started_again = |alloc: &AllocView| {
        let waits = status.groups.get(&alloc.group).is_some_and(|group| group.waiting.is_some());
        is_slot_restarted(alloc, status) || (waits && alloc.next.is_empty())
    };
    let known = failed.filter(|alloc| !is_started_again(alloc)).max_by_key(|alloc| alloc.ended_at);
    match known.filter(|_| first && !goal.changed && summary.health == Health::Failing) {
        Some(alloc) => FollowState::Finished(Outcome::Failed(Box::new(alloc_failure(alloc)))),
        None => FollowState::InProgress,
    }
}

/// Returns whether the version is deployed, and all copies are healthy except some whose node is unavailable.
fn lacks_only_nodes(status: &JobStatus) -> bool {
    status.deployment.status == DeploymentStatus::Successful
        && status.groups.iter().all(|(name, group)| {
            // The deployment does not describe the groups that it has left unchanged.
            let has_lost = status.allocs.iter().any(|alloc| alloc.lost && alloc.group == *name);
            let unplaced = group.waiting.as_ref().filter(|_| has_lost).map_or(0, |waiting| waiting.count);
            let missing = status.deployment.groups.get(name).map_or(unplaced, |it| it.missing);
            (missing == 0 || group.healthy > 0) && group.healthy + group.complete + missing >= group.desired
        })
}

/// Evaluates a batch job that is followed to completion. A failure is final only if no replacement is running
/// or pending.
fn evaluate_batch(status: &JobStatus, newest: Option<&AllocView>) -> FollowState {
    let Some(alloc) = newest.filter(|_| status.summary.health == Health::Failing) else {
        return FollowState::InProgress;
    };
    let group = status.groups.get(&alloc.group);
    let pending = group.is_some_and(|group| group.next_at.is_some() || group.waiting.is_some());
    let live = status.allocs.iter().any(|other| !other.state.is_terminal());
    if pending || live {
        return FollowState::InProgress;
    }
    FollowState::Unconfirmed(Outcome::Failed(Box::new(alloc_failure(alloc))))
}

/// Explains why an allocation is in [`JobStatus::failed_starts`].
pub(super) fn start_failure(alloc: &AllocView) -> AllocFailure {
    let waiting = alloc.tasks.iter().filter(|task| task.phase == TaskPhaseView::Backoff);
    if let Some(task) = waiting.max_by_key(|task| task.attempt) {
        return crash_loop_failure(alloc, task);
    }

    let mut checks = alloc.tasks.iter().filter_map(|task| task.health.as_ref());
    // The deadline can also fall into the start of the next attempt.
    let crashed = alloc.tasks.iter().find(|task| failed_exit(task).is_some());
    let message = match (checks.find(|check| !check.is_passing()), crashed) {
        (Some(check), _) => format!("not healthy within `healthy_deadline`: {}", check.message),
        (None, Some(task)) => return crash_loop_failure(alloc, task),
        (None, None) => "its tasks did not start in time".to_owned(),
    };
    AllocFailure { message, reason: None, ..alloc_failure(alloc) }
}

fn crash_loop_failure(alloc: &AllocView, task: &TaskView) -> AllocFailure {
    let failure = task_failure(alloc, Some(task));
    // During backoff, the attempt number already refers to the next attempt.
    let ended = task.max_attempts.map_or(task.attempt, |_| task.restart_attempt.saturating_sub(1));
    AllocFailure { failed_attempts: Some(ended), next_at: task.next_start_at, ..failure }
}

/// Explains an allocation's failure by the task that failed first, since the other tasks are stopped as a
/// consequence.
#[must_use]
pub fn alloc_failure(alloc: &AllocView) -> AllocFailure {
    let bad = |task: &&TaskView| failed_exit(task).is_some_and(|end| end.reason != ExitReason::Stopped);
    let first = alloc.tasks.iter().filter(bad).min_by_key(|task| failed_exit(task).map(|end| end.at));
    task_failure(alloc, first)
}

fn task_failure(alloc: &AllocView, task: Option<&TaskView>) -> AllocFailure {
    // A service that exits with code 0 has also failed, because it should keep running.
    let task =
        task.or_else(|| alloc.tasks.iter().max_by_key(|task| task.last_exit.as_ref().map(|end| end.at)));
    let ended = task.and_then(|task| task.last_exit.as_ref()).filter(|_| alloc.desired == DesiredState::Run);
    let end = task.and_then(failed_exit).or(ended);
    let message = match (task, end) {
        (Some(task), Some(end)) => {
            let named = if alloc.tasks.len() > 1 { format!("{}: ", task.name) } else { String::new() };
            let has_retried = task.attempt > 1 && task.phase != TaskPhaseView::Backoff;
            let attempt =
                if has_retried { format!(" (attempt {})", format_attempt(task)) } else { String::new() };
            format!("{named}{}{attempt}", describe_exit(end))
        }
        _ => "unknown reason".to_owned(),
    };
    AllocFailure {
        alloc: alloc.name.clone(),
        node: alloc.node_name.clone(),
        message,
        failed_attempts: None,
        tail: end.map_or_else(String::new, |end| end.tail.clone()),
        next_at: None,
        next: alloc.next.clone(),
        reschedule_at: alloc.next_at,
        reason: end.map(|end| end.reason.clone()),
    }
}

fn describe_exit(end: &TaskExit) -> String {
    match end.reason.is_success() {
        true => format!("{}, but a service is expected to keep running", end.reason),
        false => end.reason.to_string(),
    }
}
