//! Follows a health-gated deployment and its automatic rollback.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::ids::JobVersion;
use proto::model::DeploymentStatus;
use proto::names::group_name;
use proto::view::{AllocRole, AllocView, DeploymentView, GroupDeploymentView, Health, JobStatus};

use super::{FollowState, Goal, Outcome};
use crate::output::{FAILURE_TAIL_LINES, Line, Tone, format_duration};

/// Returns the deployment of `version` if it failed and the job's current version is its rollback.
pub(super) fn rolled_back(status: &JobStatus, version: JobVersion) -> Option<&DeploymentView> {
    status.rolled_back.as_ref().filter(|failed| failed.version == version)
}

/// Returns whether a deployment decides the outcome of the submission, and not the job's health. The health
/// cannot decide it, because the old allocations keep the job healthy.
///
/// A deployment that has already succeeded says nothing about the job's present state.
pub(super) fn decides_outcome(goal: &Goal, status: &JobStatus) -> bool {
    let deployment = &status.deployment;
    if deployment.version != goal.version {
        return rolled_back(status, goal.version).is_some();
    }
    let is_past = matches!(deployment.status, DeploymentStatus::Successful | DeploymentStatus::Superseded);
    deployment.health_gated && !is_past
}

/// Evaluates a status for a submission whose deployment decides the outcome.
pub(super) fn evaluate(goal: &Goal, status: &JobStatus) -> FollowState {
    let deployment = &status.deployment;
    let failed = rolled_back(status, goal.version);
    let is_running = deployment.status == DeploymentStatus::Running;
    let may_recover = status.groups.values().all(|group| group.failed == 0);
    let outcome = match (failed, deployment.status) {
        (None, _) if deployment.version > goal.version => Outcome::Superseded(deployment.version),
        _ if status.summary.health == Health::Stopped => Outcome::Stopped,
        // A rollback that is not health-gated ends like a first deployment, when the job is healthy.
        (Some(_), _)
            if is_running
                && (deployment.health_gated || (status.summary.health != Health::Healthy && may_recover)) =>
        {
            return FollowState::InProgress;
        }
        (Some(failed), _) => {
            Outcome::RolledBack { failed: Box::new(failed.clone()), rollback: Box::new(deployment.clone()) }
        }
        (None, DeploymentStatus::Successful) => Outcome::Healthy,
        (None, DeploymentStatus::Running) if deployment.awaiting_promotion => Outcome::AwaitingPromotion,
        (None, DeploymentStatus::Running) if goal.skip_min_healthy_time && deployment.serving => {
            Outcome::Healthy
        }
        (None, DeploymentStatus::Running) => return FollowState::InProgress,
        // The job was stopped and started again between two statuses.
        (None, DeploymentStatus::Superseded) => Outcome::Stopped,
        (None, _) => Outcome::Halted(Box::new(deployment.clone())),
    };
    FollowState::Finished(outcome)
}

/// Returns the version whose deployment has failed since the status `before`.
pub(super) fn newly_failed(goal: &Goal, before: Option<&JobStatus>, after: &JobStatus) -> Option<JobVersion> {
    let is_new_rollback = before.is_none_or(|before| before.deployment.version == goal.version);
    let failed = rolled_back(after, goal.version).filter(|_| is_new_rollback).unwrap_or(&after.deployment);
    failed.failure.as_ref().map(|_| failed.version)
}

/// Returns lines for the changes to the deployment: the cause of a rollback, the progress, and new notes. The
/// caller reports a deployment that ends without success.
pub(super) fn changes(goal: &Goal, before: Option<&JobStatus>, after: &JobStatus) -> Vec<Line> {
    let (job, deployment) = (&after.summary.name, &after.deployment);
    let known = before.map(|before| &before.deployment).filter(|known| known.version == deployment.version);
    let failed = rolled_back(after, goal.version);
    let mut lines = Vec::new();
    if let Some(failure) = failed.filter(|_| known.is_none()).and_then(|failed| failed.failure.as_ref()) {
        let text = format!("{job}: v{} failed: {}", goal.version, failure.message);
        lines.push(Line::new(Tone::Bad, text).tail(&failure.tail, FAILURE_TAIL_LINES));
    }
    let is_followed = deployment.version == goal.version || failed.is_some();
    let is_running = deployment.status == DeploymentStatus::Running && !deployment.awaiting_promotion;
    if !is_followed || !(is_running || deployment.status == DeploymentStatus::Successful) {
        return lines;
    }
    if known.is_none_or(|known| known.message != deployment.message) {
        lines.push(Line::new(Tone::Plain, format!("{job}: {}", deployment.message)));
    }
    let is_new = |note: &&String| known.is_none_or(|known| !known.notes.contains(note));
    lines.extend(
        deployment.notes.iter().filter(is_new).map(|note| Line::new(Tone::Warn, format!("{job}: {note}"))),
    );
    for (name, group) in deployment.groups.iter().filter(|_| is_running) {
        let begun = slots_begun(after, name);
        if begun > before.filter(|_| known.is_some()).map_or(0, |before| slots_begun(before, name))
            && begun > group.updated as usize
        {
            let text = format!("{}: replacing {begun} of {}", group_name(job, name), group.desired);
            lines.push(Line::new(Tone::Plain, text));
        }
    }
    lines
}

/// Counts the slots of a group that have received an allocation of the current version, other than a canary.
fn slots_begun(status: &JobStatus, group: &str) -> usize {
    let is_new = |alloc: &&AllocView| {
        let is_live = alloc.role != AllocRole::Leaving && !alloc.state.is_terminal();
        is_live && !alloc.canary && alloc.group == group && alloc.version == status.deployment.version
    };
    status.allocs.iter().filter(is_new).map(|alloc| alloc.index).collect::<BTreeSet<_>>().len()
}

/// Describes how long a group had no healthy allocation during a deployment, if it had none at some time.
pub(super) fn format_downtime(group: &GroupDeploymentView) -> Option<String> {
    let time = format_duration(Duration::from_millis(group.downtime_ms));
    match (group.down, group.downtime_ms) {
        (true, _) => Some(format!("no healthy copy for {time}, and still down")),
        (false, 0) => None,
        (false, _) => Some(format!("no healthy copy for {time}")),
    }
}
