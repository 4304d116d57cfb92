//! Follows a job by comparing successive statuses, producing progress lines and the final outcome. Does no
//! I/O.

mod changes;
mod deployment;
mod outcome;

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::{AllocId, JobVersion, Revision};
use proto::model::{AllocState, CheckResult, DeploymentStatus, TaskExit};
use proto::names::group_name;
use proto::time::Timestamp;
use proto::view::{
    AllocView, DesiredState, GroupStatus, Health, JobStatus, Placement, TaskPhaseView, TaskView, Waiting,
};

pub use outcome::{AllocFailure, FollowState, Outcome, alloc_failure};

use crate::output::{Line, Tone, until};

/// The submission that a follower waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Goal {
    /// The version that was submitted.
    pub version: JobVersion,
    /// The state revision that contains the submission. Older statuses are ignored.
    pub revision: Revision,
    /// Whether the submission changed the job. If not, existing failures are not reported as new.
    pub changed: bool,
    /// Whether to wait until a batch job finishes.
    pub wait_for_completion: bool,
    /// Whether to finish as soon as the new allocations are healthy, while the deployment still observes them.
    pub skip_min_healthy_time: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Follower {
    goal: Goal,
    /// Allocations that were already terminal at submission. Their failures are not attributed to it.
    preexisting: BTreeSet<AllocId>,
    last: Option<JobStatus>,
    /// The last known waiting reason of each group. A reason is reported only when it changes.
    waiting: BTreeMap<String, Waiting>,
    /// Whether the last status showed a failed allocation that might still be replaced.
    failure_unconfirmed: bool,
    /// Whether the deployment decides the outcome, and not the job's health.
    follows_deployment: bool,
    /// Whether the goal's deployment failed earlier, so that the health of its fallback decides the outcome.
    runs_fallback: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FollowUpdate {
    pub lines: Vec<Line>,
    pub outcome: FollowState,
}

impl Follower {
    #[must_use]
    pub fn new(goal: Goal) -> Self {
        Self { goal, ..Self::default() }
    }

    /// Records the waiting reasons from the submit response, which the caller has already printed.
    #[must_use]
    pub fn with_placement(self, placement: Option<&Placement>) -> Self {
        let groups = placement.into_iter().flat_map(|placement| &placement.groups);
        let waiting =
            groups.filter_map(|(name, group)| Some((name.clone(), group.waiting.clone()?))).collect();
        Self { waiting, ..self }
    }

    /// With `runs_fallback`, ignores the goal's failed deployment and follows the job's health.
    #[must_use]
    pub fn with_fallback(self, runs_fallback: bool) -> Self {
        Self { runs_fallback, ..self }
    }

    /// Processes the next status. A status older than the submission, from a lagging server, is ignored.
    pub fn observe(&mut self, status: JobStatus, now: Timestamp) -> FollowUpdate {
        if status.revision < self.goal.revision || status.summary.version < self.goal.version {
            return FollowUpdate { lines: Vec::new(), outcome: FollowState::InProgress };
        }
        if let Some(runs) = &status.summary.runs {
            let outcome = match status.summary.health {
                Health::Stopped => FollowState::Finished(Outcome::Stopped),
                // The leader computes the next time shortly after the submission.
                _ if runs.schedule.is_some() && runs.next_at.is_none() && self.last.is_none() => {
                    FollowState::InProgress
                }
                _ => FollowState::Finished(Outcome::Scheduled),
            };
            self.last = Some(status);
            return FollowUpdate { lines: Vec::new(), outcome };
        }
        if self.last.is_none() {
            let is_preexisting = |alloc: &&AllocView| {
                let before = || alloc.version < self.goal.version || is_slot_restarted(alloc, &status);
                alloc.state.is_terminal() && (!self.goal.changed || before())
            };
            self.preexisting = status.allocs.iter().filter(is_preexisting).map(|alloc| alloc.id).collect();
        }
        self.follows_deployment |= !self.runs_fallback && deployment::decides_outcome(&self.goal, &status);
        let evaluated = match self.follows_deployment {
            true => deployment::evaluate(&self.goal, &status),
            false => outcome::evaluate(&self.goal, &self.preexisting, self.last.is_none(), &status),
        };
        let outcome = match self.consider_other_groups(evaluated, &status) {
            FollowState::InProgress if self.sees_ungated_deployment_fail(&status) => {
                FollowState::Finished(Outcome::Halted(Box::new(status.deployment.clone())))
            }
            FollowState::Unconfirmed(outcome) if self.failure_unconfirmed => FollowState::Finished(outcome),
            other => other,
        };
        self.failure_unconfirmed = matches!(outcome, FollowState::Unconfirmed(_));
        // The caller reports the final failure in full, so it is omitted here.
        let final_failure = match &outcome {
            FollowState::Finished(Outcome::Failed(failure)) => Some(failure.alloc.as_str()),
            _ => None,
        };
        let (last, ignored) = (self.last.as_ref(), self.ignored_allocs(&status, final_failure));
        let mut lines = Vec::new();
        if self.follows_deployment {
            lines = deployment::changes(&self.goal, last, &status);
        }
        lines.extend(changes::between(last, &status, &ignored, self.follows_deployment, now));
        // After a final failure, waiting groups are only a consequence and are not reported.
        if final_failure.is_none() {
            lines.extend(changes::waiting_changes(&self.waiting, &status));
        }
        let waits =
            status.groups.iter().filter_map(|(name, group)| Some((name.clone(), group.waiting.clone()?)));
        self.waiting = waits.collect();
        self.last = Some(status);
        FollowUpdate { lines, outcome }
    }

    /// Adds what neither the deployment nor the job's health decides: the groups outside the deployment must not
    /// fail permanently or miss their deadline, and the steps must complete.
    fn consider_other_groups(&self, state: FollowState, status: &JobStatus) -> FollowState {
        let is_open = matches!(state, FollowState::InProgress | FollowState::Finished(Outcome::Healthy));
        if !is_open || status.summary.version != self.goal.version || status.summary.kind.is_batch() {
            return state;
        }

        let has_failed = |alloc: &&AllocView| {
            let is_final = status.groups.get(&alloc.group).is_some_and(|group| group.failed > 0);
            is_final && alloc.state == AllocState::Failed && !self.preexisting.contains(&alloc.id)
        };
        if let Some(alloc) = status.allocs.iter().filter(has_failed).max_by_key(|alloc| alloc.ended_at) {
            return FollowState::Finished(Outcome::Failed(Box::new(alloc_failure(alloc))));
        }

        // A service that was broken before does not fail the deployment of another one.
        let is_unrelated =
            |alloc: &AllocView| self.follows_deployment && alloc.created_at < status.deployment.started_at;
        let is_overdue =
            |alloc: &&AllocView| status.failed_starts.contains(&alloc.id) && !is_unrelated(alloc);
        if let Some(alloc) = tolerated_allocs(status).find(is_overdue) {
            return FollowState::Finished(Outcome::Failed(Box::new(outcome::start_failure(alloc))));
        }

        let is_unfinished = |group: &GroupStatus| group.step && group.complete + group.failed < group.desired;
        // With `--wait`, a first version that may crash must also last for `min_healthy_time`.
        let is_waiting =
            self.goal.wait_for_completion && status.deployment.status == DeploymentStatus::Running;
        let is_observed = |it: &GroupStatus| is_waiting && it.desired > 0 && it.crash_tolerance_ms.is_some();
        let is_open = status.groups.values().any(|group| is_unfinished(group) || is_observed(group));
        if is_open { FollowState::InProgress } else { state }
    }

    /// Returns whether a deployment without a health gate has failed since the last status. A failure from
    /// before the first status may predate the command, which can have removed its cause.
    fn sees_ungated_deployment_fail(&self, status: &JobStatus) -> bool {
        let Some(last) = &self.last else { return false };
        let deployment = &status.deployment;

        !deployment.health_gated
            && deployment.version == self.goal.version
            && last.deployment.status == DeploymentStatus::Running
            && deployment.status == DeploymentStatus::Failed
    }

    /// Returns the allocations whose changes are not reported: preexisting terminal ones, those whose failure
    /// is reported in full elsewhere and, for the first status only, those of older versions and the healthy
    /// ones of a job with several groups.
    fn ignored_allocs(&self, status: &JobStatus, final_failure: Option<&str>) -> BTreeSet<AllocId> {
        let failed_version = deployment::newly_failed(&self.goal, self.last.as_ref(), status)
            .filter(|_| self.follows_deployment);
        let is_ignored = |alloc: &&AllocView| {
            let has_exited = alloc.tasks.iter().any(|task| task.last_exit.is_some());
            let skips_older = self.last.is_none() && (self.goal.changed || self.follows_deployment);
            (skips_older && alloc.version < self.goal.version)
                || (self.last.is_none() && alloc.healthy && status.groups.len() > 1)
                || (has_exited && failed_version == Some(alloc.version))
                || final_failure == Some(&alloc.name)
        };
        let ignored = status.allocs.iter().filter(is_ignored).map(|alloc| alloc.id);
        self.preexisting.iter().copied().chain(ignored).collect()
    }

    /// Returns whether the servers will end the wait at one of their own deadlines.
    #[must_use]
    pub fn has_server_deadline(&self) -> bool {
        let Some(status) = &self.last else { return false };
        if self.follows_deployment {
            return is_deploying(status);
        }

        let is_starting = |alloc: &AllocView| is_active(alloc) && !alloc.healthy;
        status.deployment.status == DeploymentStatus::Running
            && status.summary.health != Health::Unknown
            && status.allocs.iter().any(is_starting)
    }

    /// Returns a line for each group that had no healthy allocation for a time during the followed deployment.
    #[must_use]
    pub fn downtime(&self) -> Vec<Line> {
        let Some(status) = self.last.as_ref().filter(|_| self.follows_deployment) else { return Vec::new() };
        // A rollback includes the downtime of the failed deployment, but only for the groups that it gates.
        let failed = deployment::rolled_back(status, self.goal.version).into_iter();
        let deployments = failed.chain([&status.deployment]).filter(|deployment| deployment.health_gated);
        let groups: BTreeMap<_, _> = deployments.flat_map(|deployment| &deployment.groups).collect();
        let lines = groups.into_iter().filter_map(|(name, group)| {
            let downtime = deployment::format_downtime(group)?;
            let text = format!("{}: {downtime}", group_name(&status.summary.name, name));
            Some(Line::new(if group.down { Tone::Bad } else { Tone::Warn }, text))
        });
        lines.collect()
    }

    #[must_use]
    pub fn last(&self) -> Option<&JobStatus> {
        self.last.as_ref()
    }
}

fn is_active(alloc: &AllocView) -> bool {
    !alloc.state.is_terminal() && alloc.desired == DesiredState::Run && !alloc.lost
}

/// Returns the allocations with `on_crash: restart` that no health-gated deployment watches.
fn tolerated_allocs(status: &JobStatus) -> impl Iterator<Item = &AllocView> {
    status.allocs.iter().filter(|alloc| {
        let is_deployed = is_deploying(status) && status.deployment.groups.contains_key(&alloc.group);
        let is_tolerant =
            status.groups.get(&alloc.group).is_some_and(|group| group.crash_tolerance_ms.is_some());
        is_tolerant && !is_deployed && is_active(alloc)
    })
}

fn is_deploying(status: &JobStatus) -> bool {
    status.deployment.health_gated && status.deployment.status == DeploymentStatus::Running
}

/// Returns whether the allocation's slot has a later allocation that is not a replacement, which means that
/// the job was stopped and started again.
fn is_slot_restarted(alloc: &AllocView, status: &JobStatus) -> bool {
    let slot = |other: &&AllocView| other.group == alloc.group && other.index == alloc.index;
    // IDs come from a counter, so a greater ID is a later allocation.
    status.allocs.iter().filter(slot).any(|other| other.id > alloc.id && other.replaces.is_none())
}

/// Returns one live progress line per group, with its counts and current activity or problem.
#[must_use]
pub fn live_lines(status: &JobStatus, now: Timestamp) -> Vec<Line> {
    let line = |(name, group): (&String, &GroupStatus)| {
        let counts =
            format!("{} desired, {} running, {} healthy", group.desired, group.running, group.healthy);
        let rollout = status.deployment.groups.get(name).filter(|_| is_deploying(status));
        let done = match rollout {
            _ if group.complete > 0 => format!(", {} complete", group.complete),
            Some(rollout) if rollout.canaries > 0 => {
                format!(", {} of {} canaries healthy", rollout.healthy_canaries, rollout.canaries)
            }
            Some(rollout) => format!(", {} updated", rollout.updated),
            None => String::new(),
        };
        let is_updated = rollout.is_none_or(|rollout| rollout.updated >= rollout.desired);
        let detail = group_detail(status, name, group, now);
        let tone = match (&detail, is_updated && group.healthy + group.complete >= group.desired) {
            (Some((tone, _)), _) => *tone,
            (None, true) => Tone::Good,
            (None, false) => Tone::Plain,
        };
        let detail = detail.map_or_else(String::new, |(_, text)| format!(" - {text}"));
        Line::new(tone, format!("{}  {counts}{done}{detail}", group_name(&status.summary.name, name)))
    };
    status.groups.iter().map(line).collect()
}

/// Briefly describes why a group is not healthy yet, if the reason is known.
fn group_detail(
    status: &JobStatus,
    name: &str,
    group: &GroupStatus,
    now: Timestamp,
) -> Option<(Tone, String)> {
    if let Some(waiting) = &group.waiting {
        return Some((waiting_tone(waiting), format_waiting(waiting, &waiting.count.to_string())));
    }
    let of_group = || status.allocs.iter().filter(|alloc| alloc.group == name && !alloc.state.is_terminal());
    let in_backoff =
        of_group().flat_map(|alloc| &alloc.tasks).find(|task| task.phase == TaskPhaseView::Backoff);
    if let Some((task, end)) = in_backoff.and_then(|task| Some((task, task.last_exit.as_ref()?))) {
        return Some((Tone::Bad, format!("{}{}", end.reason, format_next_attempt(task, now))));
    }
    let tasks = status.allocs.iter().filter(|alloc| alloc.group == name).flat_map(|alloc| &alloc.tasks);
    if let Some(pull) =
        tasks.filter_map(|task| task.pull).min_by_key(|pull| (pull.layers_done, pull.bytes_done))
    {
        return Some((Tone::Plain, pull.describe()));
    }
    if let Some(check) = of_group().flat_map(|alloc| &alloc.tasks).find_map(failing_check) {
        return Some((Tone::Warn, check.message.clone()));
    }
    let at = group.next_at.filter(|_| group.running < group.desired)?;
    Some((Tone::Warn, format!("rescheduling {}", until(now, at))))
}

/// Returns the result of a task's health check if it does not pass and has a message.
fn failing_check(task: &TaskView) -> Option<&CheckResult> {
    task.health.as_ref().filter(|it| !it.is_passing() && !it.message.is_empty())
}

/// Returns whether the status can change without a new revision, as when an image is pulled or a deadline passes.
#[must_use]
pub fn needs_polling(status: &JobStatus) -> bool {
    let live = status.allocs.iter().filter(|alloc| !alloc.state.is_terminal());
    let is_starting = live.flat_map(|alloc| &alloc.tasks).any(|task| task.phase == TaskPhaseView::Starting);
    is_starting || tolerated_allocs(status).any(|alloc| !alloc.healthy)
}

/// Formats the attempt number as `2 of 4`, or as `2` if attempts are unlimited.
#[must_use]
pub fn format_attempt(task: &TaskView) -> String {
    match task.max_attempts {
        Some(max) => format!("{} of {max}", task.restart_attempt),
        None => task.attempt.max(task.restart_attempt).to_string(),
    }
}

/// Formats the next restart as `; next attempt (2 of 4) in 0.9s`. Empty if no restart is scheduled.
fn format_next_attempt(task: &TaskView, now: Timestamp) -> String {
    let Some(at) = task.next_start_at else { return String::new() };
    let of =
        task.max_attempts.map_or_else(String::new, |max| format!(" ({} of {max})", task.restart_attempt));
    format!("; next attempt{of} {}", until(now, at))
}

/// Formats a waiting reason as `2 of 3 not placed: no node is up`.
fn format_waiting(waiting: &Waiting, counted: &str) -> String {
    match waiting.is_for_own_group {
        true => waiting.message.clone(),
        false => format!("{counted} not placed: {}", waiting.message()),
    }
}

/// Describes why a group with `desired` allocations waits. Waiting for another group of the job is no cause for a warning.
pub fn waiting_line(subject: &str, waiting: &Waiting, desired: u32) -> Line {
    let text = format_waiting(waiting, &format!("{} of {desired}", waiting.count));
    Line::new(waiting_tone(waiting), format!("{subject}: {text}"))
}

fn waiting_tone(waiting: &Waiting) -> Tone {
    if waiting.is_for_own_group { Tone::Plain } else { Tone::Warn }
}

/// Returns the task's last exit if it was a failure.
#[must_use]
pub fn failed_exit(task: &TaskView) -> Option<&TaskExit> {
    task.last_exit.as_ref().filter(|end| !end.reason.is_success())
}

#[cfg(test)]
mod tests;
