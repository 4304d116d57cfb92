//! The record of an allocation.

use std::sync::Arc;
use std::time::Duration;

use proto::encoding::{is_default, optional_millis};
use proto::ids::{AllocId, Generation, JobKey, JobVersion, NodeId, Revision};
use proto::model::{AllocState, Desired, Group, ReplicationRole, Resources, TaskStatus};
use proto::names::alloc_name;
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::state::{PlaceReason, Role};

/// How long all tasks must run and pass their checks before the allocation counts as healthy.
pub const MIN_HEALTHY_TIME: Duration = Duration::from_secs(1);

/// One placed instance of a group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Alloc {
    pub id: AllocId,
    pub job: Arc<JobKey>,
    /// The job version that the allocation runs.
    pub version: JobVersion,
    /// The job version of the group's last destructive change when the allocation was placed.
    pub spec_version: JobVersion,
    pub group: Arc<str>,
    /// The slot index within the group.
    pub index: u32,
    /// The node, which never changes.
    pub node: NodeId,
    #[serde(default, skip_serializing_if = "is_default")]
    pub role: Role,
    /// The status that the servers want.
    pub desired: Desired,
    /// The state that the agent last reported.
    pub state: AllocState,
    /// The task statuses that the agent last reported.
    pub tasks: Arc<[TaskStatus]>,
    /// The role that the agent last reported. See [`Self::current_role`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub replication_role: Option<ReplicationRole>,
    /// The node generation and sequence number of the last applied report.
    pub reported: (Generation, u64),
    /// The node was lost. The allocation may still be running there.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lost: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub lost_at: Option<Timestamp>,
    /// The allocation has passed its checks for at least the minimum healthy time.
    pub healthy: bool,
    /// What other nodes see of the allocation, if that differs from its own reports.
    #[serde(default, skip_serializing_if = "is_default")]
    pub observation: Option<Box<crate::state::Observation>>,
    /// Since when all tasks have been running.
    pub running_since: Option<Timestamp>,
    /// Since when all tasks have been running and passing their checks. Equals `running_since` if there are
    /// no checks.
    pub passing_since: Option<Timestamp>,
    /// The time from which `healthy_deadline` counts: when the allocation was allowed to start, or when it last
    /// stopped being healthy.
    pub awaited_since: Timestamp,
    /// When a task was first reported to wait for its restart after a crash. `crash_deadline` never counts from an
    /// earlier time, so a slow image pull does not shorten it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub first_crash_at: Option<Timestamp>,
    /// When all tasks first ran, or one of them first crashed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_ran_at: Option<Timestamp>,
    /// Whether the allocation counts toward its node's usage. True until it is reported terminal or its node
    /// is lost.
    pub holds_resources: bool,
    /// The reserved resources. A replacement on hold omits those that the occupant holds on the same node.
    pub resources: Resources,
    /// The reserved static ports, with the same exception, and the dynamic ports that the agent has reported.
    /// Sorted by name.
    pub ports: Arc<[(String, u16)]>,
    pub created_at: Timestamp,
    pub created: Revision,
    /// The last revision with a change that the agent must receive.
    pub modified: Revision,
    #[serde(default, skip_serializing_if = "is_default")]
    pub ended_at: Option<Timestamp>,
    pub reason: PlaceReason,
    /// The allocation that this one replaces.
    #[serde(default, skip_serializing_if = "is_default")]
    pub previous: Option<AllocId>,
    /// How many times the slot has been rescheduled after a failure, including this allocation.
    #[serde(default, skip_serializing_if = "is_default")]
    pub replacements: u32,
    /// The longest time that the allocation keeps running after its node's last contact, or `None` if it is
    /// not fenced. The value is fixed at placement, so shortening the lease later cannot shorten the wait for
    /// a replacement.
    #[serde(default, skip_serializing_if = "is_default", with = "optional_millis")]
    pub fence: Option<Duration>,
    /// The run that the allocation belongs to, if its job is periodic or parameterized.
    #[serde(default, skip_serializing_if = "is_default")]
    pub run: Option<u64>,
}

impl Alloc {
    /// Returns whether the allocation should run and is neither terminal nor lost.
    #[must_use]
    pub fn is_active(&self) -> bool {
        !self.is_terminal() && !self.lost && self.desired == Desired::Run
    }

    /// Returns whether all tasks run and pass their checks. The allocation then serves requests, although it may
    /// not count as healthy, for example just after its node has returned or while a check is overdue.
    #[must_use]
    pub fn is_passing(&self) -> bool {
        self.passing_since.is_some() || self.has_unknown_health()
    }

    /// Returns whether all tasks have stopped and will not be restarted.
    #[must_use]
    pub fn is_terminal(&self) -> bool {
        self.state.is_terminal()
    }

    /// Returns the part of `needed` that exceeds the allocation's own resources.
    #[must_use]
    pub fn additional(&self, needed: Resources) -> Resources {
        needed.max_each(self.resources).minus(self.resources).unwrap_or_default()
    }

    #[must_use]
    pub fn holds_port(&self, port: u16) -> bool {
        self.ports.iter().any(|(_, own)| *own == port)
    }

    /// Returns the known host ports by name, including the static ones that the allocation does not hold yet.
    #[must_use]
    pub fn host_ports(&self, spec: &Group) -> Vec<(String, u16)> {
        let reserved = |name: &String| self.ports.iter().find(|(own, _)| own == name).map(|(_, port)| *port);
        let ports = spec.ports.iter();
        ports.filter_map(|(name, port)| Some((name.clone(), reserved(name).or(port.number)?))).collect()
    }

    /// Returns the name, such as `web.0` or `shop.api.0`.
    #[must_use]
    pub fn name(&self) -> String {
        alloc_name(&self.job.name, &self.group, self.index)
    }
}
