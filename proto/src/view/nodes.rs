//! Nodes and servers.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{AllocView, DrainState, List, NodeView, TransferPhase, Version, VolumeState};
use crate::ids::{NodeId, Revision, ServerId};
use crate::model::{Event, MonitoredResource, Resources};
use crate::time::Timestamp;

/// The detailed status of a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeStatus {
    #[serde(flatten)]
    pub node: NodeView,
    /// Non-terminal allocations, sorted by name.
    pub running: Vec<AllocView>,
    /// Slots that are waiting for this node because their data is on it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<SlotView>,
    /// The groups that hold up the node's drain.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drain_blockers: Vec<DrainBlocker>,
    /// The progress of the moves that precede a drain with `move_volumes`. If one fails, the node gets the condition
    /// [`NodeStatus::DRAIN_FAILED`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evacuation: Option<String>,
    /// Monitored external services and node conditions. Those that are down come first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub monitored: Vec<MonitoredResource>,
    /// The node's most recent events, oldest first.
    pub events: Vec<Event>,
    /// The state revision that this document reflects.
    pub revision: Revision,
}

impl NodeStatus {
    pub const DRAIN_FAILED: &str = "drain-failed";
}

/// The CPU and memory of a node's host, including the programs that minijob does not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostUsage {
    /// The CPU average of the last few seconds, and the memory that the kernel cannot reclaim.
    pub used: Resources,
    /// The host's size. It differs from the node's capacity if the agent sets `reserve` or `capacity`.
    pub total: Resources,
}

/// The monitored resources of all nodes.
pub type MonitoredList = List<MonitoredView>;

/// A monitored resource and its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MonitoredView {
    pub node: NodeId,
    pub node_name: String,
    #[serde(flatten)]
    pub monitored: MonitoredResource,
}

/// A slot of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SlotView {
    /// The job's namespace.
    pub namespace: String,
    /// The allocation's name, such as `web.0` or `shop.api.0`.
    pub name: String,
}

/// All volume bindings, sorted by job and slot.
pub type VolumeList = List<VolumeView>;

/// The binding of a slot to the node that holds its local data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeView {
    /// The job's namespace.
    pub namespace: String,
    /// The allocation's name, such as `web.0` or `shop.api.0`.
    pub name: String,
    pub node: NodeId,
    pub node_name: String,
    /// The volume names and host paths that hold the data. Empty if the current job version uses none.
    pub volumes: Vec<String>,
    /// The disk space of each of `volumes` in bytes, if it was requested and the node has reported it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sizes: BTreeMap<String, u64>,
    pub state: VolumeState,
}

impl VolumeView {
    /// Returns whether a slot is bound to the volumes.
    #[must_use]
    pub fn is_bound(&self) -> bool {
        !matches!(self.state, VolumeState::OldCopy | VolumeState::IncompleteCopy | VolumeState::Purged)
    }
}

/// A move, an export or a restore of the volumes of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TransferView {
    pub id: String,
    /// The names of the node that had the volumes, and of the one that gets them.
    pub from: String,
    pub to: String,
    pub volumes: Vec<String>,
    /// The allocations that use the volumes, such as `db.0`.
    pub slots: Vec<String>,
    pub phase: TransferPhase,
    /// The progress, the result, or the cause of the failure.
    pub message: String,
}

/// A Prometheus target group, in the format of HTTP service discovery (`http_sd`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ScrapeGroup {
    /// `host:port`.
    pub targets: Vec<String>,
    /// Labels that start with `__meta_` are only available for relabeling.
    pub labels: BTreeMap<String, String>,
}

/// The status of a node drain.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrainView {
    pub state: DrainState,
    /// The user who started the drain.
    pub by: String,
    /// The user's comment.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    pub started_at: Timestamp,
    /// When the remaining allocations are stopped. Absent if there is no deadline.
    pub deadline: Option<Timestamp>,
    /// Whether the deadline has passed.
    #[serde(default)]
    pub overdue: bool,
    /// Number of allocations still on the node.
    pub remaining: u32,
    /// When the drain finished.
    pub complete_at: Option<Timestamp>,
    /// How long the node and the jobs that wait for it raise no alerts, from the end of the drain.
    pub maintenance_timeout_ms: u64,
    /// When those alerts resume. This changes when the drain finishes.
    pub maintenance_until: Timestamp,
}

/// A group whose allocations are not leaving a draining node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrainBlocker {
    pub namespace: String,
    pub job: String,
    /// The cause, as a sentence that names the group.
    pub message: String,
    /// What lets the drain continue.
    pub advice: String,
    /// Whether the allocation keeps running after the drain's deadline.
    #[serde(default)]
    pub outlasts_deadline: bool,
}

/// All servers of the cluster.
pub type ServerList = List<ServerView>;

/// One server.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServerView {
    pub id: ServerId,
    pub name: String,
    /// The server's advertised address.
    pub address: String,
    /// Whether the server is the leader.
    pub leader: bool,
    /// Whether the server is a Raft voter. Otherwise it is a learner.
    pub voter: bool,
    /// Whether the server responded while this request was handled.
    pub reachable: bool,
    /// Number of log entries by which the server is behind the leader or the queried server. Absent if it did
    /// not respond.
    pub lag: Option<u64>,
    /// The server's program and protocol versions, if known.
    pub version: Option<Version>,
    /// Free bytes on the file system of the data directory, if known.
    pub free_disk: Option<u64>,
    /// The directory on that disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_dir: Option<String>,
    /// Why the server cannot write its scheduled snapshots, if it has had none for two intervals.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_failure: Option<String>,
    /// The digest of a recent state, once the server has computed one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state_digest: Option<StateDigest>,
    /// When the server's certificate expires, or its `tls_cert` if that is earlier. Both are normally renewed
    /// long before. Absent if unknown or if the server has no certificate.
    pub certificate_expires_at: Option<Timestamp>,
    /// Milliseconds by which the server's clock is ahead of the queried server's, negative if it is behind.
    /// Differences within the round-trip time count as 0. Absent if the server did not respond.
    pub clock_offset_ms: Option<i64>,
}

/// A checksum of the replicated state. All servers have the same one at the same revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct StateDigest {
    pub revision: Revision,
    pub crc: u32,
}
