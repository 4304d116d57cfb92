//! Start and stop order of the tasks in an allocation.
//!
//! ```text
//! prestart tasks run to completion, prestart sidecars start
//!     -> main tasks                              concurrently, each once its dependencies are met
//!         -> poststart tasks and sidecars        once every main task has started
//!     main tasks and one-shot hooks have exited or were stopped
//!         -> sidecars are stopped
//!             -> poststop tasks                  with a deadline, so they cannot block a stop
//! ```
//!
//! The decision depends only on the task states, so it is the same after an agent crash at any point. It runs
//! before every event, so a stopping allocation starts no more tasks. The exception is
//! [`TaskEvent::Started`]; see [`comes_first`].
//!
//! An allocation stops when the servers request it, when it exceeds its run time, when a task other than a
//! poststop task fails permanently, or when a critical task exits permanently. A task that is allowed to fail
//! alone affects no other task. An allocation also stops when the node shuts down, but poststop tasks do not
//! run in that case.
//!
//! After a reboot, the order begins again, because a reboot may undo the work of a hook. Completed prestart and
//! poststart tasks run again if a main task does. A completed main task never runs again.
//!
//! No task starts while the allocation is on hold; see [`crate::hold`].

use std::collections::BTreeMap;
use std::time::Duration;

use proto::model::{After, Condition, ExitReason, Group, Lifecycle, Task};
use proto::time::{BootTime, Timestamp};

use crate::alloc_lifecycle::{AllocLifecycle, Hold};
use crate::task_machine::{Now, Outcome, Phase, TaskEvent, TaskState};

/// How long poststop tasks may run after all other tasks have ended, in addition to their `stop_timeout`.
/// Stops, drains and replacements wait for them.
const POSTSTOP_MAX: Duration = Duration::from_secs(300);

/// How long a task must run before other tasks treat it as healthy. Servers use the same time for
/// allocations.
pub(crate) const HEALTHY_AFTER: Duration = Duration::from_secs(1);

/// The tasks to start or stop now, and the updated lifecycle flags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The updated flags. Persist them together with the commands, or alone if only the flags changed.
    pub flags: AllocLifecycle,
    /// [`TaskEvent::Start`], [`TaskEvent::Stop`] and [`TaskEvent::Requeue`] events, sorted by task name. A
    /// task never receives the same command twice in one boot.
    pub commands: Vec<(String, TaskEvent)>,
    /// When to decide again if no event arrives first.
    pub wake_at: Option<BootTime>,
}

/// Decides which tasks to start and stop. Calling it again after applying the commands returns no further
/// commands.
#[must_use]
pub fn decide(
    group: &Group,
    states: &BTreeMap<String, TaskState>,
    flags: AllocLifecycle,
    now: Now,
) -> Decision {
    let tasks = Tasks { group, states };
    let mut flags = flags;
    let must_end = tasks.must_end(flags);
    if flags.rebooted && !must_end {
        let commands = tasks.requeue_after_reboot();
        if !commands.is_empty() {
            return Decision { flags, commands, wake_at: None };
        }
    }
    flags.rebooted &= !must_end && tasks.awaits_exit_from_earlier_boot();
    let mut wake_at = None;
    if let Some(until) = run_deadline(&tasks, &mut flags, now)
        && !must_end
        && !tasks.main_have_ended()
    {
        flags.timed_out = now.boot >= until;
        wake_at = (!flags.timed_out).then_some(until);
    }
    let has_poststop = group.tasks.values().any(|task| task.lifecycle == Lifecycle::Poststop);
    if has_poststop && tasks.all_ended(|task| task.lifecycle != Lifecycle::Poststop) {
        flags.poststop_since.get_or_insert(now.boot);
    }
    let stage = Stage::new(&tasks, flags);
    let mut commands = Vec::new();
    for (name, task, state) in tasks.iter() {
        let deadline = flags.poststop_since.filter(|_| task.lifecycle == Lifecycle::Poststop);
        let deadline = deadline.map(|since| since.plus(task.stop_timeout).plus(POSTSTOP_MAX));
        match state.phase {
            Phase::Ended(_) => continue,
            Phase::Stopping if state.check_failure.is_none() => continue,
            _ if deadline.is_some_and(|at| now.boot >= at) => commands.push((name.clone(), TaskEvent::Stop)),
            Phase::Waiting => {
                let command = stage.command_for_waiting(task.lifecycle);
                let wait = if command == Some(TaskEvent::Start) {
                    tasks.dependency_wait(task, now)
                } else {
                    Wait::No
                };
                if let Wait::Until(at) = wait {
                    wake_at = wake_at.into_iter().chain([at]).min();
                }
                commands.extend(command.filter(|_| wait == Wait::No).map(|command| (name.clone(), command)));
            }
            phase if stage.must_stop(task.lifecycle, phase) => commands.push((name.clone(), TaskEvent::Stop)),
            _ => {}
        }
        wake_at = wake_at.into_iter().chain(deadline.filter(|at| now.boot < *at)).min();
    }
    Decision { flags, commands, wake_at }
}

/// Returns whether the event must be applied before deciding which tasks start and stop.
///
/// This holds for `Started`, which cannot itself start an attempt. Successful starts are not persisted, so a
/// restarted agent would otherwise treat a long-running task as still starting.
#[must_use]
pub const fn comes_first(event: &TaskEvent) -> bool {
    matches!(event, TaskEvent::Started { .. })
}

/// Returns whether all tasks of the allocation have ended permanently.
#[must_use]
pub fn has_ended(states: &BTreeMap<String, TaskState>) -> bool {
    states.values().all(|state| matches!(state.phase, Phase::Ended(_)))
}

#[allow(clippy::struct_excessive_bools, reason = "each is one condition of the module's diagram")]
struct Stage {
    must_end: bool,
    on_hold: bool,
    node_shutdown: bool,
    /// All prestart tasks have completed and all prestart sidecars have started.
    prestart_done: bool,
    main_have_started: bool,
    /// Only sidecars and poststop tasks remain.
    work_has_ended: bool,
    only_poststop_left: bool,
    /// Whether a task other than a poststop task was ever attempted, so that cleanup may be needed.
    any_attempted: bool,
}

impl Stage {
    fn new(tasks: &Tasks<'_>, flags: AllocLifecycle) -> Self {
        let prestart_done = tasks.iter().all(|(_, task, state)| match task.lifecycle {
            Lifecycle::Prestart { sidecar: false } => state.phase == Phase::Ended(Outcome::Complete),
            Lifecycle::Prestart { sidecar: true } => state.has_started(),
            _ => true,
        });
        let is_poststop = |task: &Task| task.lifecycle == Lifecycle::Poststop;
        Self {
            must_end: tasks.must_end(flags),
            on_hold: flags.hold != Hold::None || flags.rebooted,
            node_shutdown: flags.node_shutdown,
            prestart_done,
            main_have_started: tasks.main_have_started(),
            work_has_ended: tasks.all_ended(|task| !is_poststop(task) && !task.lifecycle.is_sidecar()),
            only_poststop_left: tasks.all_ended(|task| !is_poststop(task)),
            any_attempted: tasks.iter().any(|(_, task, state)| !is_poststop(task) && state.attempt > 0),
        }
    }

    /// Returns the command for a waiting task, or `None` if it keeps waiting.
    fn command_for_waiting(&self, lifecycle: Lifecycle) -> Option<TaskEvent> {
        let starts = match lifecycle {
            Lifecycle::Poststop if !self.only_poststop_left || self.node_shutdown => return None,
            Lifecycle::Poststop => {
                return Some(if self.any_attempted { TaskEvent::Start } else { TaskEvent::Stop });
            }
            _ if self.must_end => return Some(TaskEvent::Stop),
            _ if self.on_hold => false,
            _ if lifecycle.is_sidecar() && self.work_has_ended => return Some(TaskEvent::Stop),
            Lifecycle::Prestart { .. } => true,
            Lifecycle::Main => self.prestart_done,
            Lifecycle::Poststart { .. } => self.main_have_started,
        };
        starts.then_some(TaskEvent::Start)
    }

    /// Returns whether a task that is past `Waiting` must stop.
    fn must_stop(&self, lifecycle: Lifecycle, phase: Phase) -> bool {
        match lifecycle {
            Lifecycle::Poststop => self.node_shutdown,
            // Once the allocation must end, a sidecar that is not running is stopped at once instead of
            // restarted.
            _ if lifecycle.is_sidecar() => self.work_has_ended || (self.must_end && phase != Phase::Running),
            _ => self.must_end,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Wait {
    No,
    /// The dependencies will be met at this time unless an event intervenes.
    Until(BootTime),
    /// The task must wait for an event.
    Indefinite,
}

#[derive(Clone, Copy)]
pub(super) struct Tasks<'a> {
    pub(super) group: &'a Group,
    pub(super) states: &'a BTreeMap<String, TaskState>,
}

impl<'a> Tasks<'a> {
    pub(super) fn iter(self) -> impl Iterator<Item = (&'a String, &'a Task, &'a TaskState)> {
        let tasks = &self.group.tasks;
        self.states.iter().filter_map(move |(name, state)| Some((name, &**tasks.get(name)?, state)))
    }

    pub(super) fn main(self) -> impl Iterator<Item = &'a TaskState> {
        self.iter().filter(|(_, task, _)| task.lifecycle == Lifecycle::Main).map(|(_, _, state)| state)
    }

    pub(super) fn main_have_started(self) -> bool {
        self.main().all(TaskState::has_started)
    }

    pub(super) fn main_have_ended(self) -> bool {
        self.all_ended(|task| task.lifecycle == Lifecycle::Main)
    }

    fn all_ended(self, of: impl Fn(&Task) -> bool) -> bool {
        self.iter().all(|(_, task, state)| !of(task) || matches!(state.phase, Phase::Ended(_)))
    }

    /// Returns the longest wait among the task's `after` dependencies, or [`Wait::No`] if all are met.
    fn dependency_wait(self, task: &Task, now: Now) -> Wait {
        let wait_for = |after: &After| {
            let Some(state) = self.states.get(&after.task) else { return Wait::No };
            let is_met = match after.condition {
                Condition::Started => state.has_started(),
                Condition::Completed => state.phase == Phase::Ended(Outcome::Complete),
                Condition::Healthy if state.phase != Phase::Running => {
                    state.phase == Phase::Ended(Outcome::Complete)
                }
                Condition::Healthy => match (&state.health, state.started_at) {
                    (Some(health), _) => health.is_passing(),
                    // The wall clock was set back, so the start time does not say how long the task has run.
                    (None, Some(at)) if at.since(now.wall) > HEALTHY_AFTER => true,
                    // A task without health checks is healthy once it has run for `HEALTHY_AFTER`.
                    (None, Some(at)) => {
                        let healthy_at = to_boot_time(at, now).plus(HEALTHY_AFTER);
                        return if now.boot >= healthy_at { Wait::No } else { Wait::Until(healthy_at) };
                    }
                    (None, None) => false,
                },
            };
            if is_met { Wait::No } else { Wait::Indefinite }
        };
        task.after.iter().map(wait_for).max().unwrap_or(Wait::No)
    }

    /// Returns whether the exit of an attempt that the reboot ended is still to be applied. Such an attempt has
    /// no PID. A batch container may turn out to have completed before the reboot.
    fn awaits_exit_from_earlier_boot(self) -> bool {
        let is_live = |state: &TaskState| matches!(state.phase, Phase::Running | Phase::Stopping);
        self.iter()
            .any(|(_, task, state)| task.lifecycle != Lifecycle::Poststop && is_live(state) && state.pid == 0)
    }

    /// Returns the commands that put tasks back into the start order: the tasks in backoff at once, and the
    /// completed hooks when a main task is known to run again.
    fn requeue_after_reboot(self) -> Vec<(String, TaskEvent)> {
        let main_runs_again = self.main().any(|state| state.phase == Phase::Waiting);
        let is_due = |task: &Task, state: &TaskState| match (task.lifecycle, state.phase) {
            (Lifecycle::Poststop, _) => false,
            (_, Phase::Backoff(_)) => true,
            (Lifecycle::Main, _) => false,
            (_, phase) => main_runs_again && phase == Phase::Ended(Outcome::Complete),
        };
        let due = self.iter().filter(|(_, task, state)| is_due(task, state));
        due.map(|(name, _, _)| (name.clone(), TaskEvent::Requeue)).collect()
    }

    /// Returns whether a task failed to start without an attempt, which only happens on hold.
    pub(super) fn preparation_failed(self) -> bool {
        let mut exits =
            self.states.values().filter(|state| state.attempt == 0).flat_map(|state| &state.last_exit);
        exits.any(|exit| matches!(exit.reason, ExitReason::StartFailed { .. }))
    }

    /// Returns whether the allocation must stop without waiting for its main tasks to exit.
    pub(super) fn must_end(self, flags: AllocLifecycle) -> bool {
        flags.stop_requested
            || flags.node_shutdown
            || flags.timed_out
            || self.preparation_failed()
            || self.iter().any(|(_, task, state)| ends_siblings(task, state))
    }
}

/// Returns whether this task has ended in a way that stops the other tasks.
fn ends_siblings(task: &Task, state: &TaskState) -> bool {
    let Phase::Ended(outcome) = state.phase else { return false };
    match task.lifecycle {
        Lifecycle::Poststop => false,
        _ if is_critical(task) => true,
        _ if outcome == Outcome::Failed => !task.fails_alone(),
        // A prestart task was stopped externally, so the main tasks can never start.
        Lifecycle::Prestart { .. } => outcome == Outcome::Stopped,
        _ => false,
    }
}

/// Returns whether the allocation ends when this task does. `critical` has no such effect on one-shot hooks.
pub(super) fn is_critical(task: &Task) -> bool {
    task.critical && (task.lifecycle == Lifecycle::Main || task.lifecycle.is_sidecar())
}

/// Returns the `max_run` deadline, if there is one, and records the first start of a main task in `flags`.
fn run_deadline(tasks: &Tasks<'_>, flags: &mut AllocLifecycle, now: Now) -> Option<BootTime> {
    let max_run = tasks.group.max_run?;
    let first = || tasks.main().filter_map(|state| state.started_at).min();
    flags.main_started = flags.main_started.or_else(|| first().map(|at| to_boot_time(at, now)));
    Some(flags.main_started?.plus(max_run))
}

/// Converts a wall-clock time to boot time. Start times are reported as wall-clock times.
pub(super) fn to_boot_time(at: Timestamp, now: Now) -> BootTime {
    BootTime(now.boot.0.saturating_sub(now.wall.0.saturating_sub(at.0)))
}

#[cfg(test)]
mod tests;
