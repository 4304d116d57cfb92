//! What last took an allocation of a group out of service. It decides how long the group may be down before an
//! alert reports that.

use proto::ids::NodeId;
use proto::model::{AllocState, Desired, Event, EventKind, Reason};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::state::{Alloc, JobRecord};

/// The latest change that took an allocation of a group out of service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disruption {
    pub kind: DisruptionKind,
    pub at: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DisruptionKind {
    /// A deployment, a restart, a template change, a rebalance or a lower count.
    Requested,
    /// The allocation was lost with this node.
    NodeLost(NodeId),
    /// This node registered without the allocation.
    Missing(NodeId),
    Preempted,
    Drained,
    /// For example a failure or a failing health check.
    Other,
}

impl DisruptionKind {
    fn of(event: &Event) -> Option<Self> {
        Some(match (event.kind, event.reason) {
            (EventKind::AllocLost, Reason::Missing) => Self::Missing(event.subject.node?),
            (EventKind::AllocLost, _) => Self::NodeLost(event.subject.node?),
            (EventKind::AllocRestarted, _) => Self::Requested,
            (EventKind::AllocStopRequested, reason) => match reason {
                Reason::Abandoned | Reason::JobStopped => return None,
                Reason::Replaced | Reason::Restarted | Reason::TemplateChanged | Reason::ScaledDown => {
                    Self::Requested
                }
                Reason::Rebalanced | Reason::VolumeTransfer => Self::Requested,
                Reason::Preempted => Self::Preempted,
                Reason::Drained => Self::Drained,
                _ => Self::Other,
            },
            (EventKind::AllocFound | EventKind::AllocFailed | EventKind::TaskUnhealthy, _) => Self::Other,
            (EventKind::TaskExited, Reason::NodeRebooted | Reason::DockerRestarted) => Self::Other,
            _ => return None,
        })
    }
}

impl JobRecord {
    /// Records a stop that the servers have not requested. Its event looks like that of a requested stop, and a group
    /// without any disruption would count as one that has never run.
    pub(in crate::state) fn track_unrequested_stop(&mut self, alloc: &Alloc, at: Timestamp) {
        let is_unrequested =
            alloc.state == AllocState::Stopped && alloc.desired == Desired::Run && !alloc.lost;
        if is_unrequested && let Some(group) = self.groups.get_mut(&*alloc.group) {
            group.disruption.get_or_insert(Disruption { kind: DisruptionKind::Other, at });
        }
    }

    /// Updates [`crate::state::GroupState::disruption`] for a new event of this job.
    pub(in crate::state) fn track_disruption(&mut self, event: &Event) {
        if event.kind == EventKind::JobSubmitted {
            self.groups.values_mut().for_each(|group| group.disruption = None);
        } else if let Some(kind) = DisruptionKind::of(event)
            && let Some(group) = event.subject.group.as_ref().and_then(|name| self.groups.get_mut(name))
        {
            group.disruption = Some(Disruption { kind, at: event.time });
        }
    }
}
