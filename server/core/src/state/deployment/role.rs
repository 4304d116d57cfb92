//! The role of an allocation in its slot, and the record of a rollout whose replacement failed.

use proto::ids::{AllocId, NodeId};
use proto::model::{Order, RolloutFailure, StopReason};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::state::{Alloc, JobRecord, Stage, State};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// The allocation fills the slot.
    #[default]
    Occupant,
    /// The allocation is meant to take the slot over. Unless it is terminal, it is active.
    Replacement(Replacement),
    /// The allocation was replaced or abandoned, and is stopping outside the slot.
    Leaving,
}

/// Why and how an allocation replaces the occupant of its slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Replacement {
    pub cause: RolloutReason,
    pub stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RolloutReason {
    Drain,
    /// A new version, including a restart of the job.
    Deployment,
    Template,
    Rebalance,
    /// The occupant [hangs](Alloc::hangs), or is [cut off](State::is_cut_off).
    Hang,
}

impl RolloutReason {
    #[must_use]
    pub const fn stop_reason(self) -> StopReason {
        match self {
            Self::Drain => StopReason::Drained,
            Self::Deployment => StopReason::Replaced,
            Self::Template => StopReason::TemplateChanged,
            Self::Rebalance => StopReason::Rebalanced,
            Self::Hang => StopReason::Unresponsive,
        }
    }
}

/// A rollout that begins no replacement for a time, because the last one failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Halt {
    pub cause: RolloutReason,
    /// The allocation that was to be replaced. The halt ends when it no longer needs a replacement.
    pub occupant: AllocId,
    /// The node of the failed replacement. The next attempt avoids it.
    pub node: NodeId,
    pub failure: RolloutFailure,
    pub attempts: u32,
    pub since: Timestamp,
    /// `None` if a drain has exhausted the `reschedule` attempts.
    pub retry_at: Option<Timestamp>,
}

impl Alloc {
    #[must_use]
    pub fn is_occupant(&self) -> bool {
        self.role == Role::Occupant
    }

    #[must_use]
    pub const fn replacement(&self) -> Option<Replacement> {
        match self.role {
            Role::Replacement(replacement) => Some(replacement),
            Role::Occupant | Role::Leaving => None,
        }
    }

    /// Returns whether the agent may only prepare the allocation.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.replacement().is_some_and(|replacement| replacement.stage.order() == Order::StopFirst)
    }

    #[must_use]
    pub fn is_canary(&self) -> bool {
        self.replacement().is_some_and(|replacement| replacement.stage == Stage::Canary)
    }
}

impl State {
    /// Returns whether `cause` applies to an active occupant.
    #[must_use]
    pub fn needs_replacement(&self, record: &JobRecord, alloc: &Alloc, cause: RolloutReason) -> bool {
        match cause {
            RolloutReason::Drain => self.nodes.is_draining(alloc.node),
            RolloutReason::Deployment => !record.current().has_spec_of(alloc),
            RolloutReason::Template => alloc.tasks.iter().any(|task| task.templates_changed),
            RolloutReason::Rebalance => record.rebalance.target_of(alloc.id).is_some(),
            // A deployment needs the slots for its own replacements.
            RolloutReason::Hang => {
                (alloc.hangs() || self.is_cut_off(record, alloc))
                    && record.may_overlap(alloc)
                    && !record.current().deployment.is_timed()
            }
        }
    }

    /// Returns the halts of a group that are still in effect, even if their retry is due.
    pub fn halts<'s>(
        &'s self,
        record: &'s JobRecord,
        group: &str,
    ) -> impl Iterator<Item = &'s Halt> + use<'s> {
        record.group(group).into_iter().flat_map(|group| &group.halts).filter(move |halt| {
            let occupant = self.allocs.get(halt.occupant).filter(|alloc| alloc.is_active());
            occupant.is_some_and(|alloc| self.needs_replacement(record, alloc, halt.cause))
        })
    }
}
