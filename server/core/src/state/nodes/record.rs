//! The record of a node.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdSet;
use proto::ids::{AllocId, Generation, Revision};
use proto::model::{BlockedStarts, Eligibility, Group, Liveness, MonitoredResource, NodeIdentity, Resources};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::state::{Drain, Ports};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeRecord {
    /// The identity that the agent reported. It is in an `Arc` because the record is cloned on the first
    /// write after each snapshot.
    pub identity: Arc<NodeIdentity>,
    /// Increases with every registration.
    pub generation: Generation,
    pub liveness: Liveness,
    pub eligibility: Eligibility,
    /// When `liveness` last changed.
    pub since: Timestamp,
    /// The number of unplanned losses in a row, each within [`FLAP_WINDOW`](crate::state::FLAP_WINDOW) after a return.
    #[serde(default, skip_serializing_if = "proto::encoding::is_default")]
    pub losses: u8,
    pub registered_at: Timestamp,
    /// The number of allocations that hold resources on the node.
    #[serde(skip)]
    pub alloc_count: usize,
    /// The resources held by allocations, including orphans.
    #[serde(skip)]
    pub used: Resources,
    #[serde(skip)]
    pub ports: Ports,
    /// The node's allocations that have not been garbage collected.
    #[serde(skip)]
    pub allocs: OrdSet<AllocId>,
    /// Allocations that the node runs but this state does not know.
    pub orphans: BTreeMap<AllocId, crate::state::Orphan>,
    /// The orphans that an operator has asked to stop, or that the state once had.
    pub orphans_to_stop: Vec<AllocId>,
    /// Fenced allocations that an earlier executor of this node may still run. They stay lost, their fences are
    /// not renewed, and reports about them are ignored, until a registration after their fences have expired.
    pub inherited: Vec<AllocId>,
    /// The usage at the last registration. It can exceed the capacity, because an agent keeps its allocations
    /// running after its host shrinks or when the servers do not know them. The servers only reject further
    /// placements.
    pub usage_at_register: Resources,
    /// The revision of the last registration.
    pub registered: Revision,
    /// The running or completed drain, if any.
    pub drain: Option<Drain>,
    /// When the node's latest maintenance times out, or when it ended. See [`Self::planned_until`].
    pub maintenance_until: Option<Timestamp>,
    pub interruption: Option<Arc<crate::state::Interruption>>,
    /// The external services and node conditions that the agent monitors.
    pub monitored: Arc<[MonitoredResource]>,
}

impl NodeRecord {
    #[must_use]
    pub fn free(&self) -> Resources {
        Resources {
            cpu_millis: self.identity.capacity.cpu_millis.saturating_sub(self.used.cpu_millis),
            memory_bytes: self.identity.capacity.memory_bytes.saturating_sub(self.used.memory_bytes),
        }
    }

    #[must_use]
    pub fn is_up(&self) -> bool {
        self.liveness == Liveness::Up
    }

    /// Adds one allocation's resources and ports to the usage.
    pub(in crate::state) fn add_usage(&mut self, resources: Resources, ports: &[(String, u16)]) {
        self.alloc_count += 1;
        self.used = self.used.plus(resources);
        ports.iter().for_each(|(_, port)| self.ports.insert(*port));
    }

    /// Returns whether the node has a drain that is not complete.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.drain.as_ref().is_some_and(|drain| drain.completed_at.is_none())
    }

    /// Returns a condition that prevents the tasks of `group` from starting on the node, such as a full disk.
    #[must_use]
    pub fn start_blocker(&self, group: &Group) -> Option<&MonitoredResource> {
        self.monitored.iter().find(|condition| match condition.blocks {
            Some(BlockedStarts::All) => true,
            Some(BlockedStarts::Containers) => group.has_containers(),
            None => false,
        })
    }

    /// Returns whether the node has a Docker daemon that no longer responds.
    #[must_use]
    pub fn has_docker_outage(&self) -> bool {
        self.condition("docker").is_some()
    }

    /// Returns whether the node is up and eligible for new allocations.
    #[must_use]
    pub fn is_schedulable(&self) -> bool {
        self.liveness == Liveness::Up && self.eligibility == Eligibility::Eligible
    }
}
