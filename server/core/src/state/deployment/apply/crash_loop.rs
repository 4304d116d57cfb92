//! Fails a deployment whose new version has missed its `crash_deadline`.

use proto::ids::AllocId;
use proto::model::{ExitReason, StopReason, TaskExit, TaskPhase, TaskStatus};
use proto::units::show_duration;

use crate::state::{Alloc, Changes, State, crash_deadline};

impl Alloc {
    /// Returns the tasks that wait for a restart after a crash, with their exits. A start that failed because of the
    /// node or an image registry is no crash.
    pub fn crashes(&self) -> impl Iterator<Item = (&TaskStatus, &TaskExit)> {
        let is_crash = |exit: &&TaskExit| match exit.reason {
            ExitReason::Exit(_) | ExitReason::Signal(_) | ExitReason::Oom(_) => true,
            ExitReason::Timeout | ExitReason::CheckFailed { .. } => true,
            ExitReason::StartFailed { job_fault, .. } => job_fault,
            ExitReason::Stopped | ExitReason::Lease | ExitReason::Unknown | ExitReason::Removed => false,
            ExitReason::NodeRebooted | ExitReason::DockerRestarted => false,
        };
        let waiting = self.tasks.iter().filter(|task| matches!(task.phase, TaskPhase::Backoff(_)));
        waiting.filter_map(move |task| Some((task, task.last_exit.as_ref().filter(is_crash)?)))
    }
}

impl State {
    /// Does nothing if the task has been restarted since the scheduler's decision, because that attempt may succeed.
    pub(super) fn fail_crash_loop(&mut self, id: AllocId, changes: &mut Changes) {
        let Some(alloc) = self.allocs.get(id).filter(|alloc| alloc.is_active()) else { return };
        let Some(current) = self.jobs.get(&alloc.job).map(|record| record.current()) else { return };
        let Some(limit) = crash_deadline(&current.job, &alloc.group) else { return };
        let Some((task, exit)) = alloc.crashes().max_by_key(|(task, _)| task.attempt) else { return };
        let mut failure = self.exit_failure(alloc, task, exit);
        failure.message += &format!("; still crashing after {} (`crash_deadline`)", show_duration(limit));
        let key = alloc.job.clone();
        if current.job.groups.get(&*alloc.group).is_some_and(|spec| spec.kind.is_batch()) {
            // A step that has failed halfway must not be retried without an operator.
            self.request_stop(id, StopReason::Abandoned, changes);
        }
        self.fail_deployment(&key, failure, changes);
    }
}
