//! The facts about an allocation that its own agent does not report.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::catalog::UNREACHABLE_PREFIX;
use proto::ids::{AllocId, NodeId};
use proto::ingress::{CopyState, Verdict};
use proto::model::{CheckResult, JobType, MonitoredResource, OnLoss};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::state::{Alloc, JobRecord, NodeRecord, State};

/// The name of the node condition that is raised while a node sends heartbeats, but takes up no allocation.
pub const NO_PROGRESS: &str = "no-progress";

/// A node that is lost again within this time after its return has not recovered in between.
pub const FLAP_WINDOW: Duration = Duration::from_secs(60);

/// The reason why clients may not reach the tasks of a node that is up. It blocks no start, because a database there has
/// no other place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkFault {
    /// The node is lost again and again.
    Flapping,
    /// Most of its peers, or all its neighbors, cannot reach its tunnel port.
    Isolated,
    /// Some of its peers cannot reach its tunnel port. Either end may have the fault.
    Partitioned,
}

/// A peer's report that it cannot reach the tunnel port of a node.
#[derive(Clone, Copy, Debug)]
pub struct LinkReport<'s> {
    pub peer: &'s NodeRecord,
    pub condition: &'s MonitoredResource,
}

impl LinkFault {
    pub const ALL: [Self; 3] = [Self::Flapping, Self::Isolated, Self::Partitioned];

    /// Returns whether the node is the last choice for new allocations, and its stateless services move.
    #[must_use]
    pub const fn moves_work(self) -> bool {
        matches!(self, Self::Flapping | Self::Isolated)
    }

    /// Returns the name of the node condition.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Flapping => "flapping",
            Self::Isolated => "isolated",
            Self::Partitioned => "partitioned",
        }
    }

    #[must_use]
    pub fn describe(self, node: &str) -> String {
        match self {
            Self::Flapping => format!("node {node} is lost repeatedly; check its network and its load"),
            Self::Isolated => format!("the other nodes cannot reach the services on {node}"),
            Self::Partitioned => format!("some nodes cannot reach the services on {node}"),
        }
    }
}

impl NodeRecord {
    #[must_use]
    pub fn link_fault(&self) -> Option<LinkFault> {
        LinkFault::ALL.into_iter().find(|fault| self.condition(fault.name()).is_some())
    }
}

impl State {
    /// Returns the reports of all peers, also of lost ones, by the name of the node that they cannot reach.
    #[must_use]
    pub fn link_reports(&self) -> BTreeMap<&str, Vec<LinkReport<'_>>> {
        let mut reports = BTreeMap::<_, Vec<_>>::new();
        for peer in self.nodes.values() {
            for condition in peer.monitored.iter() {
                if let Some((_, name)) = condition.name.split_once(UNREACHABLE_PREFIX) {
                    reports.entry(name).or_default().push(LinkReport { peer, condition });
                }
            }
        }
        reports
    }

    /// Returns the fault of an allocation's node, if it may affect the allocation's clients.
    #[must_use]
    pub fn link_fault_of(&self, record: &JobRecord, alloc: &Alloc) -> Option<LinkFault> {
        let node = self.nodes.with_link_fault().find(|node| node.identity.id == alloc.node)?;
        let spec = record.spec_of(alloc).filter(|spec| !spec.kind.is_batch())?;
        let may_listen = !spec.ports.is_empty() || spec.has_containers();
        node.link_fault().filter(|fault| may_listen || *fault == LinkFault::Flapping)
    }

    /// Returns whether a copy should leave its node because of a [`LinkFault`].
    #[must_use]
    pub fn is_cut_off(&self, record: &JobRecord, alloc: &Alloc) -> bool {
        // The clients of a static port need neither the tunnel nor the agent, and would not follow a move.
        let has_static_port = || {
            record.spec_of(alloc).is_some_and(|spec| spec.ports.values().any(|port| port.number.is_some()))
        };
        self.link_fault_of(record, alloc).is_some_and(LinkFault::moves_work) && !has_static_port()
    }
}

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
    SetLinkFault(NodeId, Option<LinkFault>),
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
    pub(in crate::state) fn may_overlap(&self, alloc: &Alloc) -> bool {
        let allows_it = self.spec_of(alloc).is_some_and(|spec| {
            spec.kind == JobType::Service
                && spec.on_loss != OnLoss::Wait
                && spec.stop_first_reason().is_none()
        });
        allows_it && self.is_stateless(alloc) && !self.is_colocated(alloc)
    }
}
