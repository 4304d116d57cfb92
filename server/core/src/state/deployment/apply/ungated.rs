//! Records the failure of a deployment that is not health-gated. Unlike other failures, it changes no allocation.

use proto::ids::JobKey;
use proto::model::{AllocState, Desired, RolloutFailure, TaskPhase};

use crate::state::allocs::apply::statuses::{failed_task, last_exit};
use crate::state::deployment::{OnFailure, Transition};
use crate::state::{Alloc, Changes, Phase, State};

impl Alloc {
    /// Returns whether the allocation has failed, and neither a stop nor the loss of its node is the cause.
    #[must_use]
    pub fn has_failed_by_itself(&self) -> bool {
        self.state == AllocState::Failed
            && self.desired == Desired::Run
            && !self.lost
            && !self.is_fenced_off()
    }
}

impl State {
    pub(super) fn fail_start(&mut self, alloc: &Alloc) {
        let Some(record) = self.jobs.get(&alloc.job) else { return };
        let Some(spec) = record.spec(&alloc.group) else { return };
        if !record.current().is_judged_by(alloc) {
            return;
        }

        let limit = if alloc.first_ran_at.is_some() {
            spec.update.healthy_deadline
        } else {
            spec.update.progress_deadline
        };
        let failure = self.crash_failure(alloc).unwrap_or_else(|| self.deadline_failure(alloc, limit));
        self.transition(&alloc.job, Transition::Fail(failure, OnFailure::Halt));
    }

    /// Fails the deployment for a cause that concerns no single allocation.
    pub(super) fn fail_ungated(&mut self, key: &JobKey, message: String) {
        if self.jobs.get(key).is_some_and(|record| record.current().deployment.phase == Phase::Ungated) {
            let failure = RolloutFailure { message, tail: String::new() };
            self.transition(key, Transition::Fail(failure, OnFailure::Halt));
        }
    }

    /// Describes the exit that has failed an allocation, or for which it awaits a restart.
    fn crash_failure(&self, alloc: &Alloc) -> Option<RolloutFailure> {
        if alloc.state != AllocState::Failed {
            let waiting = alloc.tasks.iter().filter(|task| matches!(task.phase, TaskPhase::Backoff(_)));
            let task = waiting.max_by_key(|task| task.attempt)?;
            return Some(self.exit_failure(alloc, task, task.last_exit.as_ref()?));
        }

        let (name, exit) = failed_task(alloc).or_else(|| last_exit(alloc))?;
        let task = alloc.tasks.iter().find(|task| task.name == name)?;
        Some(self.exit_failure(alloc, task, exit))
    }

    /// Forgets the failure and restarts the deadlines, so that a new attempt by a user gets an outcome of its own.
    pub(in crate::state) fn retry_ungated(&mut self, key: &JobKey, changes: &mut Changes) {
        if self.jobs.get(key).is_some_and(|record| record.current().deployment.is_retrying()) {
            self.transition(key, Transition::Resume);
            self.invalidate_steps(key);
            changes.jobs.insert(key.clone());
        }
    }
}
