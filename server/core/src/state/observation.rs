//! The facts about an allocation that its own agent does not report.

use proto::ids::{AllocId, NodeId};
use proto::ingress::{CopyState, Verdict};
use proto::model::{CheckResult, JobType, OnLoss};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::{Alloc, JobRecord};

/// The name of the node condition that is raised while a node sends heartbeats, but takes up no allocation.
pub const NO_PROGRESS: &str = "no-progress";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observation {
    /// `None` if no ingress node is left to give a verdict. It is never [`CopyState::Serving`].
    pub verdict: Option<Verdict>,
    pub since: Timestamp,
}

/// A decision of the [watchdog](crate::controllers::Watchdog).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchdogStep {
    /// Sets or clears [`Alloc::observation`].
    Observe(AllocId, Option<Observation>),
    /// Fails the deployment of this allocation, which fails clearly more requests than the old version.
    FailDeployment(AllocId, String),
    /// Stops an allocation that its node cannot start, so that another node gets its slot.
    Evict(AllocId),
    /// Treats an allocation as lost, because its node does not complete its stop.
    GiveUp(AllocId),
    /// Raises or clears [`NO_PROGRESS`].
    SetStalled(NodeId, bool),
}

impl Alloc {
    #[must_use]
    pub fn verdict(&self) -> Option<&Verdict> {
        self.observation.as_ref()?.verdict.as_ref()
    }

    #[must_use]
    pub fn is_seen_as(&self, state: CopyState) -> bool {
        self.verdict().is_some_and(|verdict| verdict.state == state)
    }

    #[must_use]
    pub fn fails_requests(&self) -> bool {
        self.verdict().is_some_and(|verdict| verdict.state.is_failure())
    }

    /// Describes why clients may not be served, as the predicate of a sentence about the allocation.
    #[must_use]
    pub fn request_problem(&self) -> Option<String> {
        match &self.observation.as_ref()?.verdict {
            Some(verdict) => {
                verdict.state.is_failure().then(|| format!("fails requests: {}", verdict.message))
            }
            None => Some("may get no requests, because no ingress node is up and listening".to_owned()),
        }
    }

    pub fn failing_checks(&self) -> impl Iterator<Item = &CheckResult> {
        self.tasks.iter().filter_map(|task| task.health.as_ref()).filter(|check| check.is_failing())
    }

    /// Returns whether the allocation has worked, and now leaves its requests or its checks unanswered.
    #[must_use]
    pub fn hangs(&self) -> bool {
        let was_available = self.awaited_since > self.created_at;
        self.is_seen_as(CopyState::Unanswered)
            || self.is_seen_as(CopyState::Unreachable)
            || (was_available && self.failing_checks().any(|check| CheckResult::is_timeout(&check.message)))
    }
}

impl JobRecord {
    /// Returns whether another allocation may take the slot while this one may still be running.
    #[must_use]
    pub fn is_stateless(&self, alloc: &Alloc) -> bool {
        let writes = self.spec_of(alloc).is_none_or(|spec| self.writes_to_volume(spec, &alloc.group));
        alloc.fence.is_none() && !writes && !self.is_tied_to_data(alloc)
    }

    /// Returns whether the servers may start a second copy in the slot without a user's command.
    pub(super) fn may_overlap(&self, alloc: &Alloc) -> bool {
        let allows_it = self.spec_of(alloc).is_some_and(|spec| {
            spec.kind == JobType::Service
                && spec.on_loss != OnLoss::Wait
                && spec.stop_first_reason().is_none()
        });
        allows_it && self.is_stateless(alloc) && !self.is_colocated(alloc)
    }
}
