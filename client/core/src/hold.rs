//! Preparation of an allocation that is on hold.
//!
//! The servers place a replacement on hold to learn whether it can start before they stop the allocation that
//! it replaces. The agent prepares the tasks while [`needs_preparation`] holds, and passes the result to
//! [`finish`]. No task starts before [`AllocLifecycle::release_hold`].

use std::collections::BTreeMap;

use proto::model::{ExitReason, Group, Lifecycle};

use crate::alloc_lifecycle::{AllocLifecycle, Hold};
use crate::task_machine::{Phase, TaskEvent, TaskState};

/// The start steps that depend on files, users or Consul keys, all of which a task can create.
const PROVIDABLE_STEPS: [&str; 6] = ["user", "env_files", "interpolate", "templates", "workdir", "exec"];

/// The reason that a task could not start if the allocation were released.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrepareFailure {
    pub task: String,
    /// An [`ExitReason::StartFailed`].
    pub reason: ExitReason,
}

#[must_use]
pub fn needs_preparation(flags: AllocLifecycle, states: &BTreeMap<String, TaskState>) -> bool {
    flags.hold == Hold::Preparing
        && !flags.stop_requested
        && !flags.node_shutdown
        && states.values().all(|state| state.phase == Phase::Waiting)
}

/// Records the result of a preparation, and returns the event to apply if it failed. A result that arrives
/// after a release or a stop is ignored. The caller persists changed flags.
#[must_use]
pub fn finish(
    flags: &mut AllocLifecycle,
    states: &BTreeMap<String, TaskState>,
    result: Result<(), PrepareFailure>,
) -> Option<(String, TaskEvent)> {
    if !needs_preparation(*flags, states) {
        return None;
    }
    if result.is_ok() {
        (flags.hold, flags.images_pulled) = (Hold::Prepared, true);
    }
    result.err().map(|PrepareFailure { task, reason }| (task, TaskEvent::PrepareFailed { reason }))
}

/// Returns whether a task that runs before `task` may remove the cause of a start failure, for example by
/// downloading the program or writing an environment file. Such a failure does not fail the preparation.
#[must_use]
pub fn earlier_task_may_fix(group: &Group, task: &str, reason: &ExitReason) -> bool {
    has_earlier_task(group, task) && is_providable(reason)
}

/// Returns whether a start has failed for lack of something that a task can create.
#[must_use]
pub fn is_providable(reason: &ExitReason) -> bool {
    matches!(reason, ExitReason::StartFailed { step, job_fault: true, .. } if PROVIDABLE_STEPS.contains(&step.as_str()))
}

/// Returns whether another task of the group runs before `task`.
#[must_use]
pub fn has_earlier_task(group: &Group, task: &str) -> bool {
    let stage = |lifecycle| match lifecycle {
        Lifecycle::Prestart { .. } => 0,
        Lifecycle::Main => 1,
        Lifecycle::Poststart { .. } => 2,
        Lifecycle::Poststop => 3,
    };
    group.tasks.get(task).is_some_and(|task| {
        !task.after.is_empty()
            || group.tasks.values().any(|other| stage(other.lifecycle) < stage(task.lifecycle))
    })
}

#[cfg(test)]
mod tests {
    use proto::ids::AllocId;
    use proto::model::{AllocState, JobType, Task};
    use proto::time::{BootTime, Timestamp};

    use super::*;
    use crate::alloc_status::alloc_state;
    use crate::lifecycle::decide;
    use crate::task_machine::{Now, TaskPolicy, step};

    const NOW: Now = Now { boot: BootTime(1), wall: Timestamp(1) };

    struct Held {
        group: Group,
        states: BTreeMap<String, TaskState>,
        flags: AllocLifecycle,
    }

    impl Held {
        fn new() -> Self {
            let cleanup = Task { lifecycle: Lifecycle::Poststop, ..Task::new("/bin/true") };
            let tasks = [("cleanup".to_owned(), cleanup), ("web".to_owned(), Task::new("/bin/true"))];
            let group = Group::new(JobType::Service, tasks);
            let states = group.tasks.keys().map(|name| (name.clone(), TaskState::default())).collect();
            Self { group, states, flags: AllocLifecycle::new(true) }
        }

        /// Applies the event and all commands that follow, and returns the state and the number of starts.
        fn settle(&mut self, event: Option<(String, TaskEvent)>) -> (AllocState, u32) {
            let next = |held: &Self| decide(&held.group, &held.states, held.flags, NOW).commands.pop();
            let mut event = event.or_else(|| next(self));
            while let Some((name, current)) = event {
                let rules = TaskPolicy::for_task(AllocId(1), &name, JobType::Service, &self.group, false);
                let (state, _) = step(self.states[&name].clone(), current, rules.unwrap(), NOW);
                self.states.insert(name, state);
                event = next(self);
            }
            let starts = self.states.values().map(|state| state.attempt).sum();
            (alloc_state(AllocState::Pending, &self.group, &self.states, self.flags), starts)
        }

        fn finish(&mut self, failing: Option<&str>) -> (AllocState, u32) {
            let failure =
                failing.map(|task| PrepareFailure { task: task.into(), reason: failed("exec", true) });
            let event = finish(&mut self.flags, &self.states, failure.map_or(Ok(()), Err));
            self.settle(event)
        }
    }

    fn failed(step: &str, job_fault: bool) -> ExitReason {
        ExitReason::StartFailed { step: step.into(), errno: 0, message: String::new(), job_fault }
    }

    #[test]
    fn tasks_start_only_after_the_release() {
        let mut held = Held::new();
        assert_eq!(held.settle(None), (AllocState::Pending, 0));
        assert_eq!(held.finish(None), (AllocState::Prepared, 0));
        assert!(!needs_preparation(held.flags, &held.states));
        assert!(needs_preparation(held.flags.after_restart(), &held.states));
        held.flags.release_hold();
        assert_eq!(held.settle(None), (AllocState::Starting, 1));
    }

    #[test]
    fn failure_of_any_task_fails_the_allocation_without_starts() {
        for task in ["web", "cleanup"] {
            let mut held = Held::new();
            assert_eq!(held.finish(Some(task)), (AllocState::Failed, 0), "{task}");
            assert_eq!(held.states[task].last_exit.as_ref().unwrap().reason, failed("exec", true));
        }
    }

    #[test]
    fn result_after_a_release_or_stop_is_ignored() {
        let mut released = Held::new();
        released.flags.release_hold();
        assert_eq!(released.finish(Some("web")), (AllocState::Starting, 1));
        let mut stopped = Held::new();
        stopped.flags.request_stop(std::time::Duration::ZERO);
        assert_eq!(stopped.finish(Some("web")), (AllocState::Stopped, 0));
    }

    #[test]
    fn earlier_task_may_provide_a_program_but_not_an_image() {
        let group = Held::new().group;
        assert!(earlier_task_may_fix(&group, "cleanup", &failed("exec", true)));
        assert!(!earlier_task_may_fix(&group, "web", &failed("exec", true)), "no task runs earlier");
        assert!(!earlier_task_may_fix(&group, "cleanup", &failed("image", true)));
        assert!(!earlier_task_may_fix(&group, "cleanup", &failed("templates", false)), "Consul is down");
    }
}
