//! The state machines of a deployment and of a slot's replacement.
//!
//! Every change of a [`Phase`] or a [`Stage`] is computed here. `docs/design/deployments.md` has the same
//! transitions as tables.

use proto::ids::NodeId;
use proto::model::{DeploymentStatus, Order, RolloutFailure};
use serde::{Deserialize, Serialize};

use super::Deployment;

/// The phase of a deployment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The version has no working service to protect, so nothing limits its rollout.
    #[default]
    Ungated,
    /// An ungated version has failed to start. There is nothing to roll back to, so its tasks are still restarted and
    /// rescheduled, and it succeeds if they recover.
    Retrying(RolloutFailure),
    /// The canaries start beside the old allocations, and wait for the promotion.
    Canary,
    /// The old allocations are replaced a few at a time.
    Rolling,
    /// Nothing more can be replaced until a node is available. No progress deadline applies, and the deployment
    /// continues by itself.
    Blocked(Blocked),
    Paused,
    /// The version has failed after it ran on a writable volume. A user must decide whether to roll it back.
    PausedByFailure(RolloutFailure),
    /// The version has failed and is not placed again. The job has a fallback, but was not rolled back.
    Halted(RolloutFailure),
    /// A deployment without a fallback, such as a restart or a rollback, has failed. It replaces only unhealthy
    /// allocations, and still succeeds if all allocations recover.
    Recovering(RolloutFailure),
    /// The job was stopped. The deployment continues when the job is started.
    Stopped,
    Successful,
    /// The version has failed, and the next version restores the fallback.
    RolledBack(RolloutFailure),
    /// A newer version was submitted first. Holds the failure that had paused the deployment, if any.
    Superseded(Option<RolloutFailure>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocked {
    pub group: String,
    pub blocker: Blocker,
    /// An unavailable node that the group needs. `None` if it needs any further node.
    pub node: Option<NodeId>,
}

/// Why a group cannot be updated now, through no fault of the new version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Blocker {
    /// A copy is missing, and the others have volumes, so they may need a quorum.
    Quorum,
    /// Copies are missing, and the last healthy one would have to stop.
    LastCopy,
    /// The new version can run only on a node that is unavailable.
    Placement,
    /// A group that it depends on has lost its node.
    Dependency,
}

impl Blocker {
    /// Returns whether `deployment resume` overrides the blocker.
    #[must_use]
    pub const fn is_precaution(self) -> bool {
        matches!(self, Self::Quorum | Self::LastCopy)
    }
}

/// An event that may change the [`Phase`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Transition {
    Promote,
    Pause,
    /// A user resumes the deployment or submits its version again, or it is no longer blocked.
    Resume,
    Block(Blocked),
    Fail(RolloutFailure, OnFailure),
    Succeed,
    Supersede,
    Stop,
    /// The stopped job is started with the same version.
    Start,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnFailure {
    RollBack,
    Pause,
    Halt,
}

impl Deployment {
    /// Returns the phase after `transition`, or `None` if the transition does not apply in the current phase.
    #[must_use]
    pub fn next_phase(&self, transition: Transition) -> Option<Phase> {
        use Phase::*;
        let phase = &self.phase;
        match transition {
            Transition::Promote => match phase {
                Canary => Some(Rolling),
                Blocked(_) | Paused => Some(phase.clone()),
                Ungated | Retrying(_) | Rolling | PausedByFailure(_) | Halted(_) | Recovering(_) => None,
                Stopped | Successful | RolledBack(_) | Superseded(_) => None,
            },
            Transition::Pause => match phase {
                Canary | Rolling | Blocked(_) => Some(Paused),
                Ungated | Retrying(_) | Paused | PausedByFailure(_) | Halted(_) | Recovering(_) => None,
                Stopped | Successful | RolledBack(_) | Superseded(_) => None,
            },
            Transition::Resume => match phase {
                Retrying(_) | Blocked(_) | Paused | PausedByFailure(_) => Some(self.running_phase()),
                Ungated | Canary | Rolling | Halted(_) | Recovering(_) => None,
                Stopped | Successful | RolledBack(_) | Superseded(_) => None,
            },
            Transition::Block(blocked) => match phase {
                Canary | Rolling | Blocked(_) => Some(Blocked(blocked)),
                Ungated | Retrying(_) | Paused | PausedByFailure(_) | Halted(_) | Recovering(_) => None,
                Stopped | Successful | RolledBack(_) | Superseded(_) => None,
            },
            Transition::Fail(failure, response) => match phase {
                Ungated | Canary | Rolling | Blocked(_) | Paused | PausedByFailure(_) => {
                    Some(match response {
                        _ if !self.is_gated() => Retrying(failure),
                        OnFailure::RollBack => RolledBack(failure),
                        OnFailure::Pause => PausedByFailure(failure),
                        OnFailure::Halt if self.fallback.is_some() => Halted(failure),
                        OnFailure::Halt => Recovering(failure),
                    })
                }
                Retrying(_) | Halted(_) | Recovering(_) => None,
                Stopped | Successful | RolledBack(_) | Superseded(_) => None,
            },
            Transition::Succeed => match phase {
                Ungated | Retrying(_) | Canary | Rolling | Blocked(_) | Recovering(_) => Some(Successful),
                Paused | PausedByFailure(_) | Halted(_) => None,
                Stopped | Successful | RolledBack(_) | Superseded(_) => None,
            },
            Transition::Supersede => match phase {
                Ungated | Canary | Rolling | Blocked(_) | Paused => Some(Superseded(None)),
                PausedByFailure(failure) => Some(Superseded(Some(failure.clone()))),
                Retrying(_) | Halted(_) | Recovering(_) => None,
                Stopped | Successful | RolledBack(_) | Superseded(_) => None,
            },
            Transition::Stop => match phase {
                Ungated | Canary | Rolling | Blocked(_) | Paused => Some(Stopped),
                Retrying(_) | PausedByFailure(_) | Halted(_) | Recovering(_) => None,
                Stopped | Successful | RolledBack(_) | Superseded(_) => None,
            },
            Transition::Start => match phase {
                Stopped if self.fallback.is_some() => Some(self.running_phase()),
                Stopped | Retrying(_) | Recovering(_) => Some(Ungated),
                Ungated | Canary | Rolling | Blocked(_) | Paused | PausedByFailure(_) | Halted(_) => None,
                Successful | RolledBack(_) | Superseded(_) => None,
            },
        }
    }

    /// Returns the phase in which the deployment begins or continues.
    #[must_use]
    pub fn running_phase(&self) -> Phase {
        if !self.is_gated() {
            Phase::Ungated
        } else if self.has_canaries() {
            Phase::Canary
        } else {
            Phase::Rolling
        }
    }

    /// Returns the phase as users see it.
    #[must_use]
    pub const fn status(&self) -> DeploymentStatus {
        match self.phase {
            Phase::Ungated | Phase::Canary | Phase::Rolling => DeploymentStatus::Running,
            Phase::Blocked(_) | Phase::Paused | Phase::PausedByFailure(_) => DeploymentStatus::Paused,
            Phase::Retrying(_) | Phase::Halted(_) | Phase::Recovering(_) => DeploymentStatus::Failed,
            Phase::Successful => DeploymentStatus::Successful,
            Phase::RolledBack(_) => DeploymentStatus::RolledBack,
            Phase::Stopped | Phase::Superseded(_) => DeploymentStatus::Superseded,
        }
    }

    #[must_use]
    pub const fn failure(&self) -> Option<&RolloutFailure> {
        match &self.phase {
            Phase::Retrying(failure)
            | Phase::PausedByFailure(failure)
            | Phase::Halted(failure)
            | Phase::Recovering(failure)
            | Phase::RolledBack(failure) => Some(failure),
            Phase::Superseded(failure) => failure.as_ref(),
            Phase::Ungated | Phase::Canary | Phase::Rolling | Phase::Blocked(_) | Phase::Paused => None,
            Phase::Stopped | Phase::Successful => None,
        }
    }

    /// Returns whether the version may begin to replace an outdated allocation with this health.
    #[must_use]
    pub fn replaces(&self, is_healthy: bool) -> bool {
        match self.phase {
            // An outdated allocation can return with its node after the deployment has succeeded.
            Phase::Ungated | Phase::Retrying(_) | Phase::Rolling | Phase::Successful => true,
            Phase::Canary | Phase::Blocked(_) => !self.has_canaries(),
            Phase::Recovering(_) => !is_healthy,
            Phase::Paused | Phase::PausedByFailure(_) | Phase::Halted(_) | Phase::Stopped => false,
            Phase::RolledBack(_) | Phase::Superseded(_) => false,
        }
    }
}

/// How far a replacement is from taking over its slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    /// It runs beside the occupant, and does not take over before the promotion.
    Canary,
    /// It runs beside the occupant, and takes over when it is healthy.
    Beside,
    /// Its agent only prepares it, while the occupant keeps running.
    Held,
    /// It is prepared, and starts when the stopping occupant has exited.
    TakingOver,
}

/// An event that may change the [`Stage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StageEvent {
    Promoted,
    /// The occupant is stopped for the reason of this replacement.
    OccupantStopping,
}

impl Stage {
    /// Returns the first stage of a replacement that is not a canary.
    #[must_use]
    pub const fn first(order: Order) -> Self {
        match order {
            Order::StartFirst => Self::Beside,
            Order::StopFirst => Self::Held,
        }
    }

    #[must_use]
    pub const fn next(self, event: StageEvent) -> Self {
        match (self, event) {
            (Self::Canary, StageEvent::Promoted) => Self::Beside,
            (Self::Held, StageEvent::OccupantStopping) => Self::TakingOver,
            (Self::Beside | Self::Held | Self::TakingOver, StageEvent::Promoted)
            | (Self::Canary | Self::Beside | Self::TakingOver, StageEvent::OccupantStopping) => self,
        }
    }

    #[must_use]
    pub const fn order(self) -> Order {
        match self {
            Self::Canary | Self::Beside => Order::StartFirst,
            Self::Held | Self::TakingOver => Order::StopFirst,
        }
    }
}
