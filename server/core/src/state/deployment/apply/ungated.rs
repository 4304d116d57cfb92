//! Records the failure of a deployment that is not health-gated. Unlike other failures, it changes no allocation.

use proto::ids::{AllocId, JobKey};
use proto::model::{AllocState, RolloutFailure};

use crate::state::allocs::apply::statuses::{failed_task, last_exit};
use crate::state::deployment::{OnFailure, Transition};
use crate::state::{Alloc, Changes, State};

impl State {
    pub(super) fn fail_start(&mut self, id: AllocId) {
        let Some(alloc) = self.allocs.get(id).cloned() else { return };
        let Some(record) = self.jobs.get(&alloc.job) else { return };
        let Some(spec) = record.spec(&alloc.group) else { return };
        if record.current().deployment.is_gated() {
            return;
        }

        let limit =
            if alloc.has_started() { spec.update.healthy_deadline } else { spec.update.progress_deadline };
        let failure = self.crash_failure(&alloc).unwrap_or_else(|| self.deadline_failure(&alloc, limit));
        self.transition(&alloc.job, Transition::Fail(failure, OnFailure::Halt));
    }

    /// Describes the exit that has failed an allocation, or for which it awaits a restart.
    fn crash_failure(&self, alloc: &Alloc) -> Option<RolloutFailure> {
        if alloc.state != AllocState::Failed {
            let (task, exit) = alloc.crashes().max_by_key(|(task, _)| task.attempt)?;
            return Some(self.exit_failure(alloc, task, exit));
        }

        let (name, exit) = failed_task(alloc).or_else(|| last_exit(alloc))?;
        let task = alloc.tasks.iter().find(|task| task.name == name)?;
        Some(self.exit_failure(alloc, task, exit))
    }

    /// Forgets the failure and restarts the deadlines, so that a repeated submission gets an outcome of its own.
    pub(in crate::state) fn retry_ungated(&mut self, key: &JobKey, changes: &mut Changes) {
        if self.jobs.get(key).is_some_and(|record| record.current().deployment.is_retrying()) {
            self.transition(key, Transition::Resume);
            self.invalidate_steps(key);
            changes.jobs.insert(key.clone());
        }
    }
}
