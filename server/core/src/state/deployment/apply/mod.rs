//! Creates deployments and applies their transitions.

mod actions;
mod begin;
mod crash_loop;
mod failure;
mod replacements;
mod spec_versions;
mod ungated;

pub(in crate::state) use begin::Origin;

use proto::ids::{JobKey, NodeId};
use proto::model::{DeploymentStatus, EventKind, Liveness, Reason, RolloutFailure, Subject};

use crate::state::deployment::Transition;
use crate::state::history::events::EventDraft;
use crate::state::{
    Alloc, Blocked, Blocker, Changes, Deployment, JobRecord, Phase, PlanStep, RolloutStep, State,
};

impl State {
    /// Returns whether the job has changed since the scheduler decided on the step.
    pub(in crate::state) fn is_stale(&self, step: &PlanStep) -> bool {
        self.jobs.get(&step.job).is_none_or(|record| {
            record.current().version != step.version || record.steps_valid_from > step.seen
        })
    }

    /// Applies a rollout decision of the scheduler, unless the job has changed in a way that invalidates it.
    pub(in crate::state) fn apply_step(&mut self, step: PlanStep, changes: &mut Changes) {
        let Some(record) = self.jobs.get(&step.job) else { return };
        let deployment = &record.current().deployment;
        let (is_timed, is_blocked) = (deployment.is_timed(), deployment.is_blocked());
        changes.jobs.insert(step.job.clone());
        if record.stopped || self.is_stale(&step) {
            return;
        }
        match step.step {
            RolloutStep::HandOver(replacement) => self.hand_over(replacement, changes),
            RolloutStep::TimeOut(alloc) => self.time_out(alloc, changes),
            RolloutStep::Move(node, cause) => self.move_job(&step.job, node, cause, changes),
            RolloutStep::CompleteMove(old) => self.complete_move(&step.job, old),
            RolloutStep::FailRebalance(reason) => self.fail_rebalance(&step.job, &reason, changes),
            RolloutStep::GiveUpRun(run) => self.give_up_overdue_run(&step.job, run, changes),
            RolloutStep::Succeed => self.succeed(&step.job, changes),
            RolloutStep::FailStart(alloc) => {
                if let Some(alloc) = self.allocs.get(alloc).cloned() {
                    self.fail_start(&alloc);
                }
            }
            RolloutStep::Block(blocked) => self.block(&step.job, blocked, changes),
            RolloutStep::Unblock if is_blocked => self.unblock(&step.job, changes),
            RolloutStep::Unblock => {}
            RolloutStep::Fail(message) if !is_timed => self.fail_ungated(&step.job, message),
            RolloutStep::Promote | RolloutStep::CrashLoop(_) if !is_timed => {}
            RolloutStep::CrashLoop(alloc) => self.fail_crash_loop(alloc, changes),
            RolloutStep::Promote => self.promote(&step.job, "`auto_promote`", changes),
            RolloutStep::Fail(message) => {
                self.fail_deployment(&step.job, RolloutFailure { message, tail: String::new() }, changes);
            }
        }
    }

    fn block(&mut self, key: &JobKey, blocked: Blocked, changes: &mut Changes) {
        let reason = self.describe_blocked(key, &blocked);
        if self.transition(key, Transition::Block(blocked)) {
            let text = format!("the deployment of job `{key}` is paused: {reason}");
            let event = EventDraft::warning(EventKind::DeploymentChanged, Subject::job(key), text);
            self.record(changes, event.reason(Reason::Paused));
        }
    }

    fn unblock(&mut self, key: &JobKey, changes: &mut Changes) {
        self.transition(key, Transition::Resume);
        let text = format!("the deployment of job `{key}` continues, because it no longer waits for a node");
        let event = EventDraft::info(EventKind::DeploymentChanged, Subject::job(key), text);
        self.record(changes, event.reason(Reason::Resumed));
    }

    /// Explains why a deployment is blocked, as a sentence without a final period.
    #[must_use]
    pub fn describe_blocked(&self, key: &JobKey, blocked: &Blocked) -> String {
        let group = proto::names::group_name(&key.name, &blocked.group);
        let hold =
            self.jobs.get(key).and_then(|record| self.slot_hold(record, &blocked.group, None, self.now));
        if let Some(hold) = hold {
            return hold.message;
        }
        let cause =
            blocked.node.map_or_else(|| "no node can take it".to_owned(), |node| self.describe_outage(node));
        match blocked.blocker {
            Blocker::Quorum => format!(
                "a copy of {group} is missing because {cause}, and the other copies have volumes and may need a quorum"
            ),
            Blocker::LastCopy => format!(
                "a copy of {group} is missing because {cause}, and the last healthy copy would have to stop"
            ),
            Blocker::Placement => format!("a copy of {group} cannot be updated, because {cause}"),
            Blocker::Dependency => format!("{group} waits for a dependency, because {cause}"),
        }
    }

    /// Says why a node takes no allocations, such as `node n1 is down`.
    #[must_use]
    pub fn describe_outage(&self, id: NodeId) -> String {
        let problem = match self.nodes.get(&id) {
            None => "was removed",
            Some(node) if node.liveness == Liveness::Down => "is down",
            Some(node) if node.drain.is_some() => "is drained",
            Some(node) if !node.is_schedulable() => "is cordoned",
            Some(_) => "cannot start tasks",
        };
        format!("node {} {problem}", self.node_name(id))
    }

    pub(in crate::state) fn succeed(&mut self, key: &JobKey, changes: &mut Changes) {
        if !self.transition(key, Transition::Succeed) {
            return;
        }
        let Some(record) = self.jobs.get_mut(key) else { return };
        record.shrink_groups();
        let current = record.current().clone();
        // The alert about a failed version stays open after its own rollback.
        record.failed_version.take_if(|failed| Some(*failed) != current.deployment.rollback_of);
        if current.deployment.is_gated() {
            let text = format!("version {} of job `{key}` was deployed and is stable", current.version);
            self.record(changes, EventDraft::info(EventKind::DeploymentSucceeded, Subject::job(key), text));
        }
    }

    /// Moves the current deployment to its next phase. Returns false if `transition` does not apply.
    pub(in crate::state) fn transition(&mut self, key: &JobKey, transition: Transition) -> bool {
        let (now, Some(record)) = (self.now, self.jobs.get(key)) else { return false };
        let restarts_deadlines =
            matches!(transition, Transition::Pause | Transition::Resume | Transition::Start);
        let mut deployment = record.current().deployment.clone();
        let Some(phase) = deployment.next_phase(transition) else { return false };
        deployment.phase = phase;
        if record.stopped && deployment.phase == Phase::Ungated {
            deployment = Deployment { has_written_data: deployment.has_written_data, ..Deployment::new(now) };
        } else if deployment.status().is_active() {
            deployment.ended_at = None;
            deployment.progress_at = now;
        } else {
            self.record_outcome(record, &mut deployment);
        }
        if restarts_deadlines {
            deployment.resumed_at = now;
        }
        if let Some(record) = self.jobs.get_mut(key) {
            *record.deployment_mut() = deployment;
        }
        true
    }

    /// Stores the final progress in a deployment that has just ended.
    fn record_outcome(&self, record: &JobRecord, deployment: &mut Deployment) {
        let (now, status) = (self.now, deployment.status());
        deployment.ended_at = Some(now);
        for (name, group) in &mut deployment.groups {
            group.updated = self.updated_counts(record, name, now).0;
            if status == DeploymentStatus::Successful {
                // Unpromoted canaries would keep an old allocation that returns later from being replaced.
                group.canaries = 0;
            }
            if status != DeploymentStatus::Failed {
                group.downtime += group.down_since.take().map(|since| now.since(since)).unwrap_or_default();
            }
        }
    }

    /// Invalidates the rollout decisions that the scheduler made before the current command.
    pub(in crate::state) fn invalidate_steps(&mut self, key: &JobKey) {
        if let Some(record) = self.jobs.get_mut(key) {
            record.steps_valid_from = self.revision;
        }
    }

    /// Restarts the deadlines of all running deployments. A new leader must hear from the agents before it can
    /// tell whether a deployment is late.
    pub(in crate::state) fn restart_deadlines(&mut self) {
        for key in
            self.jobs.keys_where(|record| record.current().deployment.status() == DeploymentStatus::Running)
        {
            if let Some(deployment) = self.jobs.get_mut(&key).map(JobRecord::deployment_mut) {
                (deployment.resumed_at, deployment.progress_at) = (self.now, self.now);
            }
        }
    }

    /// Restarts the progress deadline of a health-gated deployment.
    pub(in crate::state) fn record_progress(&mut self, key: &JobKey) {
        if let Some(record) = self.jobs.get_mut(key).filter(|it| it.current().deployment.is_gated()) {
            record.deployment_mut().progress_at = self.now;
        }
    }

    /// Restarts the progress deadline after an allocation of a deployed group or of a dependency has stopped or was
    /// lost. The new version is not responsible for the time that this has taken.
    pub(in crate::state) fn record_departure(&mut self, alloc: &Alloc) {
        let Some(current) = self.jobs.get(&alloc.job).map(|record| record.current()) else { return };
        let is_deployed = current.deployment.groups.contains_key(&*alloc.group)
            || !current.job.groups.contains_key(&*alloc.group);
        let mut dependencies = current.job.groups.values().flat_map(|group| &group.depends_on);
        let is_dependency =
            dependencies.any(|it| it.job.is_none() && it.group.as_deref() == Some(&*alloc.group));

        if (is_deployed || is_dependency) && current.deployment.is_timed() {
            self.record_progress(&alloc.job);
        }
    }

    /// Records that an allocation stopped passing its checks, was lost or is being stopped. `before` is its earlier state.
    pub(in crate::state) fn record_regression(&mut self, before: &Alloc) {
        let (now, Some(record)) = (self.now, self.jobs.get(&before.job)) else { return };
        let spec = record.spec(&before.group);
        let passed = before.passing_since.map(|since| now.since(since));
        // An allocation that was available gets a new deadline to recover. One that only flaps does not.
        if spec.zip(passed).is_some_and(|(spec, passed)| passed >= spec.update.min_healthy_time) {
            if let Some(alloc) = self.allocs.get_mut(before.id) {
                alloc.awaited_since = now;
            }
            if before.is_canary() {
                self.record_progress(&before.job);
            }
        }
        self.invalidate_steps(&before.job);
    }

    /// Starts or ends a period of downtime in the deployment. Call it when an allocation of the group starts or
    /// stops serving.
    pub(in crate::state) fn track_downtime(&mut self, key: &JobKey, group: &str) {
        let (now, Some(record)) = (self.now, self.jobs.get(key)) else { return };
        let deployment = &record.current().deployment;
        let is_tracked = deployment.status().is_active() || deployment.status() == DeploymentStatus::Failed;
        let progress = deployment.groups.get(group).filter(|it| is_tracked && it.healthy_at_start > 0);
        let Some(progress) = progress else { return };
        let is_wanted = !record.stopped && record.spec(group).is_some_and(|spec| spec.count > 0);
        let is_down = is_wanted && !self.active_allocs(record, group).any(Alloc::is_passing);
        if is_down == progress.down_since.is_some() {
            return;
        }
        if let Some(progress) =
            self.jobs.get_mut(key).and_then(|it| it.deployment_mut().groups.get_mut(group))
        {
            progress.downtime += progress.down_since.map(|since| now.since(since)).unwrap_or_default();
            progress.down_since = is_down.then_some(now);
        }
    }

    /// Lets a slot receive the new version from now on, because the deployment has replaced its allocation.
    pub(in crate::state) fn open_slot(&mut self, alloc: &Alloc) {
        self.record_progress(&alloc.job);
        if let Some(record) = self.jobs.get_mut(&alloc.job)
            && record.current().deployment.keeps_fallback()
            && let Some(progress) = record.deployment_mut().groups.get_mut(&*alloc.group)
        {
            progress.slots.insert(alloc.index, None);
        }
    }
}
