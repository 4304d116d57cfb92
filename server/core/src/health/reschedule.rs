//! Describes whether and when a failed slot is rescheduled. All commands share these texts.

use std::fmt;

use proto::model::AllocState;
use proto::names::alloc_name;
use proto::time::Timestamp;
use proto::view::Waiting;

use crate::scheduler::{advice, has_unmet_dependency, reschedule_blocker, with_progress};
use crate::state::{Alloc, FailedSlot, GroupState, JobRecord, State, Wait};

/// The next step for a failed slot. It is displayed with its advice and without its time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NextAttempt {
    /// When the slot is rescheduled, if known.
    pub at: Option<Timestamp>,
    /// Whether the slot stays failed until an operator intervenes.
    pub is_final: bool,
    /// Must end so that the CLI can append `in 5s` if `at` is set.
    text: String,
}

impl NextAttempt {
    /// Returns the step without advice, for lists.
    pub fn summary(&self) -> &'static str {
        if self.is_final { "will not be retried" } else { "rescheduling" }
    }
}

impl fmt::Display for NextAttempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Explains the failed and blocked slots of one group.
pub struct RescheduleInfo<'s> {
    state: &'s State,
    record: &'s JobRecord,
    name: &'s str,
    group_state: &'s GroupState,
    /// Why no node can take a failed slot. Set only if such a slot is still due for rescheduling.
    blocker: Option<String>,
}

impl<'s> RescheduleInfo<'s> {
    /// Returns `None` if the job has no state for this group.
    pub fn new(state: &'s State, record: &'s JobRecord, name: &'s str) -> Option<Self> {
        let group_state = record.group(name)?;
        let due = group_state.failed.values().any(|slot| slot.due.is_some());
        let is_system = record.spec(name).is_some_and(|group| group.kind.is_per_node());
        // A system allocation has a fixed node, so no search is needed.
        let needs_node = due && !record.stopped && !is_system;
        let blocker = if needs_node { reschedule_blocker(state, record, name) } else { None };
        Some(Self { state, record, name, group_state, blocker })
    }

    pub fn next(&self, index: u32, slot: &FailedSlot) -> NextAttempt {
        match (slot.due, &self.blocker) {
            (None, _) => {
                let job = &self.record.key;
                let last = self.state.allocs.get(slot.last);
                // A slot can be restarted by name only while its last allocation is retained.
                let target = last.map_or_else(
                    || job.to_string(),
                    |_| job.qualify(&alloc_name(&job.name, self.name, index)),
                );
                let is_once = self.record.spec(self.name).is_some_and(|it| it.runs_at_most_once());
                let first = match is_once && last.is_none_or(|last| last.state != AllocState::Failed) {
                    true => "it was interrupted, so check whether its work is done",
                    false => "fix the cause",
                };
                let text = format!("will not be retried: {first}, then run `minijob restart {target}`");
                NextAttempt { at: None, is_final: true, text }
            }
            (Some(_), Some(reason)) => {
                let text = format!("rescheduling as soon as a node is available: {reason}");
                NextAttempt { at: None, is_final: false, text }
            }
            (at, None) => NextAttempt { at, is_final: false, text: "rescheduling".to_owned() },
        }
    }

    /// Returns the earliest time at which a failed slot is rescheduled, if a node can take it.
    pub fn next_at(&self) -> Option<Timestamp> {
        let open = !self.record.stopped && self.blocker.is_none();
        self.group_state.failed.values().filter_map(|slot| slot.due).min().filter(|_| open)
    }

    /// Like `waiting`, but with advice. Scans all nodes if any allocation is unplaced.
    pub fn waiting_with_advice(&self) -> Option<Waiting> {
        let waiting = self.waiting()?;
        Some(Waiting { advice: advice(self.state, self.record, self.name), ..waiting })
    }

    /// Returns the unplaced allocations, including failed ones for which no node is available.
    pub fn waiting(&self) -> Option<Waiting> {
        let failed = self.group_state.failed.values().filter(|slot| slot.due.is_some()).count();
        match (&self.group_state.wait, &self.blocker) {
            (None, Some(why)) => {
                let count = u32::try_from(failed).unwrap_or(u32::MAX);
                Some(Waiting { count, message: why.clone(), advice: String::new(), is_for_own_group: false })
            }
            (wait, _) => wait.as_ref().map(|wait| waiting(self.state, self.record, self.name, wait)),
        }
    }

    /// Returns whether the group is blocked by a dependency rather than by capacity.
    pub fn is_blocked_by_dependency(&self) -> bool {
        self.group_state.wait.is_some() && has_unmet_dependency(self.state, self.record, self.name)
    }
}

/// Converts a stored wait to its API view, adding the current progress of the dependencies.
pub fn waiting(state: &State, record: &JobRecord, group: &str, wait: &Wait) -> Waiting {
    let message = with_progress(state, record, group, &wait.message);
    Waiting { count: wait.count, message, advice: String::new(), is_for_own_group: wait.is_for_own_group }
}

/// Returns the next step after a failed allocation, or `None` if it did not fail, was already replaced, or
/// its job is stopped.
pub fn after_failure(alloc: &Alloc, reschedule: Option<&RescheduleInfo<'_>>) -> Option<NextAttempt> {
    let reschedule = reschedule.filter(|it| !it.record.stopped)?;
    let slot = reschedule.group_state.failed.get(&alloc.index).filter(|slot| slot.last == alloc.id)?;
    Some(reschedule.next(alloc.index, slot))
}
