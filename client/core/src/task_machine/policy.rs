//! The rules that apply to the exits of one task.

use proto::ids::AllocId;
use proto::model::{Group, JobType, Lifecycle, Restart, RestartOn};

/// The inputs of `step` that stay fixed for one task.
#[derive(Clone, Copy, Debug)]
pub struct TaskPolicy<'a> {
    /// The allocation ID, used to seed the jitter.
    pub alloc: AllocId,
    /// The task name, used to seed the jitter.
    pub task: &'a str,
    /// Whether the task restarts after exit code 0.
    pub restart_on_success: bool,
    /// Whether the task starts again after an interruption, whatever its restart policy says.
    pub resumes: bool,
    pub restart: &'a Restart,
    /// Whether the task exceeded `max_run`, in which case a stop counts as a failure.
    pub timed_out: bool,
    pub memory_limit: Option<u64>,
}

impl<'a> TaskPolicy<'a> {
    /// Returns the policy for one task, or `None` if the group has no such task.
    ///
    /// Long-running tasks (the main tasks of a service or system job, and all sidecars) restart after exit code 0 if the
    /// restart policy applies to any exit.
    #[must_use]
    pub fn for_task(
        alloc: AllocId,
        task: &'a str,
        kind: JobType,
        group: &'a Group,
        timed_out: bool,
    ) -> Option<Self> {
        let spec = group.tasks.get(task)?;
        let lifecycle = spec.lifecycle;
        let is_long_running = lifecycle.is_sidecar() || (lifecycle == Lifecycle::Main && !kind.is_batch());
        let restart = group.restart_of(task);
        let restart_on_success = is_long_running && restart.on == RestartOn::Any;
        Some(Self {
            alloc,
            task,
            restart_on_success,
            resumes: !kind.is_batch() && lifecycle != Lifecycle::Poststop,
            restart,
            timed_out: timed_out && lifecycle == Lifecycle::Main,
            memory_limit: spec.limits.memory_bytes,
        })
    }
}
